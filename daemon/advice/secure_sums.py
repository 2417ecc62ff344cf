"""Explains to the owner what secure aggregation hides in a job, and what it does not.

The approval, the status, `gossipctl privacy`, the report, the dashboard and the doctor all show
these same sentences. `daemon.job.state.approved_members` has the rules behind them:
- the smallest group is the job's `peers_needed`;
- an approval's *origin* says whether the owner was asked. If not, the approval stays *open* until
  the first sum, so members that arrive until then still count;
- an update repeats if each round covers about all records. Then only the members of the last sum
  count, until the owner approves others. One of them that cannot be in the next sum has *departed*.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from daemon.job.local_job import LocalJob
from daemon.job.state.approved_members import APPROVED
from gossipd.api.approval import SecureSums, SumGroup, SumMember
from gossipd.messages import Message, Remedy
from learner.job.algorithms import SCAFFOLD
from learner.job.secure_sums import MAX_DRAWN_FRACTION, MAX_MEMBERS
from learner.job.settings import Job
from learner.job.sizes import weighs_records
from overlay.identity.ids import short

# A sum of fewer members than this reveals much of each update.
HIDE_WELL = 5
OPEN = "open"  # the origin of an approval that is not closed yet
APPROVE = Remedy(
    "if you know who runs them: gossipctl job approve",
    page="approve them if you know who runs them",
)
ANEW = Remedy(
    "the author can train anew from fresh weights: gossipctl job repeat",
    page="the founder can repeat the study",
)
GO_ON = Remedy(
    "to go on all the same: gossipctl job approve", page="to go on all the same, approve it"
)
REVEALS = (
    "The sum can still reveal records, most when a member is away, and values that only you change,"
    " such as a rare word's embedding."
)
GRADIENTS = (
    "The sum has the members' mean gradients too. When a member joins or leaves, its change shows"
    " about that member's mean gradient."
)
UNFILTERED = "No wrong model can be filtered out, and the slowest member sets the pace."
FEW = "A sum of fewer than five members hides little."
DOMINANT_MEMBER = "A member with most of the records is hardly hidden."
FIRST_WEIGHTS = (
    "The run begins with one member's weights, which the others get unmasked: they must not have"
    " been trained on private records. gossipd cannot recognise trained weights from a file."
)
BATCHES = (
    "Give attach your samples and batch_size: otherwise gossipd may not notice that your update"
    " repeats, and two sums can reveal it."
)
REPEATS = (
    "Each round covers about all of your records, so sums with and without a member can reveal its"
    " update, also when it is added later or in a new job. Noise prevents this, or fewer records in"
    " a round."
)
HALTS = "one absent member halts the job, and a member that joins or leaves needs your approval."
MAY_REPEAT = (
    "If you have at most {records:,} training records, each round covers about all of them, and"
    " sums with and without a member can reveal its update."
)
DEPARTED = (
    "Rounds cover about all records here, so the next sums can reveal the update of {}. Approve"
    " only if that owner agrees; gossipctl job repeat begins from fresh weights instead."
)
LEAVING = (
    "each round covered about all your records, so further sums without you can reveal your update."
    " The others go on only if each of them approves that; ask the author to use gossipctl job"
    " repeat instead"
)
NEED_ALL = "Otherwise set training.min_peers = {members} in the job, and keep the same members."
NEWCOMERS = (
    "Rounds cover about all records here, so the sums before and after this change can reveal a new"
    " member's update. A new job with other members can, too; noise prevents it."
)
ORIGINS = {
    APPROVED: "Only the members at your approval or submission count: {}.",
    OPEN: "You were not asked, so all members count that are there at the first sum; now: {}.",
}
UNASKED = "You were not asked, so the members count that were there at the first sum: {}."


def promises(
    job: Job,
    records: Mapping[str, int],
    me: str,
    *,
    repeats_among: int | None = 0,
    trains: bool = True,
) -> list[str]:
    """Return the sentences that say what a job with secure aggregation hides, and what not.

    - `records`: the number of training records of each member that counts, by name, as far as it is
      known.
    - `me`: this peer's name.
    - `repeats_among`: if this peer's update repeats, the number of members that count. It is 0 if
      the update does not repeat, and None before the first round, when that is not known.
    - `trains`: whether this peer trains at all.
    """
    smallest = job.peers_needed
    visible_update = "yours" if trains else "another member's update"
    sentences = [
        f"Others see only the sum of at least {smallest} members' updates.",
        f"{smallest - 1} members together could see {visible_update}.",
    ]
    if smallest < HIDE_WELL:
        sentences.append(FEW)
    sentences.append(REVEALS)
    if job.algorithm.name == SCAFFOLD:
        sentences.append(GRADIENTS)
    if weighs_records(job):
        sentences += _warn_of_large_weights(records, me, smallest)
    if repeats_among is None:
        sentences += _warn_of_possible_repeats(job)
    elif repeats_among:
        sentences += [REPEATS, f"So {HALTS}"]
        if smallest < repeats_among <= MAX_MEMBERS:
            sentences.append(NEED_ALL.format(members=repeats_among))
    if job.trains_script:
        sentences.append(FIRST_WEIGHTS)
        if not job.privacy.active and not repeats_among:
            sentences.append(BATCHES)
    sentences.append(UNFILTERED)
    return sentences


def _warn_of_possible_repeats(job: Job) -> list[str]:
    """Warn that updates may repeat, judging by the job alone: the records are not read yet."""
    training = job.training
    # Noise makes each update different. With a script, or with rounds by the clock, the job
    # does not tell how many records a round covers.
    if job.privacy.active or job.trains_script or training.round_s:
        return []
    # Updates repeat for any number of records if a round has whole epochs, or on average nearly
    # one. `passes` is the number of epochs in the whole run.
    if training.local_epochs or training.passes >= MAX_DRAWN_FRACTION * training.rounds:
        return [REPEATS, f"So {HALTS}"]
    # A round draws local_steps × batch_size records, and repeats if these are at least
    # MAX_DRAWN_FRACTION of all. Compute the largest data set for which that holds.
    records = int(training.local_steps * training.batch_size / MAX_DRAWN_FRACTION)
    return [MAY_REPEAT.format(records=records), f"Then {HALTS}"]


def _warn_of_large_weights(records: Mapping[str, int], me: str, smallest: int) -> Iterator[str]:
    """Warn if this peer, or the member with the most records, could have over half of the weight in
    a sum. The worst case is a smallest group whose other members have the fewest records."""
    if me not in records or len(records) < smallest:  # too little is known, so warn in general
        yield DOMINANT_MEMBER
        return
    for name in dict.fromkeys((me, max(records, key=records.__getitem__))):
        others = sorted(count for other, count in records.items() if other != name)
        weight_fraction = records[name] / (records[name] + sum(others[: smallest - 1]))
        if weight_fraction > 0.5:
            who = "You have" if name == me else f"{name} has"
            whose = "your" if name == me else "its"
            yield (
                f"{who} up to {100 * weight_fraction:.0f} % of the weight in a sum, which then"
                f" shows mostly {whose} update."
            )


def described(job: LocalJob) -> SecureSums | None:
    """Build the API's field `sums` for the current run; None without secure aggregation."""
    posted = job.posted
    local = job.local
    if posted is None or not posted.job.privacy.secure_aggregation:
        return None
    approvals = local.approvals
    keeper = job.approval_keeper
    sums = local.progress.sums  # how this run's sums have gone so far, or None
    shown = keeper.shown()  # the members that an approval would name now
    # No member counts while this peer has not approved the job, refuses it, or does not train it.
    is_inactive = bool(job.board.unapproved or posted.refused) or not job.is_trained
    counting = frozenset() if is_inactive else approvals.current.members
    # `sizes.claims` has the number of training records that each member has announced.
    records = {
        local.name_of(peer): count for peer, count in local.sizes.claims.items() if peer in counting
    }
    sentences = promises(
        posted.job,
        records,
        local.name_of(local.overlay.my_id),
        repeats_among=_repeats_among(job, counting),
        trains=job.config.learner.enabled,
    )

    origin = OPEN if approvals.is_open else approvals.origin
    who_counts = "" if is_inactive else ORIGINS.get(origin, UNASKED).format(_names(job, counting))
    if uncounted := keeper.uncounted():
        who_counts += f" Later members do not count: {_names(job, uncounted)}; {APPROVE.terminal}."

    # Ask the owner a question if an approval would change something. `new` are the members that
    # would count only after another approval. `approvals.named` are the approved members, or None
    # while the approval is open.
    new = shown if is_inactive else shown - (approvals.named or counting)
    # `last_sum_members` is empty unless updates repeat. Then even an approved member is new if it
    # was not in the last sum, but could be in the next: it is live (`possible`), and trains the
    # job.
    if last_group := keeper.last_sum_members():
        new |= ((shown - last_group) & keeper.possible()) - approvals.not_training
    question = ""
    if new or _can_go_on(job, keeper.departed()):
        question = _approval_prompt(job, shown, new, posted.job.peers_needed)
    return {
        **_describe_group(job, posted.job, shown, counting, origin),
        "sentences": sentences,
        "whom": who_counts,
        "question": question,
        "last_group": sorted(map(local.name_of, sums.group)) if sums else [],
        "counting": sums.counting if sums else 0,
        "slow": sorted(map(local.name_of, sums.slow)) if sums else [],
        "discarded": sums.discarded if sums else 0,
        "last_failure": sums.last_failure if sums else "",
    }


def _repeats_among(job: LocalJob, counting: frozenset[str]) -> int | None:
    """Compute the argument `repeats_among` of `promises`."""
    sums = job.local.progress.sums
    if sums is not None and sums.repeats and counting:
        return len(counting)
    # A peer that trains learns only from its first sum whether its update repeats.
    has_summed = sums is not None and bool(sums.group)
    if job.config.learner.enabled and not has_summed:
        return None
    return 0


def described_run(job: LocalJob, run: str, settings: Job) -> SecureSums | None:
    """Like `described`, for an earlier run, as far as its approval is stored."""
    if not settings.privacy.secure_aggregation:
        return None
    members, origin = job.local.approvals.stored(run) or (frozenset(), OPEN)
    who_counts = ORIGINS.get(origin, UNASKED).format(_names(job, members)) if members else ""
    group = _describe_group(job, settings, shown=members, counting=members, origin=origin)
    return {
        "smallest": group["smallest"],
        "colluders": group["colluders"],
        "members": group["members"],
        "origin": group["origin"],
        "sentences": promises(settings, records={}, me=""),
        "whom": who_counts,
    }


def described_draft(settings: Job) -> SecureSums | None:
    """Like `described`, for a job that is not submitted yet, and so has no sum group."""
    if not settings.privacy.secure_aggregation:
        return None
    return {
        "smallest": 0,
        "colluders": 0,
        "members": [],
        "origin": OPEN,
        "sentences": promises(settings, records={}, me=""),
        "whom": "",
        "question": "",
    }


def _describe_group(
    job: LocalJob, settings: Job, shown: frozenset[str], counting: frozenset[str], origin: str
) -> SumGroup:
    """Describe the `shown` members for the API. `colluders` is the number of members that could
    together compute another member's update.
    """
    me = job.local.overlay.my_id
    members: list[SumMember] = [
        {
            "peer": peer,
            "name": job.local.name_of(peer),
            "self": peer == me,
            "counts": peer in counting,
        }
        for peer in sorted(shown, key=job.local.name_of)
    ]
    smallest = settings.peers_needed
    return {"smallest": smallest, "colluders": smallest - 1, "members": members, "origin": origin}


def _approval_prompt(
    job: LocalJob, shown: frozenset[str], new: frozenset[str], smallest: int
) -> str:
    """Build the prompt that lists the members to approve. It shows their ids too, because a member
    can take any name. `new` are those of the `shown` members that do not count yet."""
    departed = job.approval_keeper.departed()
    shown = shown - departed
    new = new - departed
    text = f"These members will count: {_names(job, shown, with_ids=True)}."
    if new and new != shown:
        text += f" New are: {_names(job, new, with_ids=True)}."
    text += " Approve only if you know that different owners run them."
    if len(shown) < smallest:
        text += f" They are fewer than {smallest}: approve again when more have joined."
    # Updates repeat, and the approval would add members to the group of the last sum.
    if (last_sum_members := job.approval_keeper.last_sum_members()) and shown - last_sum_members:
        text += f" {NEWCOMERS}"
    return f"{text} {DEPARTED.format(_names(job, departed))}" if departed else text


def _can_go_on(job: LocalJob, departed: frozenset[str]) -> bool:
    """Whether members have departed, and the others are enough for a sum."""
    remaining = job.approval_keeper.shown() - departed - job.local.approvals.not_training
    return bool(departed) and len(remaining) >= job.local.approvals.current.smallest


def _names(job: LocalJob, peers: Iterable[str], *, with_ids: bool = False) -> str:
    local = job.local
    me = job.local.overlay.my_id
    others = sorted((local.name_of(peer), short(peer)) for peer in peers if peer != me)
    names = [f"{name} ({id})" if with_ids and name != id else name for name, id in others]
    if me in peers:
        names.insert(0, "you")
    return ", ".join(names)


def obstacles(job: LocalJob) -> Iterator[tuple[bool, Message]]:
    """Yield (blocks_training, message) for each reason why members do not count in the sums.

    `blocks_training` is true if training waits for a decision of this peer's owner.
    """
    posted = job.posted
    local = job.local
    if posted is None or not posted.job.privacy.secure_aggregation:
        return
    if not job.board.unapproved and (departed := job.approval_keeper.departed()):
        problem = (
            f"training waits, because sums without {_names(job, departed)} can reveal an update"
        )
        remedies = [ANEW, GO_ON] if _can_go_on(job, departed) else [ANEW]
        yield True, Message(problem, *remedies)
    if needed := job.approval_keeper.needed():
        problem = f"training waits for members that you have not approved: {_names(job, needed)}"
        yield True, Message(problem, APPROVE)
    elif uncounted := job.approval_keeper.uncounted():
        problem = f"these members came later, and do not count: {_names(job, uncounted)}"
        yield False, Message(problem, APPROVE)
    if (count := len(local.able_to_sum())) > MAX_MEMBERS:
        problem = f"{count} members train the job, and only {MAX_MEMBERS} of them add updates"
        remedy = Remedy("some can leave it: gossipctl job leave NAME", page="some can leave it")
        yield False, Message(problem, remedy)
