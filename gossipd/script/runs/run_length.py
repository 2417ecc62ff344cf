"""Fits the template of a new run to the script, and explains the resulting job to the owner.

The run length is `training.rounds` and `training.local_steps`. A template (`written`) has only
those of the two keys that its owner has set. For example, a template leaves both open, so the job
has the default of 100 rounds of 10 steps. The leader's script wants 2,505 steps. The fitted job
then has 250 rounds of 10 steps, and the last 5 steps are dropped.

If the template names no algorithm, the daemon chooses one. So a fit is submitted with two facts:
`uncorrected`, which says why the script's gradients cannot be corrected, or is ''; and
`has_samples`, which says whether the script knows its number of records.

Rules kept here:
- only the leader changes the job, and only before the first round;
- a fit starts from the template, never from an earlier fit;
- the script decides the length unless `training.rounds` differs from the default. The default
  counts as left open even if it is written, because programs that write a job fill in all keys;
- if the script's steps do not decide the run length, the owner is told why.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from gossipd.client import ControlError, Target, call
from gossipd.printable import printable
from gossipd.quantities import counted
from gossipd.script.runs.old_daemon import check_version
from gossipd.script.terminal import say

USUAL_ROUNDS = 100  # of a job that does not say training.rounds
DEFAULT_LENGTH = {"rounds": USUAL_ROUNDS, "local_steps": 10}  # keys of [training]
IS_FLOWER = "a client of Flower shows no optimizer"  # a value for `uncorrected`
IGNORES_SAMPLES = "this job does not weigh peers by their `samples`"
HOW_TO_WEIGH = (
    '. For that, its leader writes algorithm = {{{}weighting = "samples"}} at the top of the'
    " job; your partners then learn this number"
)
LEAVE_ROUNDS_OUT = (
    f". To let the script decide, pass a job file with the default, {USUAL_ROUNDS}:"
    " gossipd run --job FILE"
)

JobTable = dict[str, Any]


@dataclass(frozen=True)
class _ScriptJob:
    """The network's current job."""

    settings: JobTable = field(default_factory=dict)  # empty unless it is a job for scripts
    is_own: bool = False  # whether this peer has submitted it
    # Whether this peer or a neighbour has trained a round, perhaps of an earlier version.
    has_rounds: bool = False
    run: str = ""  # the id of the current run
    leader_name: str = ""
    chosen_keys: tuple[str, ...] = ()  # the keys of [algorithm] that the job has left to gossipd
    fallback: str = ""  # why the job does not have the default algorithm, or ''
    # For each key of the length: the value that the owner wrote, or None if it was left open.
    written_length: Mapping[str, Any] = field(default_factory=dict)

    @property
    def may_change(self) -> bool:
        """Whether this peer may submit a fit of the job."""
        # A run that belongs to an experiment was fitted when `JobFitter.submit` submitted it.
        is_fitted = bool(self.settings.get("experiment", {}).get("number"))
        return self.is_own and not is_fitted

    def as_written(self, job: JobTable) -> JobTable:
        """Return a complete `job` with only those keys of the length that the owner has written."""
        training = dict(job["training"])
        for key, default in DEFAULT_LENGTH.items():
            value = training.pop(key)
            # A run without rounds only evaluates its parent's model, and stays so.
            if value and self.written_length:
                value = self.written_length[key]
            elif value == default:  # without a template, a default counts as left open
                value = None
            if value is not None:
                training[key] = value
        return {**job, "training": training}


class JobFitter:
    """Fits the job of each new run to one script, if its peer may decide that.

    A plain script fits the job that is already there (`fit_current`). Any other script begins its
    own runs (`submit`).
    """

    def __init__(
        self,
        target: Target,
        *,
        steps: int,
        has_samples: bool,
        passes_samples: bool,
        fit_job: Callable[[JobTable], JobTable] | None = None,
    ) -> None:
        """The arguments describe the script:

        - `steps`: the optimizer steps that the script wants to take, or 0 if that is unknown;
        - `passes_samples`: whether the script itself has passed its number of records. It is false
          if a Trainer's callback has counted them;
        - `fit_job`: a function that gets the template, and returns the fitted job. If it is given,
          it decides the length in place of `steps`.
        """
        self._fit_job = fit_job
        self._target = target
        self.steps = steps
        self._has_samples = has_samples
        self._passes_samples = passes_samples
        # The id of the last run that this script has fitted, so that it fits each only once.
        self._fitted_run = ""
        self._explained: set[str] = set()  # the lines that `explain` has printed

    def fit_current(self, uncorrected: str) -> None:
        """Submit a fit of the current run, if this peer may, and if it can change anything."""
        job = _script_job(self._target)
        if not job.may_change or job.run == self._fitted_run:
            return
        self._fitted_run = job.run
        written = job.as_written(job.settings)
        fitted = _with_length(job.settings, _length_of(self.fitted(written)))
        has_other_length = fitted != job.settings
        # With the same length, there is only one reason to submit: the daemon has chosen settings
        # itself, and may choose better when it knows the script. That is useless after a round.
        if not has_other_length and (job.has_rounds or not job.chosen_keys):
            return
        params = {
            "job": fitted,
            "uncorrected": uncorrected,
            "has_samples": self._has_samples,
            "copy_of": job.run,  # so that this changed copy replaces no newer job
        }
        try:
            self._fitted_run = call(self._target, "job.submit", params)["run"]
        except ControlError as error:
            kept = "length" if has_other_length else "algorithm"
            say(f"the run keeps the {kept} of its job: {error}")
            return
        # The daemon ignores a fit after the first round, and answers with the unchanged run.
        is_too_late = self._fitted_run == job.run
        if has_other_length and not is_too_late:
            self._announce_length(written, fitted)

    def submit(self, job: JobTable, *, replaces: str, uncorrected: str) -> None:
        """Begin a new run of `job`, fitted to the script, in place of the run `replaces`. Raises
        ControlError or Refused."""
        written = _script_job(self._target).as_written(job)
        fitted = self.fitted(written)
        params = {
            "job": fitted,
            "uncorrected": uncorrected,
            "has_samples": self._has_samples,
            "copy_of": replaces,
        }
        self._fitted_run = call(self._target, "job.submit", params)["run"]
        # An unchanged id means that the daemon has not begun a new run.
        if self._fitted_run != replaces:
            self._announce_length(written, fitted)

    def fitted(self, written: JobTable) -> JobTable:
        """Fit a template to this script. The result has all keys of the length."""
        if self._fit_job is not None:
            return self._fit_job(written)
        length = _length_of(written)
        if self.steps and not _owner_has_set(written, "rounds"):
            local_steps = min(length["local_steps"], self.steps)
            length = {"rounds": self.steps // local_steps, "local_steps": local_steps}
        return _with_length(written, length)

    def _announce_length(self, written: JobTable, fitted: JobTable) -> None:
        """Say what length the script's steps have given a run, and what that leaves out."""
        if not self.steps or _owner_has_set(written, "rounds"):
            return
        training = fitted["training"]
        local_steps = training["local_steps"]
        text = f"this run has {_length_in_words(training)}"
        if training.get("round_s"):  # rounds by the clock
            text += (
                f", one for each {local_steps} steps that the script plans. For another length,"
                " set training.rounds in the job"
            )
        else:
            text += ", as the script plans"
            if rest := self.steps % local_steps:
                text += f"; the last {rest} of its {self.steps} steps fill no round"
        # Name each value of the job file that the fit has overridden.
        if (written_steps := written["training"].get("local_steps", local_steps)) != local_steps:
            text += (
                f"; the job's training.local_steps = {written_steps} is more than that, and ignored"
            )
        if written["training"].get("rounds", training["rounds"]) != training["rounds"]:
            text += f"; the job's training.rounds = {USUAL_ROUNDS} is the default, and ignored"
        say(text)

    def name_ignored_steps(self, *, rounds: int, run_steps: int) -> None:
        """Tell the owner why the run, with its `rounds` rounds and `run_steps` steps, is not as
        long as the script wants.
        """
        # Say nothing if the run is shorter by less than one round.
        if not (self.steps and rounds) or 0 <= self.steps - run_steps < run_steps // rounds:
            return
        job = _script_job(self._target)
        if not job.settings:
            return
        text = (
            f"this script's steps={self.steps} is ignored: the run has"
            f" {_length_in_words(job.settings['training'])}"
        )
        if _owner_has_set(job.as_written(job.settings), "rounds"):
            text += f", because the job has training.rounds = {rounds}"
            if job.is_own:
                text += LEAVE_ROUNDS_OUT
        elif job.is_own:
            text += ", with which it has begun. To begin anew: gossipd run --fresh"
        else:
            text += f", which {printable(job.leader_name) or 'the leader'} decides"
        say(text)

    def explain(self) -> None:
        """Tell the owner once if the job lacks the default algorithm or ignores `samples`."""
        job = _script_job(self._target)
        lines = [job.fallback]
        if self._passes_samples and job.settings:
            lines.append(_ignored_samples_warning(job))
        for line in lines:
            if line and line not in self._explained:
                self._explained.add(line)
                say(line)


def _owner_has_set(written: JobTable, key: str) -> bool:
    """Whether this key of the length is written, with another value than the default."""
    return _length_of(written)[key] != DEFAULT_LENGTH[key]


def _length_of(job: JobTable) -> dict[str, int]:
    return {key: job["training"].get(key, default) for key, default in DEFAULT_LENGTH.items()}


def _with_length(job: JobTable, length: dict[str, int]) -> JobTable:
    return {**job, "training": job["training"] | length}


def _length_in_words(training: dict[str, Any]) -> str:
    round_s = training.get("round_s")
    round_length = f"{round_s:g} s" if round_s else counted(training["local_steps"], "step")
    return f"{counted(training['rounds'], 'round')} of {round_length}"


def _ignored_samples_warning(job: _ScriptJob) -> str:
    """Say that the job ignores `samples`, and how to change that; '' if it does not."""
    algorithm = job.settings["algorithm"]
    if algorithm["weighting"] == "samples":
        return ""
    if job.settings["privacy"]["mechanism"] != "none":
        return f"{IGNORES_SAMPLES}: a private job allows no such weighting"
    # If the owner has chosen the algorithm, the suggested line must keep its name.
    name = "" if job.chosen_keys else f'name = "{algorithm["name"]}", '
    return IGNORES_SAMPLES + HOW_TO_WEIGH.format(name)


def fit_to_flower(target: Target, rounds: int, *, weighted: bool) -> None:
    """Fit the job to a Flower client, as far as this peer may change it.

    Each round gets one step, which is one call of the client's `fit`. `rounds` is the number of
    rounds that the client asks for; 0 keeps the job's number. If `weighted` is true, peers are
    weighted by their numbers of records, as in FedAvg.
    """
    current = _script_job(target)
    if not current.may_change:
        return
    job = current.settings
    script_params = {"copy_of": current.run, "uncorrected": IS_FLOWER}
    fitted = _with_one_step_a_round(current.as_written(job), rounds)
    training = fitted["training"]
    # If the daemon refuses the weighting, the length is submitted alone below.
    if weighted and job["algorithm"]["weighting"] == "equal":
        algorithm = job["algorithm"] | {"weighting": "samples"}
        params = {"job": {**fitted, "algorithm": algorithm}, **script_params}
        try:
            run = call(target, "job.submit", params)["run"]
        except ControlError as error:  # such as a private job
            say(f"the job keeps its weighting: {error}")
        else:
            if run != current.run:  # with an unchanged id, the run had begun already
                say(
                    f"this run has {training['rounds']} rounds. Peers tell each other their numbers"
                    " of examples, which are their weights; weighted=False prevents that"
                )
            return
    if fitted != job:
        try:
            call(target, "job.submit", {"job": fitted, **script_params})
        except ControlError as error:
            say(f"the run keeps the length of its job: {error}")


def _with_one_step_a_round(written: JobTable, rounds: int) -> JobTable:
    """Return the job with `rounds` rounds (unless that is 0) of one step each. Values that the
    owner has set are kept. So are the steps of a job with an overlap (`delay`).
    """
    training = written["training"]
    length = _length_of(written)
    if rounds and not _owner_has_set(written, "rounds"):
        length["rounds"] = rounds
    if not _owner_has_set(written, "local_steps") and not training["delay"]:
        length["local_steps"] = 1
    return _with_length(written, length)


def for_flower(job: JobTable, *, rounds: int, weighted: bool) -> JobTable:
    """Fit a template to a Flower client, without submitting it. The arguments are as in
    `fit_to_flower`."""
    fitted = _with_one_step_a_round(job, rounds)
    algorithm = job.get("algorithm", {})
    is_equal = algorithm.get("weighting", "equal") == "equal"
    # Differential privacy and robust rules allow no weighting by records.
    may_weigh = job["privacy"]["mechanism"] == "none" and not job["robust"]["liars"]
    if weighted and is_equal and may_weigh:
        fitted["algorithm"] = algorithm | {"weighting": "samples"}
    # With an empty table [plan], gossipd would choose a plan. Switch that off, because its
    # compression needs many short rounds, and a Flower client's rounds are long.
    if job.get("plan") == {}:
        fitted["plan"] = {"auto": False}
    return fitted


def check_weighting(target: Target) -> None:
    """Tell the owner of a Flower client if the job does not weight the peers as FedAvg does."""
    job = _script_job(target).settings
    if job and job["algorithm"]["weighting"] != "samples":
        say(
            "this job does not weigh peers by their numbers of examples, as FedAvg does; for that,"
            ' it needs algorithm.weighting = "samples"'
        )


def goes_by_clock(target: Target) -> bool:
    """Check whether the daemon has a job for scripts with `training.round_s`."""
    job = _script_job(target).settings
    return bool(job and job["training"].get("round_s"))


def _script_job(target: Target) -> _ScriptJob:
    """Ask the daemon for its current job. The result is empty if the daemon does not answer, or has
    no job for scripts. Raises Refused if the daemon is too old.
    """
    try:
        node = call(target, "node.info")
        check_version(node["version"])
        job_reply = call(target, "job.show")
        status = call(target, "train.status")
    except ControlError:  # `attach` tells what is wrong with the daemon
        return _ScriptJob()
    if job_reply["job"] is None or job_reply["job"]["model"]["name"] != "script":
        return _ScriptJob()
    run = job_reply["run"]
    neighbours = status["neighbour_states"].values()
    # Leave out neighbours that are still in an earlier run.
    rounds = [peer["round"] for peer in neighbours if peer["run"] == run]
    return _ScriptJob(
        job_reply["job"],
        is_own=job_reply["author"] in (None, node["peer"]),
        has_rounds=any((status["round"], *rounds)),
        run=run,
        leader_name=job_reply["author_name"] or "",
        chosen_keys=tuple(job_reply["chosen_keys"]),
        fallback=job_reply["fallback"],
        written_length=job_reply["written_length"] or {},
    )
