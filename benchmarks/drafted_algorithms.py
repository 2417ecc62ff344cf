"""Compare algorithms for the jobs that `gossipd init` drafts, in the laboratory.

    python -m benchmarks.drafted_algorithms --data DIR [--seeds N] [CASE …]

DIR is that of `benchmarks.real_tables` and `benchmarks.pretrained`, whose tables, texts and photos
are the cases. Each drafted job is trained with qg-dsgdm and with scaffold, and is otherwise
unchanged. The figures are on the test records, and are means of the seeds.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import fmean

import pandas
import torch
from torch.nn.functional import cross_entropy

from benchmarks.pretrained.__main__ import CASES, OWNERS, TEXTS, TOPIC, Case, class_names, unpacked
from benchmarks.real_tables import baselines, joint
from benchmarks.real_tables.__main__ import folder_of
from benchmarks.real_tables.tables import TABLES, TEST, Table, site_files
from gossipd_study.drafts.drafted_job import draft_job
from gossipd_study.drafts.options import NO_BASE
from learner.data.dataset import load_job
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml
from learner.job.settings import Job

ALGORITHMS = ("qg-dsgdm", "scaffold")
OTHER_CASES = {
    "texts": CASES["texts"],
    "words": Case(TEXTS, NO_BASE),
    "resnet": CASES["resnet"],
    "convnet": CASES["no-base"],
}

Figures = dict[str, float]
Change = Callable[[Job], Job]
Train = Callable[[Change], Figures]


def changed(job: Job, *, algorithm: str, seed: int, rounds: int) -> Job:
    """Return the job with another algorithm and seed, and with so many `rounds` unless 0."""
    training = replace(job.training, rounds=rounds or job.training.rounds)
    named = replace(job.algorithm, name=algorithm)
    return replace(job, algorithm=named, seed=seed, training=training)


def table_case(table: Table, data: Path) -> Train:
    """Prepare the job that the largest site drafts."""
    folder = folder_of(table, data)
    sites = {file: pandas.read_csv(file) for file in site_files(folder)}
    pooled = pandas.concat(sites.values())
    classes = [] if baselines.is_amount(table, pooled) else sorted(set(pooled[table.target]))
    founder = max(sites, key=lambda file: len(sites[file]))
    job = joint.drafted(table, founder, len(sites), 1, "" if classes else "number")

    def train(change: Change) -> Figures:
        own = OwnTable(**table.own)
        answers = joint.answers(change(job), folder, own, classes)
        return baselines.figures(table, pandas.read_csv(folder / TEST), classes, answers)

    return train


def other_case(case: Case, data: Path, scratch: Path) -> Train:
    """Prepare the job that the first owner of texts or photos drafts."""
    folder = unpacked(data, case.data, scratch)
    is_table = case.data == TEXTS
    names = [*(f"owner{number}" for number in range(OWNERS)), "test"]
    paths = [folder / (f"{name}.csv" if is_table else name) for name in names]
    sources = [f"{'csv' if is_table else 'folder'}:{path}" for path in paths]
    classes = sorted(set(class_names(paths)))
    predict = [TOPIC] if is_table else []
    text = draft_job(sources[0], predict, "", OwnTable(), OWNERS, classes=classes, base=case.base)
    job = job_from_toml(text, source="job.toml")
    plain = replace(job, data=replace(job.data, augment=()))
    *sites, test = (load_job(plain, source) for source in sources)
    x = torch.cat([torch.as_tensor(test.x_train), torch.as_tensor(test.x_test)])
    y = torch.cat([test.y_train, test.y_test])

    def train(change: Change) -> Figures:
        module = joint.trained(change(plain), sites).eval()
        with torch.no_grad():
            outputs = module(x)
        accuracy = float((outputs.argmax(1) == y).float().mean())
        return {"accuracy": accuracy, "log loss": float(cross_entropy(outputs, y))}

    return train


def main(arguments: list[str] | None = None) -> int:
    """Print a line for each case and figure."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.drafted_algorithms",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    tables = {table.name: table for table in TABLES}
    known = [*tables, *OTHER_CASES]
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"default: {', '.join(known)}")
    parser.add_argument("--data", type=Path, required=True, metavar="DIR")
    parser.add_argument("--seeds", type=int, default=2, help="number of seeds (default 2)")
    parser.add_argument("--rounds", type=int, default=0, metavar="N", help="default: as drafted")
    given = parser.parse_args(arguments)
    if unknown := [name for name in given.cases if name not in known]:
        parser.error(f"there is no case {unknown[0]}; there are {', '.join(known)}")
    torch.set_num_threads(1)
    print(f"{'case':<26}{'figure':<12}" + "".join(f"{name:>10}" for name in ALGORITHMS))
    for name in given.cases or known:
        with tempfile.TemporaryDirectory() as scratch:
            if name in tables:
                train = table_case(tables[name], given.data)
            else:
                train = other_case(OTHER_CASES[name], given.data, Path(scratch))
            results = []
            for algorithm in ALGORITHMS:
                change = partial(changed, algorithm=algorithm, rounds=given.rounds)
                seeds = range(1, given.seeds + 1)
                results.append([train(partial(change, seed=seed)) for seed in seeds])
        for figure in results[0][0]:
            means = (fmean(figures[figure] for figures in runs) for runs in results)
            row = "".join(f"{mean:10.3f}" for mean in means)
            print(f"{name:<26}{figure:<12}{row}", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
