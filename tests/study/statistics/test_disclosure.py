"""Each site checks its own part, and the study goes on with coarser figures."""

from dataclasses import asdict

import numpy as np
import pytest

from gossipd_study.answer.earlier_forms import completed
from gossipd_study.report.table_one import table_one
from gossipd_study.statistics.computation import Group, run_together
from gossipd_study.statistics.disclosure import exposed
from learner.errors import LearnerError
from tests.study.statistics.site_tables import answer, cohort
from tests.study.statistics.test_regression import GROUP, assert_agrees, design, logistic


def test_a_cell_is_exposed_if_any_site_is_left_with_few_patients():
    random = np.random.default_rng(0)
    for count in range(2, 6):
        sites = tuple("ABCDE"[:count])
        parts = random.choice([0, 0, 1, 4, 5, 9, 10, 40], (count, 300))
        rests = parts.sum(0) - parts
        checks = [exposed(list(own), Group(sites, at, 10)) for at, own in enumerate(parts)]
        for result in run_together(checks):
            assert result.tolist() == ((rests > 0) & (rests < 10)).any(0).tolist()


def test_one_of_two_sites_says_neither_which_cell_is_small_nor_how_small():
    group = Group(("A", "B"), 1, 10)
    assert [next(exposed([cells], group)).tolist() for cells in ([79, 1], [9, 71])] == [[1], [1]]


def test_an_ordinary_study_of_two_sites_is_exact(tmp_path):
    data = cohort((200, 200))
    result = answer(tmp_path, data, table_one=True)
    names, x = design(data, "B")
    assert_agrees(result, names, *logistic(x, data["ill"]))
    assert not result.notes
    older = answer(tmp_path, data, table_one=True, version=1)
    assert result.table_one.columns[::2] == older.table_one.columns[::2]  # age and ward


def test_a_single_death_leaves_an_undivided_table(tmp_path):
    data = cohort((200, 80))
    data["ill"][200:] = np.arange(80) == 0
    result = answer(tmp_path, data, table_one=True)
    assert result.table_one.records == [280]
    assert result.table_one.columns[0].summaries[0].mean == pytest.approx(data["age"].mean())
    assert "coarser" in result.notes[0]
    assert not result.regression
    with pytest.raises(LearnerError, match="upgrade both sites"):
        answer(tmp_path, data, table_one=True, version=1)


def test_the_rows_of_one_patient_count_once(tmp_path):
    data = cohort((200, 80))
    data["ill"][200:] = np.arange(80) < 12
    assert len(answer(tmp_path, data, table_one=True).table_one.groups) == 3
    assert answer(tmp_path, data, table_one=True, columns=GROUP).table_one.groups == ["all"]


@pytest.mark.parametrize("sizes", [(200, 200), (200, 200, 200)])
def test_a_rare_value_shares_a_term_and_a_rare_flag_has_none(tmp_path, sizes):
    data = cohort(sizes)
    data["ward"][0] = "south"
    data["flag"] = (data["patient"] == 7).astype(int)
    result = answer(tmp_path, data, columns={"flag": {"kind": "yes/no"}})
    ward = result.regression[2]
    assert " or south" in ward.term + ward.reference
    assert "not adjusted for flag" in result.notes[0]
    indicator = np.isin(data["ward"], ward.term.removeprefix("ward=").split(" or "))
    x = np.column_stack([indicator, np.delete(design(data, "BC"[: len(sizes) - 1])[1], [2, 3], 1)])
    assert ward.estimate == pytest.approx(logistic(x, data["ill"])[0][0])


def test_a_value_that_three_sites_have_keeps_its_term_if_it_is_not_rare(tmp_path):
    data = cohort()
    data["ward"][[0, 1, 90, 91]] = "south"
    names, x = design(data)
    assert_agrees(answer(tmp_path, data), names, *logistic(x, data["ill"]))


@pytest.mark.parametrize(
    ("sizes", "kind"), [((200, 200), "logistic"), ((200, 200), "cox"), ((99, 99, 202), "linear")]
)
def test_table_one_and_the_regression_do_not_differ_by_one_row(tmp_path, sizes, kind):
    data = cohort(sizes)
    data["age"][-1] = np.nan
    result = answer(tmp_path, data, kind, table_one=True)
    assert result.table_one.records[0] == result.regression_fit.records == 399
    assert "complete records" in result.notes[-1]
    assert result.regression


@pytest.mark.parametrize("kind", ["logistic", "cox"])
def test_the_words_are_the_same_whatever_a_small_sites_outcomes(tmp_path, kind):
    words = []
    for deaths in (0, 1, 4):
        data = cohort((4, 90, 90, 150))
        data["ill"][:4] = np.arange(4) < deaths
        result = answer(tmp_path, data, kind)
        assert len(result.regression) == 4
        words.append((result.notes, result.regression_fit.not_estimated))
    assert words[0] == words[1] == words[2]


def test_beside_an_old_site_the_effect_of_few_events_is_withheld_too(tmp_path):
    data = cohort()
    data["ill"][90:160] = np.arange(70) == 0
    result = answer(tmp_path, data, version=1)
    assert "withheld" in result.regression_fit.not_estimated["site=B"]


@pytest.mark.parametrize("version", [1, 2, 3])
def test_the_report_rounds_long_quartiles_and_says_so(tmp_path, version):
    data = cohort((91, 70, 80))
    data["cost"] = 5_551_237 + 1001 * np.arange(-120, 121)
    result = answer(
        tmp_path,
        data,
        columns={"cost": {"typical": 5.5e6, "spread": 1e5}},
        table_one=True,
        version=version,
    )
    (table,) = table_one(completed(asdict(result)))
    assert "≈5551000 (5491000 to 5611000)" in [row[1] for row in table.rows]
    assert "quartiles of cost are rounded" in table.note
