"""What secure aggregation hides from whom, and what it does not, in sentences for the owner.

The approval, the status, `gossipctl privacy`, the report, the dashboard and the doctor all show
these sentences, and have none of their own.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from daemon.job.local_job import LocalJob
from daemon.job.state.approved_members import APPROVED
from gossipd.api.approval import SecureSums, SumGroup, SumMember
from gossipd.messages import Message, Remedy
from learner.job.algorithms import SCAFFOLD
from learner.job.secure_sums import MAX_MEMBERS, MAX_RECORDS
from learner.job.settings import Job
from learner.job.sizes import weighs_records
from overlay.identity.ids import short

HIDE_WELL = 5  # members; of fewer, a sum shows much of each update (docs/measurements.md)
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
WEIGHTS = "A member with most of the records is hardly hidden."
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
    """What a job with secure aggregation hides, and what it does not. `records`: those of the
    members that count, by name, as far as they are known; `me` is this peer's name.
    `repeats_among`: the number of these members if this peer's update repeats, 0 if it does not,
    and None before its first round. `trains`: this peer has a learner."""
    smallest = job.peers_needed
    seen = "yours" if trains else "another member's update"
    sentences = [
        f"Others see only the sum of at least {smallest} members' updates.",
        f"{smallest - 1} members together could see {seen}.",
    ]
    if smallest < HIDE_WELL:
        sentences.append(FEW)
    sentences.append(REVEALS)
    if job.algorithm.name == SCAFFOLD:
        sentences.append(GRADIENTS)
    if weighs_records(job):
        sentences += _heaviest(records, me, smallest)
    if repeats_among is None:
        sentences += _may_repeat(job)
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


def _may_repeat(job: Job) -> list[str]:
    """What can be said before the owner's records are read."""
    training = job.training
    if job.privacy.active or job.trains_script or training.round_s:
        return []
    if training.local_epochs or training.passes >= MAX_RECORDS * training.rounds:
        return [REPEATS, f"So {HALTS}"]
    records = int(training.local_steps * training.batch_size / MAX_RECORDS)
    return [MAY_REPEAT.format(records=records), f"Then {HALTS}"]


def _heaviest(records: Mapping[str, int], me: str, smallest: int) -> Iterator[str]:
    """Who would have most of the weight in a sum with the smallest other members."""
    if me not in records or len(records) < smallest:
        yield WEIGHTS
        return
    for name in dict.fromkeys((me, max(records, key=records.__getitem__))):
        others = sorted(count for other, count in records.items() if other != name)
        share = records[name] / (records[name] + sum(others[: smallest - 1]))
        if share > 0.5:
            who, whose = ("You have", "your") if name == me else (f"{name} has", "its")
            yield (
                f"{who} up to {100 * share:.0f} % of the weight in a sum, which then shows mostly"
                f" {whose} update."
            )


def described(job: LocalJob) -> SecureSums | None:
    """`sums` in the answers of the control API; None unless the job has secure aggregation."""
    posted = job.posted
    local = job.local
    if posted is None or not posted.job.privacy.secure_aggregation:
        return None
    approvals = local.approvals
    facts = local.progress.sums
    shown = job.approval_keeper.shown()
    waits = bool(job.board.unapproved or posted.refused) or not job.is_trained
    counting = frozenset() if waits else approvals.current.members
    sizes = {local.name_of(peer): n for peer, n in local.sizes.claims.items() if peer in counting}
    repeats_among: int | None = len(counting) if facts is not None and facts.repeats else 0
    if not repeats_among and (facts is None or not facts.group):
        repeats_among = None if job.config.learner.enabled else 0
    me = local.name_of(local.overlay.my_id)
    trains = job.config.learner.enabled
    sentences = promises(posted.job, sizes, me, repeats_among=repeats_among, trains=trains)
    origin = OPEN if approvals.is_open else approvals.origin
    whom = "" if waits else ORIGINS.get(origin, UNASKED).format(_names(job, counting))
    if uncounted := job.approval_keeper.uncounted():
        whom += f" Later members do not count: {_names(job, uncounted)}; {APPROVE.terminal}."
    keeper = job.approval_keeper
    new = shown - (approvals.named or counting) if not waits else shown
    if summed := keeper.summed():
        new |= (shown - summed) & keeper.possible() - approvals.aside
    is_asked = new or _can_go_on(job, keeper.departed())
    return {
        **_of_run(job, posted.job, shown, counting, origin),
        "sentences": sentences,
        "whom": whom,
        "question": _question(job, shown, new, posted.job.peers_needed) if is_asked else "",
        "last_group": sorted(map(local.name_of, facts.group)) if facts else [],
        "counting": facts.counting if facts else 0,
        "slow": sorted(map(local.name_of, facts.slow)) if facts else [],
        "discarded": facts.discarded if facts else 0,
        "last_failure": facts.last_failure if facts else "",
    }


def described_run(job: LocalJob, run: str, settings: Job) -> SecureSums | None:
    """The same of an earlier run, as far as it is stored."""
    if not settings.privacy.secure_aggregation:
        return None
    members, origin = job.local.approvals.stored(run) or (frozenset(), OPEN)
    whom = ORIGINS.get(origin, UNASKED).format(_names(job, members)) if members else ""
    group = _of_run(job, settings, members, members, origin)
    return {
        "smallest": group["smallest"],
        "colluders": group["colluders"],
        "members": group["members"],
        "origin": group["origin"],
        "sentences": promises(settings, {}, ""),
        "whom": whom,
    }


def described_draft(settings: Job) -> SecureSums | None:
    """The same of a job that is not submitted yet, and so has no group."""
    if not settings.privacy.secure_aggregation:
        return None
    return {
        "smallest": 0,
        "colluders": 0,
        "members": [],
        "origin": OPEN,
        "sentences": promises(settings, {}, ""),
        "whom": "",
        "question": "",
    }


def _of_run(
    job: LocalJob, settings: Job, shown: frozenset[str], counting: frozenset[str], origin: str
) -> SumGroup:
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


def _question(job: LocalJob, shown: frozenset[str], new: frozenset[str], smallest: int) -> str:
    """Whom an approval would let count. Ids are shown too, because anybody can take any name."""
    departed = job.approval_keeper.departed()
    shown = shown - departed
    new = new - departed
    text = f"These members will count: {_names(job, shown, with_ids=True)}."
    if new and new != shown:
        text += f" New are: {_names(job, new, with_ids=True)}."
    text += " Approve only if you know that different owners run them."
    if len(shown) < smallest:
        text += f" They are fewer than {smallest}: approve again when more have joined."
    if (summed := job.approval_keeper.summed()) and shown - summed:
        text += f" {NEWCOMERS}"
    return f"{text} {DEPARTED.format(_names(job, departed))}" if departed else text


def _can_go_on(job: LocalJob, departed: frozenset[str]) -> bool:
    """Whether members have departed, and the others are enough for a sum."""
    left = job.approval_keeper.shown() - departed - job.local.approvals.aside
    return bool(departed) and len(left) >= job.local.approvals.current.smallest


def _names(job: LocalJob, peers: Iterable[str], *, with_ids: bool = False) -> str:
    local = job.local
    me = job.local.overlay.my_id
    others = sorted((local.name_of(peer), short(peer)) for peer in peers if peer != me)
    names = [f"{name} ({id})" if with_ids and name != id else name for name, id in others]
    if me in peers:
        names.insert(0, "you")
    return ", ".join(names)


def obstacles(job: LocalJob) -> Iterator[tuple[bool, Message]]:
    """Members that do not count for a job with secure aggregation: whether training waits for this
    peer's owner, and the message."""
    posted = job.posted
    local = job.local
    if posted is None or not posted.job.privacy.secure_aggregation:
        return
    if not job.board.unapproved and (departed := job.approval_keeper.departed()):
        found = f"training waits, because sums without {_names(job, departed)} can reveal an update"
        remedies = [ANEW, GO_ON] if _can_go_on(job, departed) else [ANEW]
        yield True, Message(found, *remedies)
    if needed := job.approval_keeper.needed():
        found = f"training waits for members that you have not approved: {_names(job, needed)}"
        yield True, Message(found, APPROVE)
    elif uncounted := job.approval_keeper.uncounted():
        found = f"these members came later, and do not count: {_names(job, uncounted)}"
        yield False, Message(found, APPROVE)
    if (count := len(local.able_to_sum())) > MAX_MEMBERS:
        found = f"{count} members train the job, and only {MAX_MEMBERS} of them add updates"
        remedy = Remedy("some can leave it: gossipctl job leave NAME", page="some can leave it")
        yield False, Message(found, remedy)
