"""The kind of a column decides whether its numbers, its texts or its value labels are read."""

from dataclasses import replace

import numpy
import pytest

from gossipd_study.drafts.drafting import draft
from learner.data.tables.files.cells import Cells, of_texts
from learner.data.tables.files.reading import read
from learner.data.tables.forms import for_column
from learner.data.tables.matching import fit
from learner.job.columns import Column


def table(tmp_path, rows):
    (tmp_path / "a.csv").write_text("".join(f"{a},{b}\n" for a, b in rows))
    return read(str(tmp_path / "a.csv"))


@pytest.mark.parametrize("form", ["{:06}", "9100000000000{:05}"])
def test_ids_are_not_drafted_as_amounts(tmp_path, form):
    rows = [(form.format(7 * n), n + 0.5) for n in range(60)]
    drafted = draft(table(tmp_path, [("sample", "y"), *rows]), ["y"])
    assert drafted["sample"].column.kind == "left out"


def test_long_ids_stay_different_patients(tmp_path):
    rows = [(910000000000000000 + n // 2, n + 0.5) for n in range(60)]
    drafted = draft(table(tmp_path, [("patient", "y"), *rows]), ["y"])
    assert str(drafted["patient"].remarks).startswith("30 ids in 60 rows")


def test_long_codes_stay_different_values(tmp_path):
    codes = [str(910000000000000000 + n) for n in range(3)]
    rows = [("finding", "y"), *((codes[n % 3], codes[n % 2]) for n in range(60))]
    drafted = draft(table(tmp_path, rows), ["y"], "category")
    columns = {name: one.column for name, one in drafted.items()}
    assert (columns["finding"].values, columns["y"].values) == ((*codes,), (*codes[:2],))
    found = fit(table(tmp_path, rows), columns)
    assert [found.values[name][:3].tolist() for name in columns] == [[0, 1, 2], [0, 1, 0]]


def test_a_stored_job_keeps_the_null_of_sql_as_a_value(tmp_path):
    rows = [("grade", "age"), (1, 50), ("\\N", 60), (2, "\\N")]
    columns = {"grade": Column("category", values=("1", "2", "\\N"))}
    columns["age"] = Column("number", typical=50, spread=20)
    found = fit(table(tmp_path, rows), columns)
    assert found.values["grade"].tolist() == [0, 2, 1]
    assert numpy.isnan(found.values["age"]).tolist() == [False, False, True]


@pytest.mark.parametrize(
    ("labels", "column", "has_labels"),
    [
        (["no", "yes"], Column("yes/no"), True),
        (["alive", "dead"], Column("yes/no"), False),
        (["f", "m"], Column("category", values=("F", "M")), True),
        (["f", "m"], Column("category", values=("0", "1")), False),
        (["low", "high"], Column("number"), False),
        (["10 mg", "20 mg"], Column("number", "mg"), True),
    ],
)
def test_the_job_chooses_between_labels_and_codes(labels, column, has_labels):
    cells = replace(of_texts(labels), coded=Cells(numpy.array([0.0, 1.0])), legend="0 = …")
    found, note = for_column(cells, column)
    assert list(found) == (labels if has_labels else ["0", "1"])
    assert ("read as its codes (0 = …)" in str(note)) is not has_labels
