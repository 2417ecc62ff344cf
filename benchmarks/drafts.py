"""Compare ways to exchange a model above a megabyte, for the job that `gossipd init` drafts.

    python -m benchmarks.drafts --data DIR [--mnist DIR] [--seeds N] [--ways WAY …] [CASE …]

DIR has banking-questions, and MNIST where torchvision finds it. The cases:
- texts: the draft without a base, for the four owners' files and their test file;
- mnist: the same job with a small MLP, for eight owners of 6,000 images with two to four digits;
- mnist-13: the same for 13 owners of unequal sizes, Dirichlet 0.1.

A way is PARTNERS,WIRE,ROUNDS: `all`, `six` or `one` partner in a round, and so many rounds for the
draft's 1,000 steps. "sent" is what the mean peer sends in all, the merge included, in float32
models. "before" is the peers' mean accuracy before the merge; "accuracy" and "loss" are the merged
model's. All are means of the seeds. A run takes 10 to 30 s.

The way of small models, all,fp32,100, and the one that `init` drafts are always run. Exit code 0 if
the second is at most half a point behind the first, with at most 0.3 of its bytes.
"""

from __future__ import annotations

import argparse
import csv
import sys
from collections.abc import Callable, Sequence
from dataclasses import astuple, dataclass, replace
from functools import partial
from pathlib import Path
from statistics import fmean
from typing import Any

import torch
from torch import Tensor

from gossipd_study.drafts.drafted_job import draft_job
from learner.data import dataset, partition
from learner.data.dataset import Dataset
from learner.exchange.wire_format import WireFormat
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml
from learner.job.settings import Data, Job, Model, Partition
from learner.lab.conditions import Conditions
from learner.lab.rounds import Lockstep
from learner.lab.run import measure
from learner.lab.weights import Weights

TEXTS, TOPIC, OWNERS = "banking-questions", "category", 4
IMAGES = 6000
PARTNERS: dict[str, dict[str, Any]] = {
    "all": {"topology": "complete"},
    "six": {"topology": "expander", "degree": 6},
    "one": {"topology": "base-k", "degree": 1},
}
PLAIN = "all,fp32,100"
WAYS = ("all,int8,100", "one,int8,100", "one,int8,500")
MAX_BEHIND, MAX_SENT = 0.5, 0.3


@dataclass(frozen=True, slots=True, eq=False)
class Setting:
    """A job, all records, and each owner's training records."""

    job: Job
    records: Dataset
    parts: Sequence[Tensor]


@dataclass(frozen=True, slots=True)
class Result:
    """The figures of a run; accuracies in per cent."""

    sent: float
    before: float
    accuracy: float
    loss: float


def drafted(data: Path, owners: int, seed: int) -> Job:
    """What the first owner of the texts drafts, who is told the others' topics. The algorithm is
    that of most drafts, which sends only the model."""
    with (data / TEXTS / "test.csv").open(newline="", encoding="utf-8") as file:
        topics = sorted({row[TOPIC] for row in csv.DictReader(file)})
    source = f"csv:{data / TEXTS / 'owner0.csv'}"
    text = draft_job(source, [TOPIC], "", OwnTable(), owners, classes=topics)
    job = job_from_toml(text, source="job.toml")
    return replace(job, algorithm=replace(job.algorithm, name="qg-dsgdm"), seed=seed)


def texts(data: Path, _mnist: Path, seed: int) -> Setting:
    """Each owner holds out some rows, as a daemon does."""
    job = drafted(data, OWNERS, seed)
    names = [*(f"owner{number}" for number in range(OWNERS)), "test"]
    *sites, test = (dataset.load(job.data, f"csv:{data / TEXTS / n}.csv", "", seed) for n in names)
    records = replace(
        sites[0],
        x_train=torch.cat([torch.as_tensor(site.x_train) for site in sites]),
        y_train=torch.cat([site.y_train for site in sites]),
        x_test=torch.cat([torch.as_tensor(test.x_train), torch.as_tensor(test.x_test)]),
        y_test=torch.cat([test.y_train, test.y_test]),
        train_groups=None,
        test_groups=None,
    )
    sizes = [len(site.y_train) for site in sites]
    return Setting(job, records, torch.split(torch.arange(sum(sizes)), sizes))


def digits(split: Partition, data: Path, mnist: Path, seed: int) -> Setting:
    """The job for the texts, with other data and a smaller model."""
    job, source = drafted(data, split.parts, seed), Data(source="mnist")
    job = replace(job, model=Model("mlp", {"hidden": [64]}), data=source)
    whole = dataset.load(source, "", str(mnist), seed)
    x = torch.as_tensor(whole.x_train)[:IMAGES].clone()
    records = replace(whole, x_train=x, y_train=whole.y_train[:IMAGES])
    return Setting(job, records, [part.long() for part in partition.parts_of(records, split, seed)])


CASES: dict[str, Callable[[Path, Path, int], Setting]] = {
    "texts": texts,
    "mnist": partial(digits, Partition(kind="shards", parts=8)),
    "mnist-13": partial(digits, Partition(kind="dirichlet", alpha=0.1, parts=13)),
}


def by_way(job: Job, way: str) -> Job:
    """The job with the same steps in all, exchanged in this way."""
    partners, wire, rounds = way.split(",")
    steps = job.training.rounds * job.training.local_steps // int(rounds)
    training = replace(job.training, rounds=int(rounds), local_steps=steps)
    gossip = replace(job.gossip, wire=wire, **PARTNERS[partners])
    return replace(job, training=training, gossip=gossip)


def way_of(job: Job) -> str:
    """The inverse of `by_way`."""
    (partners,) = (name for name, one in PARTNERS.items() if one["topology"] == job.gossip.topology)
    return f"{partners},{job.gossip.wire},{job.training.rounds}"


def trained(setting: Setting, way: str, stop_after: int | None = None) -> Result:
    """Run the job in the laboratory."""
    job, count = by_way(setting.job, way), len(setting.parts)
    weights = Weights(job, count, seed=str(job.seed))
    peers = Lockstep(job, setting.records, setting.parts, weights=weights, conditions=Conditions())
    messages = 0
    for number in range(1, job.training.rounds + 1)[:stop_after]:
        peers.step()
        messages += sum(map(len, weights.at(number).rows))
    values = peers.x.shape[1]
    share = WireFormat.of_model(job.gossip.wire, values, exact=0, seed=0).size_bytes / (4 * values)
    before = fmean(measure(peers).accuracy)
    sent = share * messages / count + peers.merge()
    merged = measure(peers)
    return Result(sent, 100 * before, 100 * fmean(merged.accuracy), fmean(merged.test_loss))


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.drafts",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"default: {', '.join(CASES)}")
    parser.add_argument("--data", type=Path, required=True, metavar="DIR")
    parser.add_argument("--mnist", type=Path, metavar="DIR", help="if it is not in --data")
    parser.add_argument("--seeds", type=int, default=2, help="number of seeds (default 2)")
    parser.add_argument("--ways", nargs="+", default=WAYS, metavar="WAY")
    parser.add_argument(
        "--stop-after", type=int, metavar="ROUNDS", help="merge and end each run early"
    )
    given = parser.parse_args(arguments)
    torch.set_num_threads(1)
    if unknown := [name for name in given.cases if name not in CASES]:
        parser.error(f"there is no case {unknown[0]}; there are {', '.join(CASES)}")
    print(f"{'case':<10}{'way':<14}{'sent':>6}{'before':>8}{'accuracy':>10}{'loss':>8}")
    missed = []
    for name in given.cases or CASES:
        seeds = range(1, given.seeds + 1)
        settings = [CASES[name](given.data, given.mnist or given.data, seed) for seed in seeds]
        found, chosen = {}, way_of(settings[0].job)
        for way in dict.fromkeys([PLAIN, *given.ways, chosen]):
            runs = [astuple(trained(setting, way, given.stop_after)) for setting in settings]
            found[way] = mean = Result(*map(fmean, zip(*runs, strict=True)))
            figures = f"{mean.sent:6.0f}{mean.before:8.1f}{mean.accuracy:10.1f}{mean.loss:8.3f}"
            mark = "  drafted" if way == chosen else ""
            print(f"{name:<10}{way:<14}{figures}{mark}", flush=True)
        plain, own = found[PLAIN], found[chosen]
        if own.accuracy < plain.accuracy - MAX_BEHIND or own.sent > MAX_SENT * plain.sent:
            missed.append(name)
    for name in missed:
        print(f"MISSED: the draft for {name} is less accurate or sends more", file=sys.stderr)
    return int(bool(missed))


if __name__ == "__main__":
    sys.exit(main())
