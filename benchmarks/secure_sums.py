"""Measure secure aggregation: its accuracy beside unmasked averaging, and the bytes that it sends.

    python -m benchmarks.secure_sums [mlp] [cnn] [heart] [bytes] [daemons] [--data DIR] [--seeds N]

mlp, cnn: MNIST with eight owners of two to four digits, as in `benchmarks.one_model`. heart: four
hospitals' tables and the job that `gossipd init` drafts, scored on test.csv. Each seed trains three
times with the same batches: unmasked over `complete` in fp32, and with sums of 32 and of 16 bits.
The mean difference may be 0.2 points; ± is its standard error. DIR has the folders MNIST and heart.

bytes: the shares and slices that the laboratory passes on, for 3 to 16 members. daemons: all that
real daemons write to their links, from the submission to the end of a short job with 32 bits. Both
are those of the member that sends most, in fp32 models a round, and must stay below 2.

Without a name, all parts run. The exit code is 1 if a bound is missed.
"""

from __future__ import annotations

import argparse
import csv
import math
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import fmean, stdev
from typing import Any

from benchmarks import hospitals
from benchmarks.one_model import CNN, DECAY, MLP, MNIST
from benchmarks.real_tables.joint import trained
from benchmarks.rounds.network import LIMIT_S, job_of, open_daemons
from benchmarks.rounds.secure import SECURE
from cli.local.daemons import LocalPeer, PeerFailed, interrupt_on_sigterm, wait_until
from gossipd.client import ControlError
from gossipd_study.drafts.drafted_job import draft_job
from gossipd_study.results.prediction import answered
from learner.data import dataset
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import job_from_table, job_from_toml
from learner.job.secure_sums import MAX_MEMBERS, MIN_MEMBERS
from learner.job.settings import Job
from learner.job.wires import with_wire
from learner.lab import build
from learner.lab.run import torch_threads
from learner.lab.sums import MaskedSums
from learner.model import checkpoint
from learner.session.files import meaning_of

WIRES = {32: "fp32", 16: "bf16"}
SEEDS = {"mlp": 5, "cnn": 5, "heart": 10}
PARTS = (*SEEDS, "bytes", "daemons")
MAX_POINTS, MAX_MODELS = 0.2, 2.0
PARAMETERS = 10**6
DAEMONS, DAEMON_ROUNDS = (3, 8, 16), 10

Result = tuple[str, bool]  # a line of the output, and whether it is within its bound


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.secure_sums",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("parts", nargs="*", metavar="PART")
    parser.add_argument("--data", type=Path, metavar="DIR")
    parser.add_argument("--seeds", type=int, help=f"default: {SEEDS}")
    parser.add_argument("--members", type=int, nargs="+", default=DAEMONS, help="of `daemons`")
    parser.add_argument(
        "--rounds", type=int, default=0, help="of a job; default: depends on the part"
    )
    parser.add_argument("--parameters", type=int, default=PARAMETERS, help="of `bytes`, `daemons`")
    given = parser.parse_args(arguments)
    parts = given.parts or PARTS
    if unknown := set(parts) - set(PARTS):
        parser.error(f"{min(unknown)} is no part; known: {', '.join(PARTS)}")
    if given.seeds is not None and given.seeds < 2:
        parser.error("--seeds must be 2 or more, for a standard error")
    if not all(MIN_MEMBERS <= count <= MAX_MEMBERS for count in given.members):
        parser.error(f"--members go from {MIN_MEMBERS} to {MAX_MEMBERS}")
    for part in set(parts) & set(SEEDS):
        folder = "heart" if part == "heart" else "MNIST"
        if given.data is None or not (given.data / folder).is_dir():
            parser.error(f"{part} needs --data DIR, with the folder {folder} in DIR")
    interrupt_on_sigterm()
    holds = True
    try:
        with torch_threads(1):
            for part in parts:
                for line, is_within in results(part, given):
                    mark = "" if is_within else "  MISSED"
                    print(f"{part}: {line}{mark}", flush=True)
                    holds &= is_within
    except (LearnerError, PeerFailed, ControlError, TimeoutError) as error:
        print(f"secure_sums: {error}", file=sys.stderr)
        return 1
    return int(not holds)


def results(part: str, given: argparse.Namespace) -> Iterator[Result]:
    """Measure one part."""
    if part == "bytes":
        for members in range(MIN_MEMBERS, MAX_MEMBERS + 1):
            sent = [in_the_laboratory(members, wire, given.parameters) for wire in WIRES.values()]
            line = f"{members:2} members send {sent[0]:.3f} with 32 bits, {sent[1]:.3f} with 16"
            yield line, max(sent) < MAX_MODELS
    elif part == "daemons":
        for members in given.members:
            models = over_the_links(members, given.rounds or DAEMON_ROUNDS, given.parameters)
            yield f"{members:2} members send {models:.3f}", models < MAX_MODELS
    else:
        setting = on_heart if part == "heart" else partial(on_mnist, {"mlp": MLP, "cnn": CNN}[part])
        job, accuracy = setting(given.data)
        job = replace(
            job, training=replace(job.training, rounds=given.rounds or job.training.rounds)
        )
        yield from beside_unmasked(job, accuracy, given.seeds or SEEDS[part])


# Accuracy.


def beside_unmasked(job: Job, accuracy: Callable[[Job], float], seeds: int) -> Iterator[Result]:
    """Train `job` without masks, and with both sizes of words. `accuracy` gives a fraction."""
    jobs = [replace(job, seed=seed) for seed in range(1, seeds + 1)]
    unmasked = [100 * accuracy(one) for one in jobs]
    yield f"unmasked {fmean(unmasked):.2f} %, {seeds} seeds", True
    privacy = replace(job.privacy, secure_aggregation=True)
    for bits, wire in WIRES.items():
        masked = [100 * accuracy(with_wire(replace(one, privacy=privacy), wire)) for one in jobs]
        gains = [one - other for one, other in zip(masked, unmasked, strict=True)]
        gain, error, most = fmean(gains), stdev(gains) / math.sqrt(seeds), max(map(abs, gains))
        line = f"{bits} bits {fmean(masked):.2f} %, difference {gain:+.2f} ± {error:.2f}"
        yield f"{line}, of a seed at most {most:.2f}", abs(gain) <= MAX_POINTS


def on_mnist(model: dict[str, Any], data: Path) -> tuple[Job, Callable[[Job], float]]:
    """The unmasked job, and the test accuracy of the model that a job ends with."""

    def accuracy(job: Job) -> float:
        peers = build(job, data_dir=str(data))
        for _ in range(job.training.rounds):
            peers.step()
        return fmean(seen.accuracy or 0.0 for seen in peers.evaluate())

    training = {"rounds": 21, "local_steps": 14}
    table = {"model": model, "training": training, "gossip": {"topology": "complete"}}
    return job_from_table(MNIST | DECAY | table, source="benchmark"), accuracy


def on_heart(data: Path) -> tuple[Job, Callable[[Job], float]]:
    """The same for the hospitals. The one with the largest table drafts the job."""
    test = data / "heart" / hospitals.TEST
    own: dict[str, Any] = {"missing": hospitals.MISSING["heart"]}
    tables = sorted(set(test.parent.glob("*.csv")) - {test}, key=lambda path: -path.stat().st_size)
    with tables[0].open(newline="", encoding="utf-8-sig") as file:
        target = next(csv.reader(file))[-1]

    def accuracy(job: Job) -> float:
        sites = [
            dataset.load(job.data, f"csv:{one}", "", job.seed, OwnTable(**own)) for one in tables
        ]
        with tempfile.TemporaryDirectory() as folder:
            joint = Path(folder, "joint.safetensors")
            checkpoint.export(joint, trained(job, sites), meaning_of(job, sites[0]))
            return float(answered(str(joint), str(test), own)["metrics"]["accuracy"]["model"])

    draft = draft_job(f"csv:{tables[0]}", [target], "", OwnTable(**own), len(tables))
    return job_from_toml(draft, source="job.toml"), accuracy


# Bytes.


def _job_of(members: int, rounds: int, wire: str, parameters: int) -> dict[str, Any]:
    training = {"rounds": rounds, "min_peers": members}
    settings = {"partition": {"parts": members}, "training": training, "gossip": {"wire": wire}}
    return job_of(parameters, SECURE | settings)


def in_the_laboratory(members: int, wire: str, parameters: int) -> float:
    """The models that a member sends in one round."""
    peers = build(job_from_table(_job_of(members, 1, wire, parameters), source="benchmark"))
    assert isinstance(peers, MaskedSums)
    peers.step()
    return max(peers.bytes_sent) / peers.x[0].nbytes


def over_the_links(members: int, rounds: int, parameters: int) -> float:
    """The same for real daemons, with frames, notes, heartbeats and the job itself. Raises
    PeerFailed, ControlError, TimeoutError."""
    job = _job_of(members, rounds, "fp32", parameters)
    model_bytes = build(job_from_table(job, source="benchmark")).x[0].nbytes
    with open_daemons(members) as peers:
        wait_until(
            lambda: all(peer.call("node.status")["members"] == members for peer in peers),
            LIMIT_S,
            "all daemons know each other",
        )
        before = _written(peers)
        peers[0].call("job.submit", job=job)
        wait_until(lambda: hospitals.have_finished(peers), LIMIT_S, "the job ends", poll_s=2.0)
        sent = [end - start for start, end in zip(before, _written(peers), strict=True)]
    return max(sent) / rounds / model_bytes


def _written(peers: Sequence[LocalPeer]) -> list[int]:
    counters = (peer.call("node.status")["traffic"] for peer in peers)
    return [one["data_sent"] + one["control_sent"] for one in counters]


if __name__ == "__main__":
    sys.exit(main())
