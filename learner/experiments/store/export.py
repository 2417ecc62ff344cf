"""Exports the tables of a results store as CSV or Parquet files."""

from __future__ import annotations

import csv
from pathlib import Path
from typing import Any

from gossipd.installing import pip_command
from learner.errors import LearnerError
from learner.experiments.store.results import Results
from learner.experiments.store.revisions import exported_revision

FORMULAS = ("=", "+", "-", "@", "\t", "\r")
TABLES = ("runs", "rounds", "peers", "measures")


def write_csv(results: Results) -> list[Path]:
    """Every table as NAME.csv beside the database."""
    paths = []
    for name in TABLES:
        columns, rows = _table(results, name)
        path = results.folder / f"{name}.csv"
        with path.open("w", newline="", encoding="utf-8") as file:
            writer = csv.writer(file)
            writer.writerow(columns)
            writer.writerows([_cell(value) for value in row] for row in rows)
        paths.append(path)
    return paths


def _table(results: Results, name: str) -> tuple[list[str], list[tuple[Any, ...]]]:
    """Return a table's columns and rows. Earlier runs get the revision that `lab list` shows."""
    columns, rows = results.table(name)
    if name != "runs":
        return columns, rows
    revisions = {run.run: exported_revision(run) for run in results.runs() if run.algorithm}
    completed = []
    for row in rows:
        values = dict(zip(columns, row, strict=True))
        values["revision"] = revisions.get(values["run"], values["revision"])
        completed.append(tuple(values.values()))
    return columns, completed


def _cell(value: Any) -> Any:
    """Escape a text that a spreadsheet would take for a formula."""
    return f"'{value}" if isinstance(value, str) and value.startswith(FORMULAS) else value


def write_parquet(results: Results) -> list[Path]:
    """Write every table as NAME.parquet beside the database. Raises LearnerError (disk) if pyarrow
    is not installed.
    """
    try:
        import pyarrow
        import pyarrow.parquet
    except ImportError:
        message = (
            f"Parquet needs pyarrow: {pip_command('pyarrow')}; the results are in"
            f" {results.folder / 'results.sqlite'}"
        )
        raise LearnerError("disk", message) from None
    paths = []
    for name in TABLES:
        columns, rows = _table(results, name)
        values = list(zip(*rows, strict=True)) or [()] * len(columns)
        table = pyarrow.table(dict(zip(columns, map(list, values), strict=True)))
        path = results.folder / f"{name}.parquet"
        pyarrow.parquet.write_table(table, path)
        paths.append(path)
    return paths
