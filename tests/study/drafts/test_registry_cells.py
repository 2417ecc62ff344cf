"""Amounts in words, overflows, and Excel's numbers for dates."""

import pytest

from gossipd.inputs.preparation import NEWEST, SUBHEADINGS
from gossipd_study.choices import Choices
from gossipd_study.drafts.column_draft import job_columns
from gossipd_study.drafts.columns import drafted_columns
from gossipd_study.drafts.proposals.doubts import doubts_about
from gossipd_study.drafts.table_report import compare, describe
from learner.data.tables.files.reading import read
from learner.data.tables.matching import fit
from learner.job.columns import OwnTable

ROWS = 120


@pytest.fixture
def table(tmp_path):
    """Write a table whose first three ages are `oldest`."""

    def write(oldest="89", preparation=NEWEST, **further):
        lines = [",".join(["age", "died", *further])]
        for row in range(ROWS):
            age = oldest if row < 3 else 40 + row * 7 % 50
            cells = [age, "yes" if row % 3 else "no", *(make(row) for make in further.values())]
            lines.append(",".join(map(str, cells)))
        (tmp_path / "a.csv").write_text("\n".join(lines), encoding="utf-8")
        return read(str(tmp_path / "a.csv"), preparation=preparation)

    return write


def drafted(table, own=None, **kinds):
    return drafted_columns(table, ["died"], "", own or OwnTable(), least=10, choices=Choices(kinds))


@pytest.mark.parametrize(
    "cell", ["90+", "90 or older", "über 89", "90歳以上", "90-99", "≥90 ans", "<LOD", "1e+300"]
)
def test_a_cell_that_may_mean_an_amount_is_a_question(table, cell):
    columns = job_columns(drafted(table()))
    assert f"{cell} (3 rows)" in str(drafted(table(cell))["age"].stops)
    assert "may mean an amount" in "".join(describe(table(cell), "a.csv").lines())
    assert not compare(table(cell), "a.csv", columns, OwnTable()).fits
    doubts = doubts_about("age", table(cell).columns["age"], columns["age"], {})
    assert [doubt.cell for doubt in doubts] == [cell]

    assert "may mean an amount" in str(fit(table(cell), columns).problems)
    stored_job = fit(table(cell, SUBHEADINGS), columns)
    assert not stored_job.problems
    assert "may mean an amount" in str(stored_job.notes)

    as_number = OwnTable(values={"age": {"90": cell}})
    assert fit(table(cell), columns, as_number).values["age"][0] == 90
    for own in (as_number, OwnTable(missing={"age": [cell]})):
        assert compare(table(cell), "a.csv", columns, own).fits
        assert not drafted(table(cell), own)["age"].stops


@pytest.mark.parametrize("cell", [">89", "≥90", "<5", "unknown", "haemolysed", "NA", "7..5"])
def test_limits_and_missing_values_are_no_question(table, cell):
    assert not drafted(table(cell))["age"].stops
    assert compare(table(cell), "a.csv", job_columns(drafted(table())), OwnTable()).fits


@pytest.mark.parametrize(
    ("heading", "first", "step", "is_asked"),
    [
        ("surgery", 44000, 11, True),
        ("Geburtsdatum", 9000, 170, True),
        ("income", 20000, 410, False),
        ("days to date", 100, 11, False),
    ],
)
def test_excels_numbers_for_dates_are_a_question(table, heading, first, step, is_asked):
    with_days = table(**{heading: lambda row: first + step * (row * 37 % 101)})
    column = drafted(with_days)[heading]
    assert (column.question is not None, column.is_input) == (is_asked, not is_asked)
    assert drafted(with_days, **{heading: "number"})[heading].is_input
