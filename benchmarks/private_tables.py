"""Train the job that `gossipd init --epsilon` drafts on real tables with several sites.

    python -m benchmarks.private_tables --data DIR [--seeds 5] [--epsilons 1 3 8] [--guess-rows]
        [--secure-aggregation] [TABLE …]

DIR and TABLE are those of `benchmarks.real_tables`. The sites are simulated. The largest one drafts
the job from its own rows, and is told the number of all rows unless --guess-rows is given. Each
seed has other noise and other held-out rows. PRIVATE is their mean, on the test rows of all sites.
CONSTANT is the figure of always answering the shares of the classes, or the mean, of all sites'
rows. WARNED: whether the draft said that the records are too few.

The exit status is 1 if a bound does not hold.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import numpy
import pandas
import torch
from threadpoolctl import threadpool_limits

from benchmarks.real_tables import baselines, joint
from benchmarks.real_tables.__main__ import folder_of, mean_of
from benchmarks.real_tables.baselines import LOG_LOSS, Figures
from benchmarks.real_tables.tables import INJURIES, TABLES, TEST, Table, site_files
from cli.tables import table as text_table
from gossipd_study.drafts.drafted_job import draft_job
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml

# The AUROC by ε of a private logistic regression that was written for these four tables. It also
# weighs records by their inputs, and counts the events before its first step.
REFERENCE = {
    "heart": {1.0: 0.83, 3.0: 0.87, 8.0: 0.87},
    "crashes": {1.0: 0.84, 3.0: 0.87, 8.0: 0.87},
    "covid": {1.0: 0.57, 3.0: 0.61, 8.0: 0.62},
    "flights": {1.0: 0.64, 3.0: 0.64, 8.0: 0.64},
}
MAX_BELOW, MAX_BELOW_ON_AVERAGE, MAX_WORSE_THAN_CONSTANT = 0.03, 0.01, 1
DEFAULT = (*REFERENCE, INJURIES.name, "stays")
HEAD = ("TABLE", "ε", "FIGURE", "CONSTANT", "PRIVATE", "SEEDS", "WARNED")


@dataclass(frozen=True, slots=True)
class Result:
    """The figures of a table at one ε."""

    name: str
    epsilon: float
    constant: Figures
    seeds: list[Figures]
    is_warned: bool

    def lines(self) -> Iterator[tuple[object, ...]]:
        """A line of the printed table for each figure."""
        warned = "yes" if self.is_warned else "no"
        for name, mean in mean_of(self.seeds).items():
            each = [one[name] for one in self.seeds]
            figures = f"{self.constant[name]:.3f}", f"{mean:.3f}"
            seeds = f"{min(each):.3f} to {max(each):.3f}"
            yield self.name, f"{self.epsilon:g}", name, *figures, seeds, warned


def measure(table: Table, folder: Path, epsilon: float, given: argparse.Namespace) -> Result:
    """Draft, train and score. Raises LearnerError if gossipd refuses a site's table."""
    sites = {file: pandas.read_csv(file) for file in site_files(folder)}
    pooled, test = pandas.concat(sites.values()), pandas.read_csv(folder / TEST)
    y, own = pooled[table.target], OwnTable(**table.own)
    classes = [] if baselines.is_amount(table, pooled) else sorted(set(y))
    found, said = [], list[str]()
    text = draft_job(
        f"csv:{max(sites, key=lambda file: len(sites[file]))}",
        [table.target],
        "" if classes else "number",
        own,
        len(sites),
        rows=0 if given.guess_rows else len(pooled),
        secure_aggregation=given.secure_aggregation,
        epsilon=epsilon,
        say=said.append,
    )
    job = job_from_toml(text, source="job.toml")
    for seed in range(1, given.seeds + 1):
        answers = joint.answers(replace(job, seed=seed), folder, own, classes)
        found.append(baselines.figures(table, test, classes, answers))
    usual = [(y == name).mean() for name in classes] or y.mean()
    constant = baselines.figures(table, test, classes, numpy.array([usual] * len(test)))
    return Result(table.name, epsilon, constant, found, any("too few" in line for line in said))


def misses(results: Sequence[Result]) -> Iterator[str]:
    """The bounds that do not hold, for the results that have a reference."""
    gaps, worse = [], []
    for one in results:
        if reference := REFERENCE.get(one.name, {}).get(one.epsilon):
            found, case = mean_of(one.seeds), f"{one.name} at ε = {one.epsilon:g}"
            gaps.append(reference - found["AUROC"])
            if not found[LOG_LOSS] < one.constant[LOG_LOSS]:
                worse.append(case)
            if gaps[-1] > MAX_BELOW:
                yield f"{case}: AUROC {found['AUROC']:.3f} is far below {reference}"
    if gaps and (gap := statistics.fmean(gaps)) > MAX_BELOW_ON_AVERAGE:
        yield f"on average, the AUROC is {gap:.3f} below the reference"
    if len(worse) > MAX_WORSE_THAN_CONSTANT:
        yield f"the log loss is not below the constant answer's: {', '.join(worse)}"


def main(arguments: list[str] | None = None) -> int:
    """Print the table, and each bound that does not hold. Returns the exit status."""
    parser = argparse.ArgumentParser(
        prog="private_tables",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("tables", nargs="*", metavar="TABLE", help=f"default: {', '.join(DEFAULT)}")
    parser.add_argument("--data", type=Path, required=True, metavar="DIR")
    parser.add_argument("--seeds", type=int, default=5)
    parser.add_argument("--epsilons", type=float, nargs="+", default=[1.0, 3.0, 8.0], metavar="E")
    parser.add_argument("--guess-rows", action="store_true", help="draft without --rows")
    parser.add_argument("--secure-aggregation", action="store_true")
    given = parser.parse_args(arguments)
    known = {table.name: table for table in (*TABLES, INJURIES)}
    tables = [known.get(name, Table(name)) for name in given.tables or DEFAULT]
    if given.seeds < 1 or any(table.time for table in tables):
        parser.error("too few seeds, or a table with a time to an event")
    try:
        folders = [folder_of(table, given.data) for table in tables]
    except FileNotFoundError as error:
        parser.error(str(error))
    torch.set_num_threads(1)
    began, results, missed = time.process_time(), list[Result](), list[str]()
    for table, folder in zip(tables, folders, strict=True):
        print(f"{table.name} …", file=sys.stderr, flush=True)
        try:
            with threadpool_limits(1):
                results += [measure(table, folder, epsilon, given) for epsilon in given.epsilons]
        except LearnerError as error:
            missed.append(f"{table.name}: {error}")
    lines = [line for one in results for line in one.lines()]
    print(text_table(HEAD, lines), f"\n\n{time.process_time() - began:.0f} CPU seconds")
    missed += misses(results)
    for miss in missed:
        print(f"MISSED {miss}")
    return int(bool(missed))


if __name__ == "__main__":
    sys.exit(main())
