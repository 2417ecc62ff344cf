"""Headlines on other peers: who is away, who does not train, and whose model harms this peer's."""

from __future__ import annotations

import time

from daemon.advice import secure_sums
from daemon.advice.delays import hold_up
from daemon.advice.finding import Headline, as_sentence, as_sentences
from daemon.advice.job_checks import (
    left_out,
)
from daemon.job.local_job import LocalJob
from daemon.job.monitors.absences import Absence, absences
from daemon.job.monitors.evaluator import harmful
from gossipd.messages import Message, Remedy
from gossipd.quantities import counted

NAMED = 2  # a sentence names at most this many absent members
CALL_THEM = "Ask their owners to start gossipd again, or to check their network."
UNITS = ((86400.0, "day"), (3600.0, "hour"), (60.0, "minute"))


def cut_off(job: LocalJob) -> Headline | None:
    """Return a headline if this peer has lost its links to all other peers."""
    lost_link_events = job.local.events.since(0, prefix="link.down")
    # With only one other peer, it is that peer which is reported as away.
    if job.local.trainers.count_others() < 2 or job.local.overlay.links or not lost_link_events:
        return None
    since = time.strftime("%H:%M on %d %B", time.localtime(lost_link_events[-1].at))
    cut_off_text = f"has been cut off since {since}, or all others are away."
    meanwhile = f"{_without_others(job)} until then, and goes on with them afterwards."
    message = Message(
        f"This peer {cut_off_text}",
        Remedy(
            "Check this machine's connection: gossipctl doctor.",
            page="Check this machine's connection.",
        ),
        "If it works, ask the other owners to start gossipd again.",
        Remedy(f"This peer {meanwhile}", page=f"This site {meanwhile}"),
        page=f"This site {cut_off_text}",
    )
    return Headline("attention", message)


def _without_others(job: LocalJob) -> str:
    """Say what this peer does while it is alone, as a verb phrase."""
    posted = job.posted
    return "waits" if posted and posted.job.privacy.secure_aggregation else "trains alone"


def concern(job: LocalJob) -> Headline | None:
    """Return the most important problem with other peers while training goes on."""
    if separation := cut_off(job):
        return separation
    delay = hold_up(job)  # a stalled peer, or a round that has waited unusually long
    other_problem = as_sentences(delay.message) if delay else None
    progress = job.local.progress
    if progress.results.merged is not None:  # once the merge has begun, only a delay matters
        return Headline("attention", other_problem) if other_problem else None
    other_problem = other_problem or _owners_away(job) or _left_out(job) or _lost_partners(job)
    # Append this peer's own warning, because the other problem may last for the whole run, and
    # would hide it. This is not done if the last round mixed no other peer's model
    # (`alone_rounds`).
    if other_problem and progress.warnings and not progress.health.alone_rounds:
        other_problem = other_problem.with_remedies(as_sentence(progress.warnings[0]))
    message = (
        _many_away(job) or _incompatible_neighbour(job) or _harmful_neighbour(job) or other_problem
    )
    return Headline("attention", message) if message else None


def _many_away(job: LocalJob) -> Message | None:
    # `count_others` includes the members that are away. `count` does not, and includes this peer.
    others = job.local.trainers.count_others()
    away = absences(job.local)
    if away and job.local.trainers.count() == 1:
        away_sentence = _away(away)
        activity = _without_others(job)
        return Message(
            f"{away_sentence} This peer {activity}.",
            CALL_THEM,
            page=f"{away_sentence} This site {activity}.",
        )
    if len(away) > 1 and 2 * len(away) >= others:
        return Message(
            f"{len(away)} of {others} other peers are away. {_away(away)}",
            CALL_THEM,
            page=f"{len(away)} of {others} other sites are away. {_away(away)}",
        )
    return None


def _owners_away(job: LocalJob) -> Message | None:
    """Name the members that have trained this run, and have died or stopped before its end."""
    local = job.local
    table = local.overlay.members
    away = [
        peer
        for peer in local.members.interrupted.keys() - job.final_models.done()
        if table.get(peer) is not None and peer not in table.revocations
        if not table.is_live(peer) and not local.ignores(peer)
    ]
    if not away:
        return None
    return Message(
        f"Training goes on without {local.names_of(away)}, so the model may forget their data.",
        CALL_THEM,
        Remedy("If one is gone for good, the founder runs: gossipctl revoke NAME.", page=""),
    )


def _lost_partners(job: LocalJob) -> Message | None:
    """Name the partners whose changes are not mixed, although no cause is known."""
    local = job.local
    health = local.progress.health
    lost = [peer for peer in health.lost_partners - local.members.ended if not local.ignores(peer)]
    if not lost or health.alone_rounds:  # a peer that is alone has its own warning
        return None
    return Message(
        f"The last rounds were mixed without {local.names_of(lost)}.",
        Remedy(
            "See gossipctl events, and check the connection: gossipctl doctor.",
            page="Check the connection.",
        ),
    )


def _incompatible_neighbour(job: LocalJob) -> Message | None:
    """Name a neighbour whose model is mixed with this peer's although it has other input columns or
    other frozen weights.
    """
    own_state = job.local.train_state()
    for peer, state in sorted(job.local.view.states().items()):
        # Skip the neighbours whose models are not mixed. Usually that includes all with such a
        # difference, but not in a run that was begun by a release without these checks.
        if state.run != own_state.run or not own_state.fits(state):
            continue
        name = job.local.name_of(peer)
        if not own_state.has_inputs_of(state):
            return Message(
                f"{name} trains on other columns than this peer, or in another order.",
                "Their models are mixed all the same, because the job is older than this check.",
                Remedy(
                    "Submit one that says what the columns mean: gossipd init --data FILE --predict"
                    " COLUMN.",
                    page="Ask the founder for a new study.",
                ),
                page=f"{name} trains on other columns than this site, or in another order.",
            )
        if not own_state.has_body_of(state):
            return Message(
                f"{name} has other frozen weights than this peer.",
                Remedy(
                    "Their models are mixed all the same, because the run is older than this check,"
                    " or has model.freezing = 1.",
                    page="Their models are mixed all the same.",
                ),
                "The difference may be in the last bits only.",
                Remedy(
                    "To have the tensor named, submit the job with --fresh when all peers are"
                    " upgraded.",
                    page="The founder can repeat the study when all sites are upgraded.",
                ),
                page=f"{name} has other frozen weights than this site.",
            )
    return None


def _left_out(job: LocalJob) -> Message | None:
    others = left_out(job)
    if not others:
        return None
    message = others[0].message
    goes_on = Remedy(
        "This peer goes on. The owner there sees more with: gossipctl status.",
        page="This site goes on. The owner there sees more on its page.",
    )
    remedies = as_sentences(message).remedies if message.remedies else [goes_on]
    # The text begins with a member's name, which gets no capital letter.
    return Message(f"{message.text}.", *remedies, page=f"{message.page}.")


def _harmful_neighbour(job: LocalJob) -> Message | None:
    # `influence` has the measured effect of each partner's model on this peer's held-out loss. Keep
    # only the present neighbours, which do not include those that the owner has blocked.
    neighbours = job.local.view.states()
    effects = {peer: effect for peer, effect in job.local.influence.items() if peer in neighbours}
    for peer in harmful(effects):  # only the first one is named
        name = job.local.name_of(peer)
        peer_id = job.local.sites.names().shortest_id(peer)
        return Message(
            f"The model of {name} makes this peer's model worse on its held-out data.",
            "Its records may have wrong labels, be of another kind, or of other classes: ask the"
            " owner.",
            Remedy("How sure this is: gossipctl train status.", page=""),
            Remedy(
                f"To train without it: gossipctl block {peer_id}.",
                page="The founder can repeat the study without it.",
            ),
            page=f"The model of {name} makes this site's model worse on its held-out data.",
        )
    return None


def waiting(job: LocalJob) -> Headline:
    """Say how many peers training waits for, and who is missing."""
    posted = job.board.posted
    assert posted is not None
    # A member that downloads the model is about to train, so no other has to come in its place.
    trainers = job.local.trainers
    missing = posted.job.peers_needed - trainers.count_ready() - len(trainers.fetching())
    # Whether this peer waits for the work of certain members, and not for more members.
    has_awaited_members = bool(job.local.progress.waits.awaited)
    if missing <= 0 or has_awaited_members:  # the state's reason says what else training waits for
        waits = as_sentences(job.local.progress.reason.prefixed("Training waits: "))
    else:
        waits = Message(
            f"Training waits for {counted(missing, 'more peer')}.",
            page=f"Training waits for {counted(missing, 'more site')}.",
        )
    # Add the first cause that is known. Without one, more peers must be invited.
    if away := absences(job.local):
        return Headline("attention", waits.prefixed(f"{_away(away)} ").with_remedies(CALL_THEM))
    if has_awaited_members:
        return Headline("quiet", waits)
    if others := left_out(job)[:NAMED]:
        details = Remedy(
            "; ".join(other.message.text for other in others) + ".",
            page="; ".join(other.message.page for other in others) + ".",
        )
        return Headline("attention", waits.with_remedies(details))
    for _, obstacle in secure_sums.obstacles(job):  # only the first one is shown
        return Headline("attention", waits.with_remedies(as_sentence(as_sentences(obstacle))))
    if missing <= 0:
        return Headline("quiet", waits)
    invite = Remedy("Invite others: gossipctl invite.", page="Invite others.")
    return Headline("attention", waits.with_remedies(invite))


def _away(absent: list[Absence]) -> str:
    """Write a sentence such as 'Bob has been away for 3 days.'"""
    names = [absence.name for absence in absent]
    if len(names) > 1:
        named = names[:NAMED]
        if len(names) > NAMED:
            named.append(counted(len(names) - NAMED, "other"))
        return f"{', '.join(named[:-1])} and {named[-1]} are away."
    ago_s = time.time() - absent[0].since
    length, unit = next(((s, unit) for s, unit in UNITS if ago_s >= s), (0.0, ""))
    if not unit:
        return f"{absent[0].name} is away."
    return f"{absent[0].name} has been away for {counted(int(ago_s // length), unit)}."
