"""Negative numbers in brackets or with a dash give the same table as those with a minus."""

import csv
import random

import numpy
import pytest

from gossipd.inputs.model_file import Model
from gossipd.inputs.preparation import CHECKED, SIGNED
from gossipd_study.choices import Choices
from gossipd_study.drafts.column_draft import job_columns
from gossipd_study.drafts.columns import drafted_columns
from learner.data.tables.files import sizes
from learner.data.tables.files.reading import read
from learner.data.tables.matching import fit
from learner.job.columns import Column, OwnTable
from tests.learner.data.tables.test_per_cent import excel, sheet_of, stored, text

RANDOM = numpy.random.default_rng(3)
AMOUNTS = RANDOM.normal(200, 1500, 200).round(2)
ILL = RANDOM.choice(["yes", "no"], 200)
JOB = {"x": Column(typical=0, spread=10), "ill": Column("yes/no", predict=True)}


@pytest.fixture
def table(tmp_path):
    def write(rows, *, preparation=SIGNED, delimiter=",", **options):
        with (tmp_path / "t.csv").open("w", newline="", encoding="utf-8") as file:
            csv.writer(file, delimiter=delimiter).writerows(rows)
        return read(str(tmp_path / "t.csv"), preparation=preparation, **options)

    return write


def with_outcome(cells):
    return [("x", "ill"), *zip(cells, ILL, strict=False)]


def drafted(table, **kinds):
    choices = Choices(kinds)
    return job_columns(drafted_columns(table, ["ill"], "", OwnTable(), least=10, choices=choices))


@pytest.mark.parametrize(
    ("positive", "negative"),
    [
        ("{}", "({})"),
        ("{} ", "( {} )"),
        ("${}", "(${})"),
        ("$ {}", "$ ({})"),
        ("{} €", "({} €)"),
        ("{}%", "({})%"),
        ("£{}", "-£{}"),
        ("{}", "- {}"),
        ("{}", "{}-"),
        ("{} kg", "\u2013{} kg"),
        *(("{}", dash + "{}") for dash in "\u2010\u2011\u2012\u2013\u2014"),
    ],
    ids=ascii,
)
@pytest.mark.parametrize(("thousands", "mark"), [("", "."), (",", "."), (".", ","), (" ", ",")])
def test_a_draft_reads_the_amounts(table, positive, negative, thousands, mark):
    def written(amount):
        digits = f"{abs(amount):_.2f}".replace(".", mark).replace("_", thousands)
        return (negative if amount < 0 else positive).format(digits)

    amounts = table(with_outcome(map(written, AMOUNTS)), delimiter=";")
    assert fit(amounts, drafted(amounts)).values["x"].tolist() == AMOUNTS.tolist()
    assert any("read as negative" in note for note in amounts.notes) == (
        "(" in negative or negative.endswith("-")
    )


@pytest.mark.parametrize(
    ("cells", "numbers"),
    [
        (["(3)", "(12)"], [-3, -12]),
        (["(.5)", "<\u20132", "\u20131.5e\u20131", "2E\u20131", "(0)"], [-0.5, -2, -0.15, 0.2, 0]),
    ],
)
def test_a_job_reads_its_numbers_also_in_a_few_rows(table, cells, numbers):
    assert fit(table(with_outcome(cells)), JOB).values["x"].tolist() == numbers


@pytest.mark.parametrize(
    "cells",
    [
        ["(1)", "(2)", "(3)", "unknown"],
        ["(1) never", "(2) often", "3"],
        ["1", "2+", "2", "2-", "90-"],
        ["18.5-", "25.0-", "30.0-"],
        ["home", "ward", "(4.5)"],
        ["\u20135 to 0", "0\u20135", "5\u201310"],
        ["(212) 555", "12 (3.4)", "(1.2", "(-1.2)", "7"],
    ],
)
def test_labels_ranges_and_remarks_stay_as_written(table, cells):
    assert [*table(with_outcome(cells * 9)).columns["x"]] == cells * 9


def test_labels_are_a_category_unless_their_owner_calls_them_numbers(table):
    labels = table(with_outcome(f"({1 + row % 4})" for row in range(200)))
    assert drafted(labels)["x"].values == ("(1)", "(2)", "(3)", "(4)")
    assert fit(labels, drafted(labels, x="number")).values["x"][:4].tolist() == [-1, -2, -3, -4]


def test_a_stored_job_reads_such_cells_as_missing_as_before(table):
    rows = with_outcome(["(1.5)", "\u20132", *range(40)])
    assert numpy.isnan(fit(table(rows, preparation=CHECKED), JOB).values["x"][:2]).all()
    assert fit(table(rows), JOB).values["x"][:2].tolist() == [-1.5, -2]


def test_a_sheet_may_have_a_text_in_brackets_among_its_numbers(tmp_path):
    excel(tmp_path / "t.xlsx", sheet_of([stored(4.5, 0), text("(3)"), stored(7, 0)]))
    assert [*read(str(tmp_path / "t.xlsx")).columns["share"]] == ["4.5", "-3", "7"]


def test_all_chunks_of_a_long_file_are_read_alike(table, monkeypatch):
    monkeypatch.setattr(sizes, "chunk_rows", lambda width: 20)
    cells = [*map(str, range(100)), *(f"({1 + row % 9})" for row in range(100))]
    chunks = table(with_outcome(cells), in_chunks=True).chunks()
    assert [cell for chunk in chunks for cell in chunk.columns["x"]][100:] == [
        f"-{1 + row % 9}" for row in range(100)
    ]


@pytest.mark.parametrize("negative", ["({})", "\u2013{}"], ids=ascii)
@pytest.mark.parametrize("seed", range(25))
def test_the_records_begin_where_they_do_with_a_minus(table, seed, negative):
    draw = random.Random(seed)
    width = draw.randint(1, 4)
    share = draw.choice([0.02, 0.5, 1.0])  # of negative cells below the first record
    above = draw.choice([[], [["Ledger"]], [["Unit:", "north"], ["Year:", "2024"], []]])
    names = [*"abcd"[:width], "ill"]
    amounts = [
        [
            draw.randint(11, 999) / 10 * (-1 if not row or draw.random() < share else 1)
            for _ in names
        ]
        for row in range(draw.choice([5, 60]))
    ]

    def cells_with(form):
        records = [
            [*(form.format(-one) if one < 0 else one for one in row[1:]), ILL[place]]
            for place, row in enumerate(amounts)
        ]
        columns = table([*above, names, *records]).columns
        return {name: [*map(float, columns[name])] for name in names[:-1]}, [*columns["ill"]]

    assert cells_with(negative) == cells_with("-{}")


def test_a_row_that_numbers_the_columns_is_no_record(table):
    records = [(row + 20, row / 4, row * 3) for row in range(30)]
    numbered = table([("age", "dose", "days"), ("(1)", "(2)", "(3)"), *records])
    assert len(numbered) == len(records)


def test_a_model_reads_a_row_by_its_own_version():
    columns = {
        "x": {"typical": 0, "spread": 2},
        "change": {"kind": "category", "values": ["-1", "(2)"]},
        "y": {"kind": "yes/no", "predict": True},
    }
    facts = {"columns": columns, "shape": [3], "target": "class", "outputs": 2}
    model = Model(facts | {"preparation": SIGNED}, {})
    assert model.inputs({"x": "($3.00)", "change": "\u20131"}).tolist() == [[1, 0, -1.5]]
    assert model.inputs({"x": "\u20131", "change": "(2)"}).tolist() == [[0, 1, -0.5]]
    with pytest.raises(ValueError, match="is not a number"):
        Model(facts | {"preparation": CHECKED}, {}).inputs({"x": "(3)", "change": "-1"})
