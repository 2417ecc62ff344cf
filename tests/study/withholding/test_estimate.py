"""The estimate of what a study's statistics will withhold, and its stand-ins for the sites."""

import numpy as np
import pytest

from gossipd_study.drafts.drafted_job import draft_job
from gossipd_study.statistics.rows import Rows, Variable
from gossipd_study.thresholds import EstimateWithholding, offered_thresholds
from gossipd_study.withholding import estimate as withholding
from gossipd_study.withholding import stand_ins
from gossipd_study.withholding.stand_ins import StandIns
from learner.job.columns import Column, OwnTable
from tests.study.drafts.tables import AGES, ROWS, write_table

CELLS = {
    "age": AGES,
    "ill": ["yes", "no", "no", "yes", "no", "no", "no"],
    "ward": ["east", "north"],
    "allergy": ["no"] * 39 + ["yes"],
}


@pytest.fixture
def estimate(tmp_path):
    def estimated(cells=CELLS, rows=0, **options):
        source = write_table(tmp_path / "a.csv", cells)
        options = {"sites": ["A", "B"], "statistics": True} | options
        job = draft_job(source, ["ill"], "", OwnTable(), 2, **options)
        question = EstimateWithholding(source, {}, job, offered_thresholds(10), rows)
        return withholding.estimate(question)

    return estimated


@pytest.mark.parametrize(
    ("own", "asked", "expected"),
    [
        (10, 0, [(0, 10), (5, 5), (1, 1)]),
        (20, 3, [(0, 20), (10, 10), (5, 5), (3, 3), (1, 1)]),
        (5, 5, [(0, 10), (5, 5), (1, 1)]),  # the other sites have the default
        (10, 15, [(0, 10), (15, 10), (5, 5), (1, 1)]),  # a request raises no threshold
    ],
)
def test_the_choices_follow_the_owners_own_threshold(own, asked, expected):
    offers = offered_thresholds(own, asked)
    assert [(offer["least_records"], offer["threshold"]) for offer in offers] == expected
    assert all("Each owner must" in offer["reveals"] for offer in offers[1:])


def test_a_rare_value_is_withheld_unless_the_threshold_is_one(estimate):
    result = estimate()
    assert result == estimate()
    default, _, exact = result["thresholds"]
    assert default["columns"] == ["allergy"]
    assert 0 < default["withheld_cells"] < default["cells"]
    assert (default["regression"], default["curves"]) == ("coarser", "")
    assert (exact["withheld_cells"], exact["columns"], exact["regression"]) == (0, [], "complete")


def test_a_value_that_loses_its_line_is_called_merged(estimate):
    wards = ["east"] * 20 + ["north"] * 20 + ["west"] * 19 + ["attic"]
    default, *_ = estimate({"age": AGES, "ill": CELLS["ill"], "ward": wards})["thresholds"]
    assert "Values are merged, and lose their own lines, in ward." in default["sentences"]


def test_the_expected_sizes_decide(estimate):
    sites = ["A", "B", "C"]
    assert not estimate(rows=10**9, sites=sites)["thresholds"][0]["columns"]
    assert estimate(rows=ROWS + 4, sites=sites)["thresholds"][0]["regression"] == "missing"
    assert "more than your 120 records" in estimate(rows=ROWS)["basis"]


def test_curves_are_coarser_and_a_wide_table_is_sampled(estimate, monkeypatch):
    monkeypatch.setattr(withholding, "MAX_OTHER_COLUMNS", 0)
    cells = CELLS | {"days": [10 + row * 37 % 900 for row in range(ROWS)], "dose": [1, 5, 9, ""]}
    result = estimate(cells, time="days")
    assert [row["curves"] for row in result["thresholds"]] == ["coarser", "coarser", "complete"]
    assert "It has tried 5 of 6 columns" in result["basis"]


def rows_with_a_rare_value(count, ids=None):
    column = Column("yes/no")
    variables = {
        "ill": Variable(column, np.arange(count) % 2.0, column.classes),
        "rare": Variable(column, (np.arange(count) < 6).astype(float), column.classes),
    }
    return Rows(variables, ids)


def test_a_large_site_is_thinned_but_keeps_its_small_cells():
    sites = StandIns(rows_with_a_rare_value(100_000), by="ill", terms=(), threshold=10)
    founder, other = sites.draw(others=1, size_ratio=1, seed=0)
    assert max(len(founder), len(other)) < 2 * stand_ins.USUAL_ROWS
    assert founder.variables["rare"].values.sum() == 6
    assert 0 < other.variables["rare"].values.sum() < 15


def test_each_copy_of_a_patient_is_a_new_patient_with_all_rows():
    rows = rows_with_a_rare_value(60, ids=7 * (np.arange(60) // 3))
    founder, other = StandIns(rows, by="ill", terms=(), threshold=10).draw(1, 4, seed=0)
    assert founder.patients == 20
    assert other.patients > 40
    assert set(np.unique(other.ids, return_counts=True)[1]) == {3}
