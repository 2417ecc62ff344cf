"""Are tables read as people save them, and what do several owners learn from them together?

    python -m benchmarks.tables [--only reading|learning] [--seeds N] [--json]

`reading`: two invented tables in all the ways of `variants`. Each file must give the model the same
numbers as the plain one, or a question if it can be read in two ways.

`learning`: data sets that scikit-learn carries, as tables that are sorted by a column and split
among four owners, so that each sees another part of the world. They train in the laboratory with
the scale that they agree on: together, alone, and with all data in one place. Accuracies in %; for
diabetes R².

Exit code 0 if no table is misread, none is refused without need, and the owners together are at
most 1 point below one place.
"""

from __future__ import annotations

import argparse
import csv
import json
import sys
import tempfile
import tomllib
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from statistics import fmean
from typing import Any

import numpy
import torch

from benchmarks.tables.variants import Row, Style, flats, styles, ward, written
from learner.data.tables.files.notation import Unclear
from learner.data.tables.files.reading import read
from learner.data.tables.matching import Samples, fit, samples
from learner.drafts.drafting import as_toml, draft, figures
from learner.job import columns
from learner.job.columns import Column
from learner.job.reading import job_from_table
from learner.job.scales import agreed, as_table
from learner.lab import run

OWNERS, ROUNDS, BOUND = 4, 60, 0.01
SORTED_BY = {"cancer": 0, "wine": 0, "iris": 0, "diabetes": 2}


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.tables",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--only", choices=("reading", "learning"))
    parser.add_argument("--seeds", type=int, default=3, help="number of seeds (default 3)")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    given = parser.parse_args(arguments)
    torch.set_num_threads(1)
    found: dict[str, Any] = {}
    with tempfile.TemporaryDirectory() as folder:
        if given.only != "learning":
            found["reading"] = reading(Path(folder))
        if given.only != "reading":
            found["learning"] = [learning(Path(folder), n, given.seeds) for n in SORTED_BY]
    wrong = [row for row in found.get("reading", ()) if row["verdict"] != "right"]
    behind = [r for r in found.get("learning", ()) if r["together"] < r["one place"] - BOUND]
    if given.json:
        print(json.dumps(found))
    else:
        _show(found, wrong)
    for row in behind:
        print(f"MISSED: {row['data']} together", file=sys.stderr)
    return 1 if behind or any(row["verdict"] != "asked" for row in wrong) else 0


def _show(found: dict[str, Any], wrong: Sequence[dict[str, str]]) -> None:
    if "reading" in found:
        total = len(found["reading"])
        print(f"{total} tables: {total - len(wrong)} read rightly")
        for row in wrong:
            print(f"  {row['verdict'].upper()}: {row['table']}, {row['style']}: {row['reason']}")
    if "learning" in found:
        print(f"{'':10}{'alone':>8}{'together':>10}{'one place':>11}")
        for row in found["learning"]:
            print(f"{row['data']:10}{row['alone']:8.1%}{row['together']:10.1%}"
                  f"{row['one place']:11.1%}")  # fmt: skip


def reading(folder: Path) -> list[dict[str, str]]:
    """The verdict on each file: right, asked, refused or misread."""
    found = []
    for name, rows, target in (("ward", ward(), "outcome"), ("flats", flats(), "price")):
        _, raw = written(rows, Style())
        plain = folder / f"{name}.csv"
        plain.write_bytes(raw)
        drafted = as_toml(draft(read(str(plain)), [target]))
        wanted = columns.read(tomllib.loads(drafted)["data"]["columns"])
        right = _samples(plain, wanted)
        seen: set[bytes] = set()
        for number, style in enumerate(styles()):
            ending, raw = written(rows, style)
            if raw in seen:
                continue  # a table without dates has no other form of them
            seen.add(raw)
            file = folder / f"{name}-{number}.{ending}"
            file.write_bytes(raw)
            verdict, reason = _verdict(file, wanted, right, style)
            found.append({"table": name, "style": style.name, "verdict": verdict, "reason": reason})
    return found


def _verdict(
    file: Path, wanted: dict[str, Column], right: Samples, style: Style
) -> tuple[str, str]:
    try:
        here = _samples(file, wanted)
    except Unclear as question:
        return "asked" if style.asks and style.asks in str(question) else "refused", str(question)
    if here.x.shape != right.x.shape:
        return "misread", f"{here.x.shape} samples and inputs instead of {right.x.shape}"
    same = numpy.isclose(here.x, right.x, atol=1e-4).all(1)
    same &= numpy.isclose(here.y, right.y, atol=1e-4).reshape(len(here.y), -1).all(1)
    if same.all():
        return "right", ""
    return "misread", f"{int((~same).sum())} rows differ"


def _samples(file: Path, wanted: dict[str, Column]) -> Samples:
    """Raises Unclear, also if the table does not fit."""
    found = fit(read(str(file)), wanted)
    if found.problems:
        raise Unclear("; ".join(map(str, found.problems)))
    return samples(found)


def learning(folder: Path, name: str, seeds: int) -> dict[str, Any]:
    """What four owners learn alone, together, and with their data in one place."""
    rows, target = _public(name)
    owners = [folder / f"{name}-{owner}.csv" for owner in range(OWNERS)]
    parts = numpy.array_split(numpy.arange(len(rows)), OWNERS)
    for file, part in zip([folder / f"{name}.csv", *owners], [range(len(rows)), *parts],
                          strict=True):  # fmt: skip
        with file.open("w", newline="") as out:
            writer = csv.DictWriter(out, rows[0])
            writer.writeheader()
            writer.writerows(rows[int(row)] for row in part)
    drafted = as_toml(draft(read(str(owners[0])), [target], _kind(name)))
    wanted = columns.read(tomllib.loads(drafted)["data"]["columns"])
    if wanted[target].values:  # the founder lists the classes of all owners
        classes = sorted({str(row[target]) for row in rows})
        wanted[target] = replace(wanted[target], values=tuple(classes))
    shown = [figures(fit(read(str(file)), wanted), least=1) for file in owners]
    table = {
        "data": {
            "source": f"csv:{folder / f'{name}.csv'}", "columns": as_table(agreed(wanted, shown)),
        },
        "partition": {"kind": "contiguous", "parts": OWNERS}, "optimizer": {"lr": 0.02},
        "training": {"rounds": ROUNDS},
    }  # fmt: skip
    found: dict[str, Any] = {"data": name}
    for key, kind in (("alone", "local"), ("together", "gossip"), ("one place", "centralized")):
        scores = []
        for seed in range(1, seeds + 1):
            outcome = run(job_from_table({**table, "seed": seed}, source=name), kind=kind)
            # The predicted number is scaled, so its variance is near 1.
            scores.append(outcome.accuracy if wanted[target].values or wanted[
                target].kind == "yes/no" else 1 - outcome.test_loss)  # fmt: skip
        found[key] = fmean(scores)
    return found


def _kind(name: str) -> str:
    return "number" if name == "diabetes" else ""


def _public(name: str) -> tuple[list[Row], str]:
    """The rows of a data set of scikit-learn, sorted by a column, and the column to predict."""
    from sklearn import datasets

    load = {"cancer": datasets.load_breast_cancer, "wine": datasets.load_wine,
            "iris": datasets.load_iris, "diabetes": datasets.load_diabetes}[name]  # fmt: skip
    bunch = load(scaled=False) if name == "diabetes" else load()
    names = [str(feature) for feature in bunch.feature_names]
    order = numpy.argsort(bunch.data[:, SORTED_BY[name]], kind="stable")
    labels = getattr(bunch, "target_names", None) if name != "diabetes" else None
    rows = []
    for place in order:
        y = bunch.target[place]
        target = float(y) if labels is None else str(labels[y])
        rows.append({**dict(zip(names, bunch.data[place].tolist(), strict=True)), "target": target})
    return rows, "target"


if __name__ == "__main__":
    sys.exit(main())
