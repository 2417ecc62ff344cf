"""Chooses the headline of a job's status: how training goes, and what the owner can do about it.

The most important thing comes first: this site's withdrawal or the founder's, a collapse of the
model, a serious finding of the doctor, a site that is missing from the finished model, and last the
state of the job.

A headline has a tone ("good", "quiet" or "attention") and a message. Less important news is
appended to that message's remedies, as one sentence (`as_sentence`).
"""

from __future__ import annotations

from daemon.advice.delays import hold_up, slow_transfers, slower_peers
from daemon.advice.doctor import examine
from daemon.advice.finding import Headline, as_sentence, as_sentences
from daemon.advice.job_checks import (
    collapsed,
    data_cautions,
    failing_learner,
    read_again,
    training,
    unapproved_members,
)
from daemon.advice.left_out_of_model import left_out_of_model
from daemon.advice.network_checks import (
    duplicate,
    exclusion,
    lost_relays,
)
from daemon.advice.partner_headlines import concern, waiting
from daemon.advice.result_headlines import after_collapse, finished, other_models, study_headline
from daemon.advice.roster import awaited_sites, disconnected
from daemon.advice.withdrawals import abandoned, own_withdrawal, withdrawn_sites
from daemon.job.life import State
from daemon.job.local_job import LocalJob
from daemon.job.state.closed_group import OUTSIDE
from daemon.job_commands import with_job
from daemon.node import Node
from gossipd.messages import ASK_OPERATOR, Message, Remedy
from gossipd.system import shell
from learner.job.reasons import NO_BASE, NO_OFFER, REFUSALS, TIME_SLICE

# The subjects of the doctor's findings that are shown as the headline even while training goes on.
SERIOUS = ("data", "clock", "database", "certificate", "versions", "other jobs", "base")
ONCE = "This is done once. After a pause, a stop or a crash it goes on where it was."
DOWNLOAD_RESUMES = (
    "Training starts when it is here. After a cut or a restart, the download goes on."
)
# The kind of the event that reports a job which this peer cannot read.
UNREADABLE = "job.unreadable"
NOT_YET = "So far the model is not shown to be better than guessing, as is usual early on."
AWAITED = Remedy(
    "Their owners see the time left with gossipctl status. Training begins without a peer whose"
    " owner pauses it, if the job's min_peers allows that.",
    page="Their owners see the time left on their pages.",
)
NO_JOB = Message(
    "There is no job yet.", Remedy("Give the network one: gossipctl job submit job.toml.", page="")
)
AWAITS_LEADER = Message(
    NO_JOB.text, Remedy("The leader's first gossipd run starts this peer's script.", page="")
)
UNREADABLE_JOB = Message(
    "This peer cannot read the network's job.",
    "It may need a later version: upgrade gossipd here.",
    Remedy("The reason: gossipctl events.", page=""),
    page="This site cannot read the study.",
)
MERGING = Message(
    "The last round is done; the peers average their models.",
    page="The last round is done; the sites average their models.",
)
START = Remedy("To go on: gossipctl train start.", page=f"To go on, {ASK_OPERATOR}.")
AWAITS_TIME_SLICE = Message(
    "Another job of this peer has its turn.",
    "They take turns, so you need not do anything.",
    page="Another study of these sites has its turn.",
)
FINISHED_ALONE = Message(
    "Training is finished, without the other peers.",
    page="Training is finished, without the other sites.",
)
NO_LEARNER = Message(
    "This peer does not train; it helps the others to find each other.",
    page="This site does not train; it helps the others to find each other.",
)


def headline(node: Node, job: LocalJob) -> Headline:
    """Return the headline for a job."""
    chosen = _most_important(node, job)
    return Headline(chosen.tone, with_job(chosen.message, job.local.added_name))


def _most_important(node: Node, job: LocalJob) -> Headline:
    if withdrawal := own_withdrawal(job):
        return Headline("attention" if job.board.has_offer_since_decline else "quiet", withdrawal)
    if abandonment := abandoned(job):
        return Headline("attention", abandonment)
    state_headline = _headline_without_collapse(node, job)
    collapse = next(collapsed(job), None)
    if collapse is None:
        return state_headline
    progress = job.local.progress
    message = after_collapse(collapse.message, progress)
    # Usually the headline that there would be without the collapse is appended. But while the job
    # trains or is finished and has no serious problem, that headline would judge the model a second
    # time. Then append only news about other peers: their final models, or a problem with them.
    if progress.state not in (State.TRAINING, State.FINISHED) or _serious_problem(node, job):
        message = message.with_remedies(as_sentence(state_headline.message))
    elif progress.state is State.FINISHED:
        message = message.with_remedies(other_models(job))
    elif partners := concern(job):
        message = message.with_remedies(as_sentence(partners.message))
    return Headline("attention", message)


def _headline_without_collapse(node: Node, job: LocalJob) -> Headline:
    if problem := _serious_problem(node, job):
        return Headline("attention", as_sentences(problem))
    state_headline = _job_headline(job)
    for caution in data_cautions(job):
        state_headline = Headline(
            state_headline.tone, state_headline.message.with_remedies(as_sentence(caution.message))
        )
    message = left_out_of_model(job)
    if message is None:
        return state_headline
    if state_headline.tone != "good":
        message = message.with_remedies(as_sentence(state_headline.message))
    return Headline("attention", message)


def _serious_problem(node: Node, job: LocalJob) -> Message | None:
    """Return a problem that matters more than the state of training."""
    progress = job.local.progress
    # With these, this peer cannot work at all.
    if urgent := exclusion(node) or duplicate(node) or failing_learner(progress):
        return urgent.message
    # A finished run needs no further room, and a refusal says exactly what is lacking.
    needs_room = not (progress.state.is_finished or progress.status.reason_code in REFUSALS)
    subjects = (*SERIOUS, "disk") if needs_room else SERIOUS
    serious = [
        finding
        for finding in examine(node, job)
        if finding.state == "problem" and finding.subject in subjects
    ]
    for finding in serious:
        if finding.subject != "versions":
            return finding.message.prefixed(f"{finding.subject}: ")
    if progress.checkpoint.error:
        error = progress.checkpoint.error.prefixed("The model cannot be saved: ")
        goes_on = progress.state.is_under_way
        advice = "Training goes on; free some space." if goes_on else "Free some space."
        return Message(str(error), advice, page=error.page)
    if progress.state.is_active and (lost := lost_relays(node)):
        return lost
    # Only findings about versions can be left in `serious`. A member with an old version may stay
    # for the whole run, so such a finding must not hide another warning about the training.
    if not serious:
        return None
    has_other_warning = progress.state is State.TRAINING and _job_headline(job).tone == "attention"
    return None if has_other_warning else serious[0].message.prefixed("versions: ")


def _job_headline(job: LocalJob) -> Headline:
    """Say what the job waits for, or else in which state it is. The first fitting case wins."""
    progress = job.local.progress
    # The owner has left the network's first job: this peer could train, but its member entry says
    # that it does not.
    if job.config.learner.enabled and not (job.id or job.local.overlay.members.me.learner):
        join = Remedy(f"To take part again: gossipctl job join {shell.quote(job.name)}.", page="")
        return Headline("quiet", Message("This site has left the job.", join))
    # The study is closed, and this peer is not one of its sites.
    if job.local.is_outside:
        return Headline("quiet", as_sentences(OUTSIDE))
    # In the next four cases, other sites hold the job up.
    if withdrawn := _held_up_by_withdrawal(job):
        return Headline("attention", withdrawn)
    if _needs_other_sites(job) and (alone := disconnected(job)):
        if progress.state is State.TRAINING and job.posted and job.posted.job.peers_needed == 1:
            alone = alone.with_remedies("Meanwhile this site trains alone.")
        return Headline("attention", alone)
    if unapproved := unapproved_members(job):
        return Headline("attention", as_sentences(unapproved.message))
    if progress.state in (State.WAITING, State.OFF) and (awaited := awaited_sites(job)):
        return Headline("attention", awaited)
    if study_news := study_headline(job):
        return study_news
    if progress.status.reason_code == NO_BASE:
        return Headline("attention", as_sentences(training(job).message))
    delay = hold_up(job)  # a stalled peer or round
    if delay is not None and delay.state == "problem" and progress.state is not State.PAUSED:
        return Headline("attention", as_sentences(delay.message))
    return _state_headline(job)


def _state_headline(job: LocalJob) -> Headline:
    """Describe the state of a job that nothing special holds up."""
    progress = job.local.progress
    reason = as_sentence(progress.reason)
    match progress.state:
        case State.TRAINING:
            return concern(job) or _while_training(job)
        case State.WAITING if progress.start.awaited:  # members still compute their features
            return Headline("quiet", Message(f"Training waits: {progress.reason}.", AWAITED))
        case State.WAITING:
            return waiting(job)
        case State.IDLE | State.STARTING | State.BOOTSTRAPPING:
            return _before_training(job)
        case State.PAUSED | State.STOPPED:
            return _interrupted(job)
        case State.FINISHED:
            return finished(job)
        case State.FINISHED_ALONE:
            return Headline("attention", FINISHED_ALONE.with_remedies(reason, other_models(job)))
        case State.OFF:
            return Headline("quiet", NO_LEARNER)
        case State.NO_SCRIPT:
            return Headline("attention", Message("This peer waits for its script.", reason))
        case _:  # FAILED
            failure_text = f"{_subject(job)} does not work at this"
            return Headline(
                "attention", Message(f"{failure_text} peer.", reason, page=f"{failure_text} site.")
            )


def _subject(job: LocalJob) -> str:
    """Name what the job does, as the subject of a sentence."""
    return "Training" if job.posted is None or job.posted.job.trains else "The study"


def _needs_other_sites(job: LocalJob) -> bool:
    """Whether this site is training, or has finished and waits for the study's totals."""
    # `stage` says how far the study's totals are; it is 'none' if the job computes no totals.
    stage = job.extension.stage().state
    if stage in ("done", "failed"):
        return False
    state = job.local.progress.state
    return state.is_active or (state.is_finished and stage != "none")


def _held_up_by_withdrawal(job: LocalJob) -> Message | None:
    """Name the sites that have declined or withdrawn, and say what follows for the training or the
    study's totals. Returns None if nothing follows, or another warning matters more.
    """
    progress = job.local.progress
    withdrawn = withdrawn_sites(job)
    if withdrawn is None or job.posted is None:
        return None
    # Before the first round, a withdrawal matters only while this peer waits for the start.
    if not progress.start.has_begun:
        return withdrawn if progress.state in (State.WAITING, State.OFF) else None
    if not (progress.state.is_active or progress.state.is_finished):
        return None
    if job.extension.stage().state not in ("none", "done"):
        effect = "The study's totals wait, because they need every site."
    elif progress.state is State.WAITING:
        effect = "Training waits."
    elif progress.state is State.TRAINING and not progress.warnings:
        effect = "Training goes on, and the model keeps what it has learnt so far."
    else:
        return None
    return Message(withdrawn.text, effect, *withdrawn.remedies)


def _before_training(job: LocalJob) -> Headline:
    """Return the headline while there is no job, or while the learner prepares the first round."""
    progress = job.local.progress
    if progress.state is State.IDLE and job.board.posted is None:
        if job.local.events.since(0, prefix=UNREADABLE):
            return Headline("attention", UNREADABLE_JOB)
        return Headline("quiet", AWAITS_LEADER if job.config.learner.script else NO_JOB)
    if progress.state is State.STARTING:
        if progress.start.features is not None:
            text = (
                f"The pretrained model computes the records' features: {progress.start.features}."
            )
            return Headline("quiet", Message(text, ONCE))
        if job.base.arrival is not None and not job.base.arrival.is_whole:
            return Headline("quiet", as_sentences(progress.reason).with_remedies(DOWNLOAD_RESUMES))
    return Headline(
        "quiet", Message(f"{_subject(job)} is about to start.", as_sentence(progress.reason))
    )


def _while_training(job: LocalJob) -> Headline:
    progress = job.local.progress
    if progress.reason or progress.warnings:
        return Headline("attention", as_sentences(progress.reason or progress.warnings[0]))
    if progress.shortfall:
        return Headline(
            "quiet", as_sentences(progress.shortfall.prefixed("Training goes on, but "))
        )
    if slower := slower_peers(job) or slow_transfers(job):
        return Headline("quiet", as_sentences(slower.message))
    if progress.standing == "not yet":
        return Headline("quiet", Message("Training goes on.", NOT_YET))
    if progress.results.merged is not None:
        return Headline("good", MERGING)
    if not progress.results.pace_s:  # the time per round
        return Headline("quiet", Message("Training has begun; no round is complete yet."))
    return Headline("good", Message("Training goes well."))


def _interrupted(job: LocalJob) -> Headline:
    """Say who has paused or stopped training, and how to continue it."""
    local = job.local
    progress = local.progress
    # This peer's own owner has paused it.
    if progress.state is State.PAUSED and local.paused:
        return Headline("quiet", Message(f"{_subject(job)} is paused.", "Resume it when you like."))
    if progress.state is State.STOPPED and job.board.unapproved:
        approve = Remedy(
            "look at it and approve it: gossipctl job approve", page="look at it and approve it"
        )
        message = Message(job.board.unapproved, approve, read_again(job))
        return Headline("attention", as_sentences(message))
    # The job waits until a person does something, and lets another job train meanwhile.
    if progress.status.gives_way:
        return Headline("attention", as_sentences(progress.reason))
    # A member has paused or stopped the job at all peers; `progress.reason` says who.
    if local.paused_for_all or local.stopped_for_all:
        resume = Remedy(
            "Whoever may submit jobs can go on: gossipctl job resume.",
            page="Ask the founder to resume it.",
        )
        return Headline(
            "quiet", Message(f"{_subject(job)} is {progress.state} {progress.reason}.", resume)
        )
    # Training was resumed, and the learner has not noticed that yet.
    if progress.state is State.PAUSED:
        return Headline("quiet", Message(f"{_subject(job)} is about to go on."))
    if progress.status.reason_code == TIME_SLICE:
        return Headline("quiet", AWAITS_TIME_SLICE)
    if progress.status.reason_code == NO_OFFER:  # only the leader can change that
        return Headline("quiet", as_sentences(progress.reason))
    stopped = f"{_subject(job)} is stopped at this"
    return Headline("quiet", Message(f"{stopped} peer.", START, page=f"{stopped} site."))
