"""The case `--clock` of `benchmarks.rounds`: rounds by the clock beside equal steps.

Four sites have unequal classes of digits, and one takes four times as long for a step. There are
two jobs with equal steps: all sites take as many as a fast one manages in `round_s`, or as the slow
one does. The second exchanges as often as the job by the clock. Each trains for about 20 s. A run's
time is that from the beginning of its first round to the end of the first one that reaches a
target, and a ratio compares it with the time of equal steps. There are two targets:

- `level`: the mean accuracy in the last quarter of the equal rounds. The bound is for this one;
- `peak`: their best accuracy. That is a lucky round, which no other run shares, so these ratios
  are too high.

`daemons` are real, and their model sleeps in each step, so two cores suffice. `lab` has the
laboratory's simulated time, in which only steps take any. It also has a control, whose true ratio
is 0.5: short equal rounds with twice the steps, on machines that are all twice as fast.
"""

from __future__ import annotations

import math
import os
import statistics
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from cli.local.daemons import LocalPeer, local_peer, wait_until

STEP_S = (0.1, 0.025, 0.025, 0.025)
ROUNDS, SHORT = 40, 5
EQUAL = {21: 0.25, SHORT: 1.0}  # by the steps of a job with equal steps: its share of the rounds
ROUND_S = 0.53  # five steps of the slow site, which compute besides sleeping
# Single ratios lie between 0.4 and 0.9, so the cheap form has more seeds.
SEEDS = {"daemons": 5, "lab": 15}
FORMS = tuple(SEEDS)
MAX_RATIO = 0.6
SLOWED = Path(__file__).parents[1] / "examples" / "asynchronous"  # has slowed.py
LIMIT_S = 600.0

Curve = list[tuple[float, float]]  # after each round: the seconds so far, and the mean accuracy
Run = Callable[[dict[str, Any], float], Curve]  # of a job, which may end at this accuracy


def compare(form: str, seeds: int = 0, rounds: int = ROUNDS) -> dict[str, Any]:
    """Each seed's ratios in `runs`, and their medians by the number of equal steps: `ratios` for
    the level, `peak_ratios`, and the `control`'s. A ratio is infinite if the target was not
    reached. `form`: one of FORMS. Raises PeerFailed, TimeoutError."""
    runs, controls = [], []
    with ExitStack() as stack:
        run: Run = in_lab if form == "lab" else stack.enter_context(daemons())
        for seed in range(1, (seeds or SEEDS[form]) + 1):
            equal = {
                steps: run(
                    job_of(seed, rounds=math.ceil(share * rounds), local_steps=steps), math.inf
                )
                for steps, share in EQUAL.items()
            }
            enough = max(accuracy for curve in equal.values() for _, accuracy in curve)
            by_clock = run(job_of(seed, rounds=rounds, round_s=ROUND_S), enough)
            runs += [{"seed": seed, "steps": n, **ratios(by_clock, equal[n])} for n in EQUAL]
            if form == "lab":
                twice = job_of(seed, rounds=rounds, local_steps=2 * SHORT)
                control = in_lab(twice, enough, [step_s / 2 for step_s in STEP_S])
                controls.append(ratios(control, equal[SHORT]))
    medians = {steps: _medians([run for run in runs if run["steps"] == steps]) for steps in EQUAL}
    return {
        "form": form,
        "runs": runs,
        "ratios": {steps: found["level"] for steps, found in medians.items()},
        "peak_ratios": {steps: found["peak"] for steps, found in medians.items()},
        "control": _medians(controls) if controls else None,
    }


def ratios(curve: Curve, equal: Curve) -> dict[str, float]:
    """The time of `curve` to both targets as a share of that of `equal`, and the level."""
    accuracies = [accuracy for _, accuracy in equal]
    level = statistics.mean(accuracies[-math.ceil(len(equal) / 4) :])
    targets = {"level": level, "peak": max(accuracies)}
    found = {name: seconds_to(one, curve) / seconds_to(one, equal) for name, one in targets.items()}
    return {name: round(value, 3) for name, value in {"accuracy": level, **found}.items()}


def _medians(runs: Sequence[dict[str, float]]) -> dict[str, float]:
    return {name: statistics.median(run[name] for run in runs) for name in ("level", "peak")}


def seconds_to(target: float, curve: Curve) -> float:
    """When an accuracy is first reached."""
    return next((seconds for seconds, found in curve if found >= target - 1e-9), math.inf)


def job_of(seed: int, **training: float) -> dict[str, Any]:
    """The default algorithm and optimizer. `training` has the length of the job and its rounds."""
    return {
        "seed": seed,
        "model": {"name": "mlp", "options": {"hidden": [64]}},
        "partition": {"kind": "dirichlet", "alpha": 0.5, "parts": len(STEP_S)},
        "gossip": {"topology": "complete"},
        "training": {
            **training,
            "min_peers": len(STEP_S),
            "evaluate_every": 1,
            "merge": "never",
            "start": "fresh",
        },
    }


def in_lab(table: dict[str, Any], enough: float, step_s: Sequence[float] = STEP_S) -> Curve:
    """Simulate a job, at most until the accuracy is `enough`."""
    # Only this form needs PyTorch in the benchmark's own process.
    from learner.job.reading import job_from_table
    from learner.lab.conditions import Conditions
    from learner.lab.rounds import Lockstep
    from learner.lab.run import build, measure

    job = job_from_table(table, source="benchmark")
    peers = build(job, conditions=Conditions(work=tuple(step_s)))
    assert isinstance(peers, Lockstep)
    curve: Curve = []
    while len(curve) < job.training.rounds and seconds_to(enough, curve) == math.inf:
        peers.step()
        curve.append((peers.paces.seconds, statistics.mean(measure(peers).accuracy)))
    return curve


@contextmanager
def daemons() -> Iterator[Run]:
    """Four daemons for one job after the other. Raises PeerFailed, TimeoutError."""
    with tempfile.TemporaryDirectory(prefix="gossipd-") as folder, ExitStack() as stack:
        config = Path(folder) / "gossipd.toml"
        config.write_text('[learner]\nallow = ["slowed:make"]\n')
        path = os.pathsep.join(filter(None, [str(SLOWED), os.environ.get("PYTHONPATH")]))
        peers: list[LocalPeer] = []
        for number, step_s in enumerate(STEP_S):
            flags = ["--config", str(config), "--part", f"{number + 1}/{len(STEP_S)}"]
            flags += ["--join", peers[0].ticket] if peers else []
            slowed = ("env", f"STEP_S={step_s}", f"PYTHONPATH={path}")
            peer = local_peer(f"peer{number}", Path(folder) / str(number), flags, prefix=slowed)
            peers.append(stack.enter_context(peer))
        yield partial(_on_daemons, peers)


def _on_daemons(peers: Sequence[LocalPeer], table: dict[str, Any], enough: float) -> Curve:
    """As `in_lab`. The next job replaces one that has not finished."""

    def has_ended() -> bool:
        jobs = [peer.call("train.status")["job"] for peer in peers]
        if not all(job and job["run"] == run for job in jobs):
            return False
        curve[:] = _curve([peer.call("metrics.get", limit=rounds)["history"] for peer in peers])
        return len(curve) == rounds or seconds_to(enough, curve) < math.inf

    curve: Curve = []
    rounds = table["training"]["rounds"]
    run = peers[0].call("job.submit", job={**table, "model": {"name": "slowed:make"}})["run"]
    wait_until(has_ended, LIMIT_S, "all daemons have trained the job", poll_s=2.0)
    return curve


def _curve(histories: Sequence[list[dict[str, Any]]]) -> Curve:
    """Of the rounds that all peers have completed."""
    if not all(histories):
        return []
    began = max(rows[0]["at"] - rows[0]["round_s"] for rows in histories)
    return [
        (max(r["at"] for r in rows) - began, statistics.mean(r["accuracy_after"] for r in rows))
        for rows in zip(*histories, strict=False)
    ]
