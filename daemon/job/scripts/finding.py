"""Decides which run a script gets when it asks its daemon.

The script asks again until it may attach. The table shows the answers:

    the run that it asks for      at the leader               at another peer
    has ended here                gets its model              gets its model
    is the current one            attaches                    attaches
    is new, or was interrupted    submits it                  waits, or fetches its model

A script with neither a config nor a name for its run (`Request.is_plain`) attaches to the job as it
is, unless that is a run of an experiment. With --fresh, a script asks to train again from new
weights, although an equal run may exist.

An experiment has the number of the version that began it, so the code compares the two kinds of
number to see which came later. While there is no job, the founder counts as the leader.

Rules kept here:
- a script stays in the experiment of its first run. If the leader begins another experiment, the
  script is refused;
- a new run never replaces a run that another script trains here, or that the others are ending;
- the next run of an experiment does not end a pause or a stop, as other submissions do. Nor does a
  script go on to the next run after its daemon has interrupted the previous run;
- a script gets no hyperparameters that its owner has yet to approve;
- after an edit, the leader's script begins a new experiment. If the last one is interrupted, it
  gets that one, and asks its owner whether to go on (`gossipd.script.runs.asking`).
"""

from __future__ import annotations

import enum
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace

import trio

from daemon.job.life import State
from daemon.job.posting.board import JobBoard
from daemon.job.posting.final_models import FinalModels
from daemon.job.posting.posted_job import PostedJob
from daemon.job.scripts.expected import ExpectedScript
from daemon.job.scripts.experiments import Experiments, Origin
from daemon.job.scripts.waits import ScriptWaits
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.waiting import saving_s
from gossipd.script.runs.config_values import Config, are_equal, config_in_words, run_in_words
from learner.job.settings import Experiment, Job

MAX_ENDING_S = 120.0  # a guess at how much longer than this peer others evaluate and save a model
NO_JOB = "the network has no job yet; it begins when the founder types: gossipd run SCRIPT"
BUILT_IN = (
    "the network's job trains a built-in model. To train scripts, its leader submits a job with"
    ' model.name = "script"'
)
HAS_TOTALS = (
    "the job has totals of scripts (statistics.script), which belong to a single run. Leave"
    " gossipd.config and run=… out of the script"
)
OTHER_SCRIPT = "another training script is attached to this peer; end it first"
REPLACED = (
    "{leader} has begun {run}, which is not of this script's experiment. Start the script again:"
    " gossipd.config then has the values of that run"
)
GONE_ON = "{} has gone on to another experiment; to take part in that, leave out --set"
IS_PLAIN = (
    "{leader} trains {run}, but this script has no config and no name for its run; start the same"
    " script as {leader}"
)
INTERRUPTED = "{}. When training may go on, start the script again"
NEEDS_CONFIG = (
    "{} needs a script that declares its hyperparameters before gossipd.attach, as in:"
    " config = gossipd.config(lr=0.01)"
)
OTHER_VALUES = "its parent was trained with {}, and this run has {}"
EDITED = "the script's code has changed since its last run with these values, so a new run begins"


class Action(enum.StrEnum):
    """What a script does next. The control API has these words."""

    ATTACH = "attach"
    SUBMIT = "submit"
    WAIT = "wait"
    REFUSE = "refuse"


@dataclass(frozen=True, slots=True)
class Request:
    """What a script asks for.

    - `name`: the name of the run, or ''.
    - `experiment`: the number of the experiment to which the script has attached before; None if it
      has not attached yet.
    - `fresh_after`: with --fresh, the job's version when the script started; otherwise None.
    - `code`: the keyed hash of the script's code (`daemon.job.state.run_code`); '' if unknown.
    - `origin`: from which model the leader's experiment is to begin.
    - `offer`: the hash of the script that the leader offers. '' keeps that of its experiment.
    """

    name: str
    config: Config
    experiment: int | None = None
    fresh_after: int | None = None
    code: str = ""
    origin: Origin = field(default_factory=Origin)
    offer: str = ""

    @property
    def is_plain(self) -> bool:
        """Whether the script has neither a config nor a name for its run."""
        return not (self.name or self.config)

    @property
    def has_attached(self) -> bool:
        """Whether the script has attached to a run before, and now asks for its next run."""
        return self.experiment is not None


@dataclass(frozen=True, slots=True)
class Answer:
    """The action, and what it needs."""

    action: Action
    reason: str = ""  # why the script has to wait, or is refused
    experiment: int = 0  # its number
    # The id of a version, whose meaning depends on the action:
    # - ATTACH: the version to attach to; '' for whichever is current;
    # - SUBMIT: the version to replace;
    # - WAIT: the current version if the script may try to fetch the wanted run's model; else ''.
    version: str = ""
    is_finished: bool = False  # whether that version has ended here
    is_idle: bool = False  # at a peer that follows: whether no other script trains the experiment
    job: Job | None = None  # the job that the script is to submit
    is_edited: bool = False  # whether the script would go on with a run that other code has begun
    notes: tuple[str, ...] = ()  # what the owner should know about a new run


class RunFinder:
    """Answers the scripts of one job."""

    def __init__(
        self,
        local: LocalPeer,
        board: JobBoard,
        experiments: Experiments,
        final_models: FinalModels,
        expected: ExpectedScript,
        waits: ScriptWaits,
        *,
        template: Callable[[], Job],
        has_script: Callable[[], Awaitable[bool]],
        is_stopped: Callable[[], bool],
        why_interrupted: Callable[[], str],
    ) -> None:
        """Four arguments are callbacks:
        - `template` returns the job from which the leader makes a run.
        - `has_script` asks the learner whether a script is attached.
        - `is_stopped` returns whether this peer's owner has stopped training.
        - `why_interrupted` returns why the daemon has told a script of the current run to finish,
          or ''.
        """
        self._local = local
        self._board = board
        self._experiments = experiments
        self._final_models = final_models  # knows which other members still train or merge
        self._expected = expected  # tracks at which members a script is expected for a run
        self._waits = waits  # puts into words why a script waits
        self._template = template
        self._has_script = has_script
        self._is_stopped = is_stopped
        self._why_interrupted = why_interrupted
        # The version for whose end the next run waits, and the Trio time at which that wait began.
        self._ending_run = ""
        self._ending_since = 0.0
        self.replaced_run = ""
        """The version that the last answer told a script to replace, or ''. The script's submission
        then starts a new run, even if its job equals the current one."""

    def leads(self, *, is_founder: bool) -> bool:
        """Whether this peer's script submits the runs."""
        posted = self._board.posted
        if posted is None:
            return is_founder
        is_leader = posted.brief()["author"] == self._local.overlay.my_id
        return is_leader or posted.run == self._board.own_run

    async def is_occupied(self) -> bool:
        """Whether a script is attached here to a run that has not ended."""
        posted = self._board.posted
        if posted is None or self._experiments.is_finished(posted.run):
            return False
        return await self._has_script()

    def why_no_experiments(self) -> str:
        """Say why the job cannot have experiments; '' if it can."""
        posted = self._board.posted
        if posted is not None and not posted.job.trains_script:
            return BUILT_IN
        return HAS_TOTALS if posted is not None and posted.job.statistics.script else ""

    # The config, at a peer that follows.

    def choose_experiment(self, values: Config, fresh_after: int | None) -> tuple[Answer, Config]:
        """Choose the experiment for a script at a peer that follows. Returns the answer and the
        experiment's config.

        `values` are the hyperparameters that the owner has set. The first experiment whose config
        has them all wins. The current one is tried first; earlier ones only if there are `values`.
        `fresh_after` is as in `Request`.
        """
        posted = self._board.posted
        if posted is None:
            return Answer(Action.WAIT, NO_JOB), {}
        current = posted.job.experiment
        candidates = [(current.number, current.config)] if current.number else []
        if values:
            stored = self._experiments.newest_first()
            candidates += [(number, known.config) for number, known in stored]
        for number, config in candidates:
            is_wanted = all(key in config and config[key] == value for key, value in values.items())
            if not is_wanted or self._is_before_fresh(number, fresh_after):
                continue
            if reason := self._why_not_given(number, posted):
                return Answer(Action.WAIT, reason), {}
            return Answer(Action.ATTACH, experiment=number, is_idle=self._is_idle(number)), config
        wanted = f"an experiment with {config_in_words(values)}" if values else "an experiment"
        return Answer(Action.WAIT, self._not_begun(wanted)), {}

    def _not_begun(self, wanted: str) -> str:
        return self._waits.for_leader(f"{self._leader} has not begun {wanted} yet")

    def _why_not_given(self, number: int, posted: PostedJob) -> str:
        """Say why a script may not get an experiment's config yet; '' if it may."""
        # An earlier experiment is given only if this peer has finished a run of it.
        if number != posted.job.experiment.number:
            has_trained = self._experiments.has_finished_run(number)
            return "" if has_trained else GONE_ON.format(self._leader)
        if reason := self._board.unapproved:
            return f"{reason}; look at it and approve it with: gossipctl job approve"
        # This is '' unless this peer refuses the job.
        return str(posted.refused)

    def _is_past(self, number: int) -> bool:
        """Whether an experiment is not the current one, or its current run has ended here."""
        posted = self._board.posted
        if posted is None or posted.job.experiment.number != number:
            return True
        return self._experiments.is_finished(posted.run)

    def _is_idle(self, number: int) -> bool:
        """Whether an experiment is over or interrupted. The leader may then be about to begin the
        next experiment.
        """
        return self._is_past(number) or not self._expected.is_trained_elsewhere()

    def _is_before_fresh(self, number: int, fresh_after: int | None) -> bool:
        """Whether a following script with --fresh skips an experiment, because it began before the
        script, and is no longer being trained."""
        return fresh_after is not None and number <= fresh_after and self._is_past(number)

    @property
    def _leader(self) -> str:
        return self._local.progress.leader_name or "the job's leader"

    # The run.

    async def find(self, request: Request, *, is_founder: bool) -> Answer:
        """Say what a script does next."""
        answer = await self._find(request, leads=self.leads(is_founder=is_founder))
        self.replaced_run = answer.version if answer.action is Action.SUBMIT else ""
        return answer

    async def _find(self, request: Request, *, leads: bool) -> Answer:
        if request.is_plain and (request.offer or request.origin.parent):
            flag = "--offer" if request.offer else "--from"
            return Answer(Action.REFUSE, NEEDS_CONFIG.format(flag))
        if request.is_plain:
            return await self._find_plain(request, leads=leads)
        if reason := self.why_no_experiments():
            return Answer(Action.REFUSE, reason)
        if request.has_attached and (reason := self._why_halted()):
            return Answer(Action.REFUSE, INTERRUPTED.format(reason))
        answer = await self._lead(request) if leads else self._follow(request)
        if answer.action is Action.ATTACH and not answer.is_idle:
            self._expected.on_sent_to(answer.version)
        return answer

    def _why_halted(self) -> str:
        """Say what keeps a script that has begun its experiment from any further run, or ''."""
        if self._board.withdrawal:  # the owner has left the job; `unapproved` says so in words
            return self._board.unapproved
        stopped_by = "by this peer's owner" if self._is_stopped() else self._local.stopped_for_all
        return f"training was stopped {stopped_by}" if stopped_by else ""

    def _refusal_to_skip(self, request: Request) -> Answer | None:
        """Refuse a script that asks for its next run although the current run was interrupted.
        Returns None if there is no reason to refuse.
        """
        posted = self._board.posted
        if posted is None or request.experiment != posted.job.experiment.number:
            return None
        reason = self._why_interrupted()
        if not reason or self._experiments.is_finished(posted.run):
            return None
        finding = f"{posted.job.experiment} is not complete: {reason}"
        return Answer(Action.REFUSE, INTERRUPTED.format(finding))

    async def _find_plain(self, request: Request, *, leads: bool) -> Answer:
        posted = self._board.posted
        if posted is None or not posted.job.trains_script:
            # The script will find nothing to attach to, and reports why.
            return Answer(Action.ATTACH)
        current = posted.job.experiment
        is_experiment = bool(current.number)
        if is_experiment and request.has_attached:  # an experiment has replaced the script's run
            return Answer(Action.REFUSE, f"{self._leader} has begun {current} in its place")
        is_finished = self._experiments.is_finished(posted.run)
        wants_newer_run = request.fresh_after is not None and posted.version <= request.fresh_after
        may_be_edited = leads and not (is_experiment or wants_newer_run or request.has_attached)
        is_edited = may_be_edited and self._experiments.is_edited([posted.run], request.code)
        if is_edited and not is_finished:
            return Answer(Action.ATTACH, is_edited=True)
        if leads and (is_experiment or wants_newer_run or is_edited):
            job = self._template()
            if wants_newer_run or is_edited:
                job = replace(job, training=replace(job.training, start="fresh"))
            answer = await self._submit(job, continues_experiment=False)
            return replace(answer, notes=(EDITED,) if is_edited else ())
        # A peer that follows waits for the leader's new run. With --fresh, it still joins a run
        # that has not ended.
        if is_experiment:
            return Answer(Action.WAIT, IS_PLAIN.format(leader=self._leader, run=current))
        if wants_newer_run and is_finished:
            return Answer(Action.WAIT, self._not_begun("a new run"))
        return Answer(Action.ATTACH)

    async def _lead(self, request: Request) -> Answer:
        """Choose the experiment: the one that the script is in, or else one that this peer has led
        with the same config and code since the last --fresh, or else a new one."""
        if request.experiment:
            return await self._lead_experiment(request, request.experiment)
        posted = self._board.posted
        experiments = self._experiments
        after_version = request.fresh_after or 0
        if posted is not None and _asks_for_fresh_start(posted.job):
            after_version = posted.version
        earlier = experiments.led_before(
            request.config, self._template(), request.origin, after=after_version
        )
        for number in earlier:
            if not experiments.is_edited(experiments.all_versions(number), request.code):
                return await self._lead_experiment(request, number)
        if earlier and experiments.is_interrupted(earlier[0]):
            answer = await self._lead_experiment(request, earlier[0])
            return replace(answer, is_edited=answer.action is not Action.REFUSE)
        answer = await self._lead_experiment(request, 1 if posted is None else posted.version + 1)
        if answer.action is not Action.SUBMIT:
            return answer
        notes = [EDITED] if earlier else []
        return replace(answer, notes=(*notes, *self._differences_to_parent(request)))

    def _differences_to_parent(self, request: Request) -> list[str]:
        """Name the hyperparameters in which a new run differs from its parent. They may change what
        the model's weights mean, as LoRA's alpha does."""
        before = self._experiments.config_of(request.origin.parent)
        keys = [key for key in before if before[key] != request.config.get(key, before[key])]
        if not keys:
            return []
        old = config_in_words({key: before[key] for key in keys})
        return [
            OTHER_VALUES.format(old, config_in_words({key: request.config[key] for key in keys}))
        ]

    async def _lead_experiment(self, request: Request, number: int) -> Answer:
        posted = self._board.posted
        template = self._template()
        origin = request.origin
        wanted = Experiment(
            number,
            request.config,
            request.name,
            parent=origin.parent,
            parent_best=origin.parent_best,
            parent_sha256=origin.parent_sha256,
            script=request.offer or self._experiments.offer_of(number),
        )
        known = self._known_run(wanted)
        # An unfinished run needs a new version to offer another text.
        has_same_offer = posted is not None and posted.job.experiment.script == wanted.script
        if known is not None and (known.is_finished or has_same_offer):
            return known
        if (refusal := self._refusal_to_skip(request)) is not None:
            return refusal
        # With start = "continue", an interrupted run keeps its model. A new run still starts from
        # new weights or from its parent's, because a run of an experiment continues no other run
        # (`daemon.job.training.checkpoint_folders`).
        training = replace(template.training, start="continue")
        if origin.evaluates:
            training = replace(training, rounds=0)
        job = replace(template, training=training, experiment=wanted)
        is_current_experiment = posted is not None and posted.job.experiment.number == number
        return await self._submit(
            job, continues_experiment=is_current_experiment and request.has_attached
        )

    def _follow(self, request: Request) -> Answer:
        posted = self._board.posted
        if posted is None:
            return Answer(Action.WAIT, NO_JOB)
        current = posted.job.experiment
        number = request.experiment or self._followed_experiment(request, posted)
        answer = self._known_run(Experiment(number, request.config, request.name))
        if answer is not None:
            return replace(answer, is_idle=self._is_idle(number))
        if (refusal := self._refusal_to_skip(request)) is not None:
            return refusal
        # The leader is training another experiment.
        if current.number not in (0, number) and not self._is_past(current.number):
            return Answer(Action.REFUSE, REPLACED.format(leader=self._leader, run=current))
        wanted = run_in_words(request.name, request.config)
        reason = self._not_begun(wanted)
        if not number or current.number != number:
            return Answer(Action.WAIT, reason)
        # The experiment is the right one, but the leader trains another of its runs.
        if not self._is_past(number):
            finding = f"{self._leader} trains {current}, and this script asks for {wanted}"
            reason = self._waits.for_leader(finding)
        # The others may have ended the wanted run while this peer was away, so the script can try
        # to fetch its model.
        return Answer(Action.WAIT, reason, experiment=number, version=posted.run)

    def _followed_experiment(self, request: Request, posted: PostedJob) -> int:
        """Return the number of the experiment that has a script's config; 0 if there is none."""
        numbers = [
            number
            for number, known in self._experiments.newest_first()
            if are_equal(known.config, request.config)
            and not self._is_before_fresh(number, request.fresh_after)
        ]
        current = posted.job.experiment.number
        return current if current in numbers else next(iter(numbers), 0)

    def _known_run(self, wanted: Experiment) -> Answer | None:
        """Answer ATTACH if the `wanted` run has ended here or is the current one; else None."""
        posted = self._board.posted
        if version := self._experiments.finished_version(wanted):
            return Answer(
                Action.ATTACH, experiment=wanted.number, version=version, is_finished=True
            )
        if posted is not None and posted.run in self._experiments.versions(wanted):
            return Answer(Action.ATTACH, experiment=wanted.number, version=posted.run)
        return None

    async def _submit(self, job: Job, *, continues_experiment: bool) -> Answer:
        """Let the script submit `job`, unless the current run has to go on.

        `continues_experiment` is true if the script has trained a run of the current experiment,
        and `job` is its next run.
        """
        local = self._local
        posted = self._board.posted
        answer = Answer(Action.SUBMIT, experiment=job.experiment.number, job=job)
        if posted is None:
            return answer
        if continues_experiment and local.pause:
            return Answer(Action.WAIT, self._waits.interruption())
        if self._experiments.is_finished(posted.run):
            if ending := self._still_ending(posted):
                return Answer(Action.WAIT, f"the run before is ending at {local.names_of(ending)}")
        elif await self._has_script():
            return Answer(Action.REFUSE, OTHER_SCRIPT)
        elif continues_experiment and local.progress.state.has_joined:
            # The script has left its run early, but this peer still takes part with its last model.
            reason = f"the others still train {posted.job.experiment}"
            is_held_up = local.progress.state is State.WAITING
            return Answer(Action.WAIT, f"{reason}: {self._waits.now()}" if is_held_up else reason)
        return replace(answer, version=posted.run)

    def _still_ending(self, posted: PostedJob) -> set[str]:
        """Return the members that are still ending a run that has ended here.

        A Byzantine member may never end, so the set is empty after a time limit.
        """
        local = self._local
        now = trio.current_time()
        if self._ending_run != posted.run:
            self._ending_run = posted.run
            self._ending_since = now
        if now > self._ending_since + MAX_ENDING_S + saving_s(local.progress):
            return set()
        neighbours = {
            peer
            for peer, state in local.view.states().items()
            if state.run == posted.run and state.life.takes_part and peer in local.overlay.links
        }
        return neighbours | self._final_models.training() | self._final_models.merging()


def _asks_for_fresh_start(job: Job) -> bool:
    """Whether an owner has submitted `job` with --fresh, and no experiment has begun since."""
    return job.training.start == "fresh" and not job.experiment.number
