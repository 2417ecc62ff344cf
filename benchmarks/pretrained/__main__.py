"""Four owners train the job that `gossipd init` drafts for photos and for texts, with real daemons.

    python -m benchmarks.pretrained --data DIR [--no-privacy] [--base NAME] [--owners N]
        [--rounds N] [--counts N …] [CASE …]

DIR has waste-photos.tar.gz (or the folder waste-photos) and banking-questions, each with owner0 …
owner3 and test. The first owner drafts, and is told the names of the others' classes.

All figures are accuracies on the test set, which no owner has:
- JOINT: the daemons' exported model. The owners hold out some of their records;
- POOLED: the same job in the laboratory on all records of all owners, also the held-out ones;
- ALONE: the same on all records of each owner;
- ε = 3: the daemons' model of the same job with differential privacy, which needs equal weights.
CPU S is the most that a peer has used from its start to `finished`, with all its processes.

The case table is the case resnet with each owner's photos in one folder, and a table of labels.
The case growth measures one peer with 300 and 3,000 pictures (`benchmarks.pretrained.growth`).

The exit status is 1 if a bound does not hold.
"""

from __future__ import annotations

import argparse
import csv
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

import torch

import gossipd
from benchmarks.helpers.processes import tree_cpu_s
from benchmarks.pretrained import growth, network
from benchmarks.real_tables.joint import trained_on
from cli.local.daemons import PeerFailed, interrupt_on_sigterm
from cli.tables import table
from gossipd.bases.storage import BASES
from gossipd_study.drafts.bases import FAST
from gossipd_study.drafts.options import NO_BASE
from gossipd_study.results.new_records import portions
from learner.data.augmentation import Augmented
from learner.data.dataset import Dataset, load_job
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.data_sources import source_of
from learner.job.settings import Job

PHOTOS, TEXTS, TOPIC = "waste-photos", "banking-questions", "category"
OWNERS = 4
GROWTH = "growth"
MAX_BELOW = 0.02  # the pooled model
PRIVACY = '\n[privacy]\nmechanism = "records"\nepsilon = 3.0\n'
HEAD = ("CASE", "BASE", "ALONE", "POOLED", "JOINT", "ε = 3", "CPU S", "MESSAGE")


@dataclass(frozen=True, slots=True)
class Case:
    """Data, the value of --base, and the lowest accuracy: 0 is none."""

    data: str
    base: str = ""
    accuracy: float = 0.0
    is_flat: bool = False


CASES = {
    "photos": Case(PHOTOS, accuracy=0.78),
    "texts": Case(TEXTS, accuracy=0.87),
    "resnet": Case(PHOTOS, FAST, accuracy=0.72),
    "table": Case(PHOTOS, FAST, accuracy=0.72, is_flat=True),
    "no-base": Case(PHOTOS, NO_BASE),
}


@dataclass(frozen=True, slots=True)
class Result:
    """The figures of a case."""

    base: str
    alone: list[float]
    pooled: float
    joint: float
    private: float | None
    cpu_s: float
    message_bytes: int

    def row(self) -> tuple[str, ...]:
        """For the printed table."""
        return (
            self.base or "none",
            " ".join(f"{one:.1%}" for one in self.alone),
            f"{self.pooled:.1%}",
            f"{self.joint:.1%}",
            "–" if self.private is None else f"{self.private:.1%}",
            f"{self.cpu_s:.0f}",
            f"{self.message_bytes / 1000:.0f} kB",
        )

    def misses(self, case: Case) -> Iterator[str]:
        """The bounds that do not hold."""
        if not self.base and case.base != NO_BASE:
            yield "init could not get a base"
        if self.joint < case.accuracy:
            yield f"{self.joint:.1%} is below {case.accuracy:.0%}"
        if case.accuracy and round(self.pooled - self.joint, 6) > MAX_BELOW:
            yield f"{self.joint:.1%} is more than 2 points below the pooled {self.pooled:.1%}"
        if self.joint <= max(self.alone):
            yield f"{self.joint:.1%} is no better than an owner's {max(self.alone):.1%} alone"


def measure(
    case: Case, data: Path, folder: Path, *, with_privacy: bool, count: int, rounds: int
) -> Result:
    """Train and score all models of a case, with its files in `folder`. `count`: of the owners."""
    data = _flattened(data, folder / "flat") if case.is_flat else data
    ending = ".csv" if case.data == TEXTS or case.is_flat else ""
    owners = [data / f"owner{number}{ending}" for number in range(count)]
    (folder / "classes.txt").write_text("\n".join(sorted({*class_names(owners)})))
    flags = ["--owners", str(count), "--classes", str(folder / "classes.txt")]
    if ending:
        flags += ["--predict", TOPIC]
    if case.base:
        flags += ["--base", case.base]
    job = network.draft(folder, owners[0], flags, rounds)
    files = [folder / "joint.safetensors"]
    if with_privacy:
        files.append(folder / "private.safetensors")
    with ExitStack() as stack:
        peers = network.start(folder, owners, stack)
        network.finish(peers, files[0])
        cpu_s = max(tree_cpu_s([peer.process.pid]) for peer in peers)
        if with_privacy:
            network.submit(peers, _private(folder))
            network.finish(peers, files[1])
    joint, *private = map(gossipd.load, files)
    test = [*portions(joint, str(data / f"test{ending}"), OwnTable(), (), [])]
    x, right = torch.cat([one.x for one in test]), [name for one in test for name in one.right]

    def accuracy(module: torch.nn.Module) -> float:
        with torch.no_grad():
            said = [joint.classes[label] for label in module.eval()(x).argmax(1).tolist()]
        return sum(one == other for one, other in zip(said, right, strict=True)) / len(right)

    plain = replace(job, data=replace(job.data, augment=()))
    sites = [
        load_job(
            plain, source_of(str(own)), bases_dir=str(peer.data_dir / BASES)
        )  # with its features
        for own, peer in zip(owners, peers, strict=True)
    ]
    return Result(
        base=job.model.base,
        alone=[accuracy(_in_one_place(job, [site])) for site in sites],
        pooled=accuracy(_in_one_place(job, sites)),
        joint=accuracy(joint.network()),
        private=accuracy(private[0].network()) if private else None,
        cpu_s=cpu_s,
        message_bytes=sum(one.nbytes for one in joint.tensors.values()),
    )


def _flattened(data: Path, into: Path) -> Path:
    """A copy of the photos in which a table takes the place of the class folders."""
    for owner in filter(Path.is_dir, data.iterdir()):
        (into / owner.name).mkdir(parents=True)
        rows = [f"file,{TOPIC}"]
        for number, photo in enumerate(sorted(owner.glob("*/*"))):
            name = f"{owner.name}/{number}{photo.suffix}"
            shutil.copyfile(photo, into / name)
            rows.append(f"{name},{photo.parent.name}")
        (into / f"{owner.name}.csv").write_text("\n".join(rows))
    return into


def class_names(owners: Sequence[Path]) -> Iterator[str]:
    """Yield the classes that the owners have, some of them many times."""
    for data in owners:
        if data.is_dir():
            yield from (one.name for one in data.iterdir() if one.is_dir())
        else:
            with data.open(newline="", encoding="utf-8") as file:
                yield from (row[TOPIC] for row in csv.DictReader(file))


def _private(folder: Path) -> Path:
    text = (folder / "job.toml").read_text().replace('weighting = "samples"', 'weighting = "equal"')
    file = folder / "private.toml"
    file.write_text(text.replace("[training]\n", '[training]\nstart = "fresh"\n') + PRIVACY)
    return file


def _in_one_place(job: Job, sites: Sequence[Dataset]) -> torch.nn.Module:
    """The job's model for one owner of all these records, who holds none out."""
    x = torch.cat([torch.as_tensor(x) for one in sites for x in (one.x_train, one.x_test)])
    y = torch.cat([y for one in sites for y in (one.y_train, one.y_test)])
    seen = Augmented(x, job.data.augment, job.seed) if job.data.augment else x
    together = replace(sites[0], x_train=seen, y_train=y, train_groups=None)
    return trained_on(job, together, [torch.arange(len(y))])


def unpacked(data: Path, name: str, into: Path) -> Path:
    """The folder with the owners' data. Raises FileNotFoundError."""
    if (data / name).is_dir():
        return (data / name).resolve()
    with tarfile.open(data / f"{name}.tar.gz") as archive:
        archive.extractall(into / name, filter="data")
    return next((into / name).rglob("owner0")).parent


def main(arguments: list[str] | None = None) -> int:
    """Print the table, and each bound that does not hold. Returns the exit status."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.pretrained",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    known = [*CASES, GROWTH]
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"default: {', '.join(known)}")
    parser.add_argument("--data", type=Path, required=True, metavar="DIR")
    parser.add_argument("--no-privacy", action="store_true", help="leave out ε = 3")
    parser.add_argument("--base", metavar="NAME", help="in place of each case's own")
    parser.add_argument("--owners", type=int, default=OWNERS, metavar="N")
    parser.add_argument("--rounds", type=int, default=0, metavar="N", help="default: as drafted")
    parser.add_argument(
        "--counts",
        type=int,
        nargs="+",
        default=growth.COUNTS,
        metavar="N",
        help="pictures of growth",
    )
    given = parser.parse_args(arguments)
    if unknown := [name for name in given.cases if name not in known]:
        parser.error(f"there is no case {unknown[0]}; there are {', '.join(known)}")
    interrupt_on_sigterm()
    torch.set_num_threads(1)
    rows, misses = list[tuple[str, ...]](), list[str]()
    for name in [name for name in given.cases or CASES if name != GROWTH]:
        print(f"{name} …", file=sys.stderr, flush=True)
        case = replace(CASES[name], base=given.base or CASES[name].base)
        with tempfile.TemporaryDirectory(prefix="pretrained-") as temporary:
            try:
                data = unpacked(given.data, case.data, Path(temporary))
                is_private = not given.no_privacy and case.base != NO_BASE
                result = measure(
                    case,
                    data,
                    Path(temporary),
                    with_privacy=is_private,
                    count=given.owners,
                    rounds=given.rounds,
                )
            except (OSError, PeerFailed, LearnerError, subprocess.SubprocessError) as error:
                misses.append(f"{name}: {error}")
                continue
        rows.append((name, *result.row()))
        misses += [f"{name}: {miss}" for miss in result.misses(case)]
    shown = [table(HEAD, rows)] if rows else []
    if GROWTH in (given.cases or known):
        print(f"{GROWTH} …", file=sys.stderr, flush=True)
        with tempfile.TemporaryDirectory(prefix="pretrained-") as temporary:
            try:
                photos = unpacked(given.data, PHOTOS, Path(temporary)) / "test"
                grown = growth.measure(photos, given.counts, given.base or FAST, given.rounds)
                shown += growth.lines(grown)
                if not grown["holds"]:
                    misses.append(f"{GROWTH}: CPU time or memory")
            except (OSError, PeerFailed, LearnerError) as error:
                misses.append(f"{GROWTH}: {error}")
    print(*shown, *(f"MISSED {miss}" for miss in misses), sep="\n")
    return int(bool(misses))


if __name__ == "__main__":
    sys.exit(main())
