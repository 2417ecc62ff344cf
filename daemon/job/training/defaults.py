"""Chooses the algorithm for a script's job whose file names none, and tells all members so.

The choice is between scaffold and plain dpsgd; `learner.job.defaults` has the rule. A job that does
not say how to send its models gets a plan, also if it names its algorithm.

The chosen algorithm is written into the posted job, which then looks like any other job. The leader
sends all else about the choice separately, as a `Choice` in a notice on the topic DEFAULTS. It
says, for example, which settings the file *left open* for gossipd to choose.

Rules kept here:
- a copy of the current job leaves the same settings open as the current job, except the settings
  whose values it changes. Scripts and `job.repeat` submit such copies;
- the leader's script changes the choice only before the run has trained.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from daemon.job.posting.board import JobBoard
from daemon.job.posting.notices import Notices
from daemon.job.posting.posted_job import PostedJob
from daemon.job.state import topics
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.notice_values import Codec
from daemon.job.training.checkpoint_folders import SavedRun
from gossipd.printable import printable
from gossipd.script.runs.run_length import IS_FLOWER
from learner.job.algorithms import SCAFFOLD
from learner.job.defaults import (
    NAME,
    WEIGHTING,
    ScriptTraits,
    choose,
    open_keys,
)
from learner.job.lengths import LENGTH_KEYS, WrittenLength
from learner.job.plans import EARLIER_MAX_OWNERS, MAX_OWNERS, leaves_graph, may_plan_turns
from learner.job.settings import Job

MAX_REASON = 300  # characters


@dataclass(frozen=True, slots=True)
class Choice:
    """What gossipd has chosen for a run.

    - `keys`: the settings of [algorithm] that gossipd has chosen.
    - `reason`: why the run does not use scaffold; '' if there is no such reason.
    - `script`: what the leader's script has reported about itself.
    - `plans`: true if models are sent as with the setting `plan.auto`.
    - `length`: what the leader's file says about a run's length. None from release 0.5.0, which
      does not send it.
    - `mixes_with_all`: true if a small network mixes all with all (`learner.job.plans`).
    - `scales_steps`: false only in a choice that was made before 0.7.0.
    - `max_owners`: the most peers that keep one joint model.
    - `fixes_statistics`: whether `training.batch_norm` counts; false in a choice of an earlier
      release, whose run goes on as it began. A built-in job's choice has nothing else.
    """

    keys: tuple[str, ...] = ()
    reason: str = ""
    script: ScriptTraits = field(default_factory=ScriptTraits)
    plans: bool = False
    length: WrittenLength | None = None
    mixes_with_all: bool = False
    scales_steps: bool = False
    max_owners: int = MAX_OWNERS
    fixes_statistics: bool = False


def _encode(choice: Choice) -> str:
    table = asdict(choice)
    # A choice that was made before 0.7.0 lacks these two keys. Encode it as that release did.
    if not choice.scales_steps:
        del table["scales_steps"], table["mixes_with_all"]
    if choice.max_owners == EARLIER_MAX_OWNERS:  # the same for 0.8.0
        del table["max_owners"]
    if not choice.fixes_statistics:  # and for 0.9.0
        del table["fixes_statistics"]
    return json.dumps({key: value for key, value in table.items() if value is not None})


def _decode_length(table: Any) -> WrittenLength | None:
    if table is None:
        return None
    length = {key: table[key] for key in LENGTH_KEYS if key in table}
    if not all(type(value) is int and value > 0 for value in length.values()):
        raise ValueError("no possible length of a run")
    return length


def _decode(text: str) -> Choice:
    try:
        table = json.loads(text)
        script = table["script"]
        return Choice(
            keys=tuple(key for key in (NAME, WEIGHTING) if key in table["keys"]),
            reason=printable(str(table["reason"])[:MAX_REASON]),
            script=ScriptTraits(str(script["uncorrected"]), bool(script["has_samples"])),
            plans=bool(table.get("plans")),  # release 0.5.0 does not send this key
            length=_decode_length(table.get("length")),
            mixes_with_all=bool(table.get("mixes_with_all")),
            scales_steps=bool(table.get("scales_steps")),
            max_owners=MAX_OWNERS if "max_owners" in table else EARLIER_MAX_OWNERS,
            fixes_statistics=bool(table.get("fixes_statistics")),
        )
    except (KeyError, TypeError) as error:
        raise ValueError(f"no choice of defaults: {error}") from None


DEFAULTS = topics.DEFAULTS.with_codec(Codec(_encode, _decode))


def choice_of(notices: Notices, posted: PostedJob | None) -> Choice | None:
    """Return the choice for a run; None if the leader has announced none."""
    if posted is None or not posted.job.model.may_have_batch_norm:
        return None
    for notice in notices.of_all(DEFAULTS.name, posted.run):
        # Only the leader's notice counts. A network without certificates names no leader.
        if posted.brief()["author"] in (None, notice.peer):
            return DEFAULTS.value_of(notice.text)
    return None


def has_plan(notices: Notices, posted: PostedJob) -> bool:
    """Whether a run's job names a plan, or the leader has announced one."""
    if posted.job.plan.is_named:
        return True
    choice = choice_of(notices, posted)
    return choice is not None and choice.plans and may_plan_turns(posted.job)


class Defaults:
    """The choices for one job of the network."""

    def __init__(self, local: LocalPeer, notices: Notices, board: JobBoard) -> None:
        self._local = local
        self._notices = notices
        self._board = board

    def current(self) -> Choice | None:
        """Return the choice for the current run; None if the leader has announced none."""
        return choice_of(self._notices, self._board.posted)

    def has_weighting(self) -> bool:
        """Whether gossipd has chosen how the current run weights its peers."""
        choice = self.current()
        return choice is not None and WEIGHTING in choice.keys

    def choose(
        self, job: Job, runs: Sequence[SavedRun], script: ScriptTraits | None = None
    ) -> tuple[Job, Choice]:
        """Fill in the algorithm of a job that is being submitted. Returns the job and the choice.

        `runs` are the saved runs, the newest first. `script` is given if the leader's script
        submits the job.
        """
        # What the job's file leaves to gossipd: keys of [algorithm], the plan, and the topology.
        open_settings = open_keys(job)
        wants_plan = job.leaves_plan
        is_graph_open = leaves_graph(job)
        traits = script or ScriptTraits()
        posted = self._board.posted
        last_choice = self.current()
        # `algorithm_keys` lists what a job's file has in [algorithm]. It is None without a file.
        is_copy_of_posted_job = job.trains_script and job.algorithm_keys is None
        # A copy names every setting, so take from the last choice what was open.
        if is_copy_of_posted_job and posted and last_choice:
            current_algorithm = posted.job.algorithm
            open_settings = tuple(
                key
                for key in last_choice.keys
                if getattr(job.algorithm, key) == getattr(current_algorithm, key)
            )
            wants_plan = last_choice.plans
            is_graph_open = is_graph_open and last_choice.mixes_with_all
            traits = script or last_choice.script
            # A script's submission keeps the last choice if the script reports nothing new about
            # itself, or if the run has trained already.
            is_decided = traits == last_choice.script or self._has_trained(posted, runs)
            if script is not None and is_decided and open_settings == last_choice.keys:
                return job, last_choice
        choice = Choice(scales_steps=True, fixes_statistics=True)
        if NAME in open_settings:
            earlier = self._last_trained(runs)
            job, reason = choose(job, open_settings, script=traits, earlier=earlier)
            choice = replace(choice, keys=open_settings, reason=reason[:MAX_REASON], script=traits)
        # Scripts for the Flower framework get no plan. They are recognized by `uncorrected`, the
        # reason that a script gives if it cannot use scaffold.
        wants_plan = wants_plan and may_plan_turns(job) and traits.uncorrected != IS_FLOWER
        mixes_with_all = is_graph_open and (wants_plan or job.plan.auto)
        return job, replace(choice, plans=wants_plan, mixes_with_all=mixes_with_all)

    def announce(self, posted: PostedJob, choice: Choice) -> None:
        """Tell all members the choice for a job that this peer has submitted."""
        if posted.job.model.may_have_batch_norm and choice != self.current():
            self._notices.publish(DEFAULTS, choice, run=posted.run)

    def _has_begun(self, posted: PostedJob) -> bool:
        """Whether this peer or a neighbour has completed a round of the run."""
        states = (self._local.train_state(), *self._local.view.states().values())
        return any(state.run == posted.run and state.round for state in states)

    def _has_trained(self, posted: PostedJob, runs: Sequence[SavedRun]) -> bool:
        """Whether the run has completed a round. Before the learner is loaded, only a checkpoint
        shows that.
        """
        is_saved = any(saved.run == posted.run for saved in _with_rounds(runs))
        return is_saved or self._has_begun(posted)

    def _last_trained(self, runs: Sequence[SavedRun]) -> Job | None:
        """Return the job of the last script run that has trained, so that a job that continues it
        can keep its algorithm.
        """
        posted = self._board.posted
        is_script = posted is not None and posted.job.trains_script
        # A job without a choice comes from an earlier release, and is assumed to have trained.
        if posted and is_script and (self.current() is None or self._has_begun(posted)):
            return posted.job
        saved_jobs = (saved.job for saved in _with_rounds(runs))
        return next((job for job in saved_jobs if job is not None and job.trains_script), None)


def in_words(job: Job, choice: Choice | None) -> str:
    """Say why a job whose file names no algorithm does not use scaffold. Returns '' if it uses
    scaffold, or if the file names an algorithm.
    """
    if choice is None or not choice.reason:
        return ""
    return f"this job uses {job.algorithm.name}, not {SCAFFOLD}: {choice.reason}"


def _with_rounds(runs: Sequence[SavedRun]) -> list[SavedRun]:
    return [saved for saved in runs if saved.metadata is not None and saved.metadata.round]
