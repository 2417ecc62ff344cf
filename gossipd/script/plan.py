"""Fit a new run's job to the script of the peer that has submitted it, and explain that job.

The script says how long it trains. If the job names no algorithm, the daemon also needs to know
whether the script can correct its gradients, and whether it has `samples`. A client of Flower gets
FedAvg's weights.

Rules kept here:
- only the peer that has submitted the job changes it, and only before the first round;
- a job with other `training.rounds` than the default keeps them. A job does not keep whether
  its file named the default.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from gossipd.client import ControlError, Target, call
from gossipd.script.terminal import say

USUAL_ROUNDS = 100  # of a job that does not say training.rounds
DEFAULT_STEPS = 10  # of a job that does not say training.local_steps
IS_FLOWER = "a client of Flower shows no optimizer"
IGNORES_SAMPLES = "this job does not weigh peers by their `samples`"
HOW_TO_WEIGH = (
    '. For that, its submitter writes algorithm = {{{}weighting = "samples"}} at the top of the'
    " job; your partners then learn this number"
)

JobTable = dict[str, Any]


@dataclass(frozen=True)
class _ScriptJob:
    """The network's job. `settings` is empty unless it is a job for scripts. `may_change`: this
    peer may still change it. The other fields are those of job.show, and empty for a daemon of
    0.4.0."""

    settings: dict[str, Any] = field(default_factory=dict)
    may_change: bool = False
    run: str = ""
    chosen_keys: tuple[str, ...] = ()
    fallback: str = ""
    # The parameters of job.submit that keep a copy from replacing a job that is newer.
    guard: dict[str, str] = field(default_factory=dict)


class Planner:
    """Fits the job of each new run to one script, if its peer may decide that."""

    def __init__(
        self,
        target: Target,
        *,
        steps: int,
        has_samples: bool,
        passes_samples: bool,
        fit_job: Callable[[JobTable], JobTable] | None = None,
    ) -> None:
        """`steps` are the optimizer steps that the script plans, or 0. It `has_samples` also if a
        Trainer's callback has counted them, but then `passes_samples` is false. `fit_job` makes
        further changes to the job of a new run."""
        self._fit_job = fit_job
        self._has_found_job = False
        self._target = target
        self._steps = steps
        self._has_samples = has_samples
        self._passes_samples = passes_samples
        self._planned_run = ""
        self._explained: set[str] = set()

    def plan(self, uncorrected: str) -> None:
        """Submit what the script decides, once for each run. Its steps count only for the job that
        it finds at first. `uncorrected` says why its gradients cannot be corrected, or is ''."""
        steps = 0 if self._has_found_job else self._steps
        self._has_found_job = True
        job = _script_job(self._target)
        if not job.may_change or job.run == self._planned_run:
            return
        self._planned_run = job.run
        training = job.settings["training"]
        length = _planned_length(training, steps)
        if not (length or job.chosen_keys):
            return
        params: dict[str, Any] = {"job": {**job.settings, "training": training | length}}
        if job.chosen_keys:
            params |= {"uncorrected": uncorrected, "has_samples": self._has_samples}
        params |= job.guard
        try:
            self._planned_run = call(self._target, "job.submit", params)["run"]
        except ControlError as error:
            say(f"the run keeps the {'length' if length else 'algorithm'} of its job: {error}")
            return
        if length:
            _announce_length(training | length)

    def submit(self, job: JobTable, *, replaces: str, uncorrected: str) -> None:
        """Begin a new run of `job` with the script's plan, in place of the run `replaces`. Raises
        ControlError."""
        length = _planned_length(job["training"], self._steps)
        planned = {**job, "training": job["training"] | length}
        params = {
            "job": planned if self._fit_job is None else self._fit_job(planned),
            "uncorrected": uncorrected,
            "has_samples": self._has_samples,
            "copy_of": replaces,
        }
        self._planned_run = call(self._target, "job.submit", params)["run"]
        if length:
            _announce_length(planned["training"])

    def explain(self) -> None:
        """Say once why the job has not the default algorithm, and if it ignores `samples`."""
        job = _script_job(self._target)
        lines = [job.fallback]
        if self._passes_samples and job.settings:
            lines.append(_ignored_samples_warning(job))
        for line in lines:
            if line and line not in self._explained:
                self._explained.add(line)
                say(line)


def _planned_length(training: Mapping[str, Any], steps: int) -> dict[str, int]:
    """Return the keys of [training] that give a run so many steps; none if the job decides."""
    if not steps or training["rounds"] != USUAL_ROUNDS:
        return {}
    local_steps = min(training["local_steps"], steps)
    return {"local_steps": local_steps, "rounds": steps // local_steps}


def _announce_length(training: Mapping[str, Any]) -> None:
    rounds = training["rounds"]
    local_steps = training["local_steps"]
    if round_s := training.get("round_s"):
        say(
            f"this run has {rounds} rounds of {round_s:g} s, one for each {local_steps}"
            " steps that the script plans. For another length, set training.rounds in the job"
        )
    else:
        say(f"this run has {rounds} rounds of {local_steps} steps, as the script plans")


def _ignored_samples_warning(job: _ScriptJob) -> str:
    """Say that the job ignores `samples`, and how to change that; '' if it does not."""
    algorithm = job.settings["algorithm"]
    if algorithm["weighting"] == "samples":
        return ""
    if job.settings["privacy"]["mechanism"] != "none":
        return f"{IGNORES_SAMPLES}: a private job allows no such weighting"
    name = "" if job.chosen_keys else f'name = "{algorithm["name"]}", '
    return IGNORES_SAMPLES + HOW_TO_WEIGH.format(name)


def plan_fits(target: Target, rounds: int, *, weighted: bool) -> None:
    """Fit the job to a Flower client, as far as this peer may change it.

    Each round gets one step, which is one call of `fit`. Unless `rounds` is 0, the job gets so
    many. With `weighted`, peers are weighted by their records, as in FedAvg."""
    current = _script_job(target)
    if not current.may_change:
        return
    job = current.settings
    script_params = dict(current.guard)
    if current.chosen_keys:
        script_params["uncorrected"] = IS_FLOWER
    planned = _with_whole_turns(job, rounds)
    training = planned["training"]
    if weighted and job["algorithm"]["weighting"] == "equal":
        algorithm = job["algorithm"] | {"weighting": "samples"}
        try:
            call(
                target, "job.submit", {"job": {**planned, "algorithm": algorithm}, **script_params}
            )
        except ControlError as error:  # such as a private job
            say(f"the job keeps its weighting: {error}")
        else:
            say(
                f"this run has {training['rounds']} rounds. Peers tell each other their numbers of"
                " examples, which are their weights; weighted=False prevents that"
            )
            return
    if planned != job:
        try:
            call(target, "job.submit", {"job": planned, **script_params})
        except ControlError as error:
            say(f"the run keeps the length of its job: {error}")


def _with_whole_turns(job: JobTable, rounds: int) -> JobTable:
    training = dict(job["training"])
    if rounds and training["rounds"] == USUAL_ROUNDS:
        training["rounds"] = rounds
    if training["local_steps"] == DEFAULT_STEPS and not training["delay"]:
        training["local_steps"] = 1
    return {**job, "training": training}


def for_flower(job: JobTable, *, rounds: int, weighted: bool) -> JobTable:
    """Return the job of a new run as `plan_fits` would leave it."""
    planned = _with_whole_turns(job, rounds)
    algorithm = job.get("algorithm", {})
    is_equal = algorithm.get("weighting", "equal") == "equal"
    may_weigh = job["privacy"]["mechanism"] == "none" and not job["robust"]["liars"]
    if weighted and is_equal and may_weigh:
        planned["algorithm"] = algorithm | {"weighting": "samples"}
    return planned


def check_weighting(target: Target) -> None:
    """Tell the owner of a client if the job's averages are not those of FedAvg."""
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
    try:
        job_reply = call(target, "job.show")
        status = call(target, "train.status")
        own_id = call(target, "node.info")["peer"]
    except ControlError:  # `attach` tells what is wrong with the daemon
        return _ScriptJob()
    if job_reply["job"] is None or job_reply["job"]["model"]["name"] != "script":
        return _ScriptJob()
    run = job_reply["run"]
    neighbours = status["neighbour_states"].values()
    # A neighbour may still be in the run before; older daemons do not say in which it is.
    rounds = [peer["round"] for peer in neighbours if peer.get("run", run) == run]
    is_own = job_reply["author"] in (None, own_id)
    is_planned = bool(job_reply["job"].get("experiment", {}).get("number"))  # by `Planner.submit`
    return _ScriptJob(
        job_reply["job"],
        may_change=is_own and not is_planned and not any((status["round"], *rounds)),
        run=run,
        chosen_keys=tuple(job_reply.get("chosen_keys", ())),
        fallback=job_reply.get("fallback", ""),
        guard={"copy_of": run} if "chosen_keys" in job_reply else {},
    )
