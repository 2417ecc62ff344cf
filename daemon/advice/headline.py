"""One sentence about how training goes at this peer, and what its owner can do about it."""

from __future__ import annotations

import shlex
import time
from collections.abc import Iterator
from dataclasses import dataclass

from daemon.advice import secure_sums
from daemon.advice.doctor import (
    Finding,
    duplicate,
    examine,
    exclusion,
    failing_learner,
    left_out,
    training,
    unapproved_members,
)
from daemon.advice.left_out_of_model import left_out_of_model
from daemon.advice.roster import awaited_sites
from daemon.job.local_job import LocalJob
from daemon.job.monitors.absences import Absence, absences
from daemon.job.monitors.evaluator import harmful
from daemon.job.state.progress import Progress
from daemon.node import Node
from daemon.study.extension import study_run
from learner.job.reasons import NO_BASE
from learner.metadata.in_short import Tone, of_one_site, of_study

# Findings of the doctor that concern the owner also while training goes on.
SERIOUS = ("data", "clock", "disk", "database", "certificate", "versions", "other jobs", "base")
NAMED = 2  # absent members
CALL_THEM = "Ask their owners to start gossipd again."
CHECK_LINE = (
    "Check this machine's connection: gossipctl doctor. If it works, ask the other owners to start"
    " gossipd again. This peer {} until then, and goes on with them afterwards."
)
HARM = (
    "Its records may have wrong labels, be of another kind, or of other classes: ask the owner."
    " How sure this is: gossipctl train status. To train without it: gossipctl block {}."
)
ONCE = "This is done once. After a pause, a stop or a crash it goes on where it was."
AWAITED = (
    "Their owners see the time left with gossipctl status. Training begins without a peer whose"
    " owner pauses it, if the job's min_peers allows that."
)
RESUMED = "Training starts when it is here. After a cut or a restart, the download goes on."
BEST = "The best model is kept, too: gossipctl model export --best FILE."
UNREADABLE = "job.unreadable"
UPGRADE = "It may need a later version: upgrade gossipd here. The reason: gossipctl events."
NOT_YET = "So far the model is not shown to be better than guessing, as is usual early on."
FEW_FOUND = 0.5  # a sensitivity below which the owner is told of the threshold
UNITS = ((86400.0, "day"), (3600.0, "hour"), (60.0, "minute"))


@dataclass(frozen=True, slots=True)
class Headline:
    """`advice` says what to do, '' if nothing. `tone`: good, quiet (nothing happens, as wanted), or
    attention."""

    tone: Tone
    sentence: str
    advice: str = ""


def headline(node: Node, job: LocalJob) -> Headline:
    """The most important thing to know now."""
    return next(_problems(node, job), None) or _with_left_out(job, _training(job))


def _with_left_out(job: LocalJob, usual: Headline) -> Headline:
    """A site that is not in a finished model comes first. What else needs attention follows."""
    if (found := left_out_of_model(job)) is None:
        return usual
    sentence, advice = found
    if usual.tone != "good":
        more = usual.sentence.replace("Training is finished, but", "Also,")
        advice = f"{advice} {more} {usual.advice}".strip()
    return Headline("attention", sentence, advice)


def _problems(node: Node, job: LocalJob) -> Iterator[Headline]:
    if (excluded := exclusion(node)) is not None:
        yield Headline("attention", _sentence(excluded.found), _sentence(excluded.remedy))
        return
    for urgent in (duplicate(node), failing_learner(job.local.progress)):
        if urgent is not None:
            yield Headline("attention", _sentence(urgent.found), _sentence(urgent.remedy))
    serious = [f for f in examine(node, job) if f.state == "problem" and f.subject in SERIOUS]
    yield from (_of_finding(finding) for finding in serious if finding.subject != "versions")
    progress = job.local.progress
    if progress.checkpoint_error:
        text = f"The model cannot be saved: {progress.checkpoint_error}"
        yield Headline("attention", _sentence(text), "Training goes on; free some space.")
    # An old member may stay for the whole run, and must hide nothing else.
    older = [finding for finding in serious if finding.subject == "versions"]
    if older and not (progress.state == "training" and _training(job).tone == "attention"):
        yield _of_finding(older[0])


def _of_finding(finding: Finding) -> Headline:
    found = f"{finding.subject}: {finding.found}"
    return Headline("attention", _sentence(found), _sentence(finding.remedy))


def _training(job: LocalJob) -> Headline:
    progress = job.local.progress
    reason = _sentence(progress.reason)
    if job.config.learner.enabled and not (job.id or job.local.overlay.members.me.learner):
        advice = f"To take part again: gossipctl job join {shlex.quote(job.name)}."
        return Headline("quiet", "This site has withdrawn from the job.", advice)
    if (lack := unapproved_members(job)) is not None:
        return Headline("attention", _sentence(lack.found), _sentence(lack.remedy))
    if progress.state in ("waiting", "off") and (awaited := awaited_sites(job)):
        return Headline("attention", *awaited)
    if (answer := _of_study(job)) is not None:
        return answer
    if progress.state == "training" and (found := next(_concerns(job), None)):
        return found
    if progress.told == NO_BASE:
        lack = training(job)
        return Headline("attention", _sentence(lack.found), _sentence(lack.remedy))
    match progress.state:
        case "training" if progress.warnings or progress.reason:
            first, _, rest = (progress.reason or progress.warnings[0]).partition("; ")
            return Headline("attention", _sentence(first), _sentence(rest))
        case "training" if progress.shortfall:
            return Headline("quiet", *_found_and_remedy("Training goes on, but", progress))
        case "training" if progress.standing == "not yet":
            return Headline("quiet", "Training goes on.", NOT_YET)
        case "training" if progress.merged is not None:
            return Headline("good", "The last round is done; the peers average their models.")
        case "training":
            return Headline("good", "Training goes well.")
        case "waiting" if progress.awaited:
            return Headline("quiet", f"Training waits: {progress.reason}.", AWAITED)
        case "waiting":
            return _waiting(job)
        case "idle" if job.board.posted is None and job.local.events.since(0, prefix=UNREADABLE):
            return Headline("attention", "This peer cannot read the network's job.", UPGRADE)
        case "idle" if job.board.posted is None:
            advice = "Give the network one: gossipctl job submit job.toml."
            return Headline("quiet", "There is no job yet.", advice)
        case "starting" if progress.features is not None:
            text = f"The pretrained model computes the records' features: {progress.features}."
            return Headline("quiet", text, ONCE)
        case "starting" if job.base.arrival is not None and not job.base.arrival.is_whole:
            return Headline("quiet", reason, RESUMED)
        case "idle" | "starting" | "bootstrapping":
            return Headline("quiet", "Training is about to start.", reason)
        case "paused" if job.local.paused:
            return Headline("quiet", "Training is paused.", "Resume it when you like.")
        case "stopped" if unapproved := job.board.unapproved:
            advice = "Look at it and approve it: gossipctl job approve."
            return Headline("attention", _sentence(unapproved), advice)
        case "paused" | "stopped" if job.local.paused_for_all or job.local.stopped_for_all:
            advice = "Whoever may submit jobs can go on: gossipctl job resume."
            return Headline("quiet", f"Training is {progress.state} {progress.reason}.", advice)
        case "stopped":
            return Headline(
                "quiet", "Training is stopped at this peer.", "To go on: gossipctl train start."
            )
        case "finished":
            return _with_own_figure(job, _finished(progress))
        case "finished alone":
            return Headline("attention", "Training is finished, without the other peers.", reason)
        case "off":
            return Headline(
                "quiet", "This peer does not train; it helps the others to find each other."
            )
        case "no script":
            return Headline("attention", "The training script does not run.", reason)
        case _:
            return Headline("attention", "Training does not work at this peer.", reason)


def _of_study(job: LocalJob) -> Headline | None:
    """All sites' records say more than the few that this site has held out."""
    study = study_run(job)
    progress = job.local.progress
    if study is None or progress.state not in ("finished", "waiting"):
        return None
    stage, trains = study.stage(), study.job.trains
    if trains and (progress.state == "waiting" or stage.state == "none"):
        return None
    before = "Training is finished. " * trains
    if stage.state != "done" or study.job.statistics.script:
        found, _, advice = stage.reason.partition("; ")
        tone: Tone = "attention" if stage.state in ("waiting", "failed") else "quiet"
        return Headline(tone, before + _sentence(found), _sentence(advice))
    advice, short = "All figures: gossipctl results.", of_study(study.answer)
    # Cross-validation judges other models, so it must not hide what is known of this one.
    is_usual_end = not (progress.worse or progress.last_round)
    if trains and not (short.figures and study.answer.get("evaluation") and is_usual_end):
        usual = _with_own_figure(job, _finished(progress))
        return Headline(usual.tone, usual.sentence, f"{usual.advice} {advice}".strip())
    advice += " To save the model: gossipctl model export FILE." * trains
    return Headline(short.tone, " ".join(short.sentences), advice)


def _with_own_figure(job: LocalJob, usual: Headline) -> Headline:
    """The answer of a study that has no evaluation over all sites."""
    progress = job.local.progress
    if usual.tone != "good" or not (job.posted and job.posted.job.study.sites):
        return usual
    own = of_one_site(progress.last or {}, progress.standing).sentences
    return Headline(usual.tone, " ".join([usual.sentence, *own[:2]]), usual.advice)


def _finished(progress: Progress) -> Headline:
    best = BEST if progress.best is not None and not progress.not_chosen else ""
    if progress.shortfall:
        sentence, remedy = _found_and_remedy("Training is finished, but", progress)
        tone: Tone = "attention" if progress.standing == "behind" else "quiet"
        return Headline(tone, sentence, f"{remedy} {best}" if progress.worse and best else remedy)
    if progress.worse:
        return Headline("attention", f"Training is finished, but {progress.worse}.", best)
    if progress.last_round and progress.best is not None and best:
        text = f"Training has ended early: {progress.reason}."
        return Headline("good", text, f"{best} It is of round {progress.best['round']}.")
    advice = "To save the model: gossipctl model export FILE."
    if progress.merged is not None and progress.merged["equal"]:
        advice = f"All peers have the same model. {advice}"
    return Headline("good", "Training is finished.", f"{advice}{_missed_events(progress)}")


def _found_and_remedy(beginning: str, progress: Progress) -> tuple[str, str]:
    found, _, remedy = progress.shortfall.partition("; ")
    return f"{beginning} {found}.", _sentence(remedy)


def _missed_events(progress: Progress) -> str:
    """A good model of a rare event seldom gives it more than 50 %, so it hardly ever names it."""
    found = (progress.figures.get("reported") or {}).get("sensitivity")
    if found is None or found >= FEW_FOUND or progress.standing != "ahead":
        return ""
    return (
        f" At the threshold of 50 % it finds only {100 * found:.0f} % of the events; choose a lower"
        " one with gossipctl predict --threshold."
    )


def cut_off(job: LocalJob) -> Headline | None:
    """Whether this peer has lost its links to all others."""
    lost = job.local.events.since(0, prefix="link.down")
    if job.local.others() < 2 or job.local.overlay.links or not lost:
        return None
    since = time.strftime("%H:%M on %d %B", time.localtime(lost[-1].at))
    text = f"This peer has been cut off since {since}, or all others are away."
    return Headline("attention", text, CHECK_LINE.format(_without_others(job)))


def _without_others(job: LocalJob) -> str:
    """What this peer does while it is alone."""
    posted = job.posted
    return "waits" if posted and posted.job.privacy.secure_aggregation else "trains alone"


def _concerns(job: LocalJob) -> Iterator[Headline]:
    """What the owner should know about the other peers while training goes on."""
    if found := _separated(job):
        yield found
    yield from _left_out(job)
    neighbours = job.local.view.states()  # without blocked ones
    judged = {peer: found for peer, found in job.local.influence.items() if peer in neighbours}
    for peer in harmful(judged):
        name = job.local.name_of(peer)
        text = f"The model of {name} makes this peer's model worse on its held-out data."
        yield Headline("attention", text, HARM.format(name))


def _separated(job: LocalJob) -> Headline | None:
    """Whether this peer has lost all others, or at least half of them are away."""
    others, away = job.local.others(), absences(job.local)
    if found := cut_off(job):
        return found
    if away and job.local.trainers() == 1:
        return Headline("attention", f"{_away(away)} This peer {_without_others(job)}.", CALL_THEM)
    if len(away) > 1 and 2 * len(away) >= others:
        text = f"{len(away)} of {others} other peers are away. {_away(away)}"
        return Headline("attention", text, CALL_THEM)
    return None


def _left_out(job: LocalJob) -> Iterator[Headline]:
    """Others that do not train, and neighbours whose data mean something else."""
    mine = job.local.train_state()
    for peer, state in sorted(job.local.view.states().items()):
        name = job.local.name_of(peer)
        if state.run == mine.run and mine.fits(state) and not mine.has_facts_of(state):
            text = f"{name} trains on other columns than this peer, or in another order"
            advice = (
                "Their models are mixed all the same, because the job is older than this check."
                " Submit one that says what the columns mean: gossipd init --data FILE --predict"
                " COLUMN."
            )
            yield Headline("attention", f"{text}.", advice)
        if state.run == mine.run and mine.fits(state) and not mine.has_body_of(state):
            advice = (
                "Their models are mixed all the same, because the run is older than this check, or"
                " has model.freezing = 1. The difference may be in the last bits only. To have the"
                " tensor named, submit the job with --fresh when all peers are upgraded."
            )
            yield Headline("attention", f"{name} has other frozen weights than this peer.", advice)
    if others := left_out(job):
        advice = "This peer goes on. The owner there sees more with: gossipctl status."
        yield Headline("attention", f"{others[0].found}.", _sentence(others[0].remedy) or advice)


def _waiting(job: LocalJob) -> Headline:
    """Who is missing, and how many peers."""
    posted = job.board.posted
    assert posted is not None
    missing = posted.job.peers_needed - job.local.ready_trainers()
    waits = f"Training waits for {_count(max(1, missing), 'more peer')}."
    if missing <= 0 and posted.job.privacy.secure_aggregation:  # the reason names whom it needs
        waits = _sentence(f"Training waits: {job.local.progress.reason}")
    if away := absences(job.local):
        return Headline("attention", f"{_away(away)} {waits}", CALL_THEM)
    if others := left_out(job):
        found = "; ".join(other.found for other in others[:NAMED])
        return Headline("attention", waits, f"{found}.")
    for _, found, remedy in secure_sums.obstacles(job):
        return Headline("attention", waits, f"{_sentence(found)} {_sentence(remedy)}")
    if missing <= 0 and posted.job.privacy.secure_aggregation:
        return Headline("quiet", waits)
    return Headline("attention", waits, "Invite others: gossipctl invite.")


def _away(found: list[Absence]) -> str:
    """'Bob has been away for 3 days.'"""
    names = [absence.name for absence in found]
    if len(names) > 1:
        rest = names[NAMED:]
        named = names[:NAMED] + [_count(len(rest), "other")] * bool(rest)
        return f"{', '.join(named[:-1])} and {named[-1]} are away."
    ago_s = time.time() - found[0].since
    length, unit = next(((s, unit) for s, unit in UNITS if ago_s >= s), (0.0, ""))
    if not unit:
        return f"{found[0].name} is away."
    return f"{found[0].name} has been away for {_count(int(ago_s // length), unit)}."


def _count(number: int, thing: str) -> str:
    return f"{number} {thing}{'s' * (number != 1)}"


def _sentence(text: str) -> str:
    """With a full stop, and a capital letter unless it begins with the name of a thing."""
    text = text.strip().rstrip(".")
    if text.partition(" ")[0].rstrip(":,").isalpha():
        text = f"{text[0].upper()}{text[1:]}"
    return f"{text}." if text else ""
