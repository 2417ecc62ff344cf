"""Table 1 and curves by arm. Arms are never merged."""

from dataclasses import asdict, replace

import numpy as np
import pytest

from gossipd_study.answer.effects import IGNORES_SITES, crude_sentence
from tests.study.statistics.site_tables import answer, cohort

ARM = {"arm": {"kind": "category", "values": ["placebo", "drug"]}}


def trial(folder, further, **settings):
    """Three sites of 80 patients. `further` has the rows that get other values than the job's."""
    data = cohort((80, 80, 80))
    data["arm"] = np.array(["placebo", "drug"] * 120, object)
    for value, rows in further.items():
        data["arm"][rows] = value
    return data, answer(folder, data, "cox", columns=ARM, table_one=True, curves=True, **settings)


def test_unlisted_arms_that_are_small_at_every_site_stay_apart(tmp_path):
    position = np.arange(240) % 80
    data, result = trial(tmp_path, {"A": position < 9, "B": position > 70}, compare="arm")
    arms = ["placebo", "drug", "A", "B"]
    assert result.table_one.groups[1:] == [curve.value for curve in result.curves.curves] == arms
    assert [column.column for column in result.table_one.columns] == ["age", "cost", "ward"]
    means = [summary.mean for summary in result.table_one.columns[0].summaries[1:]]
    assert means == pytest.approx([data["age"][data["arm"] == arm].mean() for arm in arms])


@pytest.mark.parametrize(
    ("value", "count", "note"),
    [("A", 6, "arm A of arm is withheld"), ("secret", 1, "form no arm"), ("", 1, "missing")],
)
def test_rows_without_a_shown_arm_are_in_no_figure(tmp_path, value, count, note):
    data, result = trial(tmp_path, {value: slice(-count, None)}, compare="arm")
    assert note in " ".join(result.notes)
    assert "secret" not in repr(result)
    others = {name: column[:-count] for name, column in data.items()}
    expected = answer(
        tmp_path, others, "cox", columns=ARM, table_one=True, curves=True, compare="arm"
    )
    assert replace(result, notes=expected.notes, page_wording=expected.page_wording) == expected


def test_a_single_shown_arm_divides_nothing(tmp_path):
    _, result = trial(tmp_path, {"placebo": slice(4, None)}, compare="arm")
    assert result.table_one.records == [curve.records for curve in result.curves.curves] == [240]
    assert "fewer than two arms" in " ".join(result.notes)


@pytest.mark.parametrize(
    ("further", "warns"),
    [({"A": [0, 1]}, False), ({"A": 0, "B": 1}, True), ({"A": 0, "B": -1}, True)],
)
def test_without_a_compared_column_merged_values_get_a_warning(tmp_path, further, warns):
    _, result = trial(tmp_path, further, regression="none")
    assert ("merged into (other), in: arm" in " ".join(result.notes)) == warns


def test_a_dose_that_only_a_partner_has_is_an_arm(tmp_path):
    data = cohort() | {"dose": np.array([0, 10] * 100 + [20, 15] * 20)}
    columns = {"dose": {"levels": [0, 10], "typical": 5, "spread": 10}}
    result = answer(tmp_path, data, columns=columns, table_one=True, compare="dose")
    assert result.table_one.groups == ["all", "0", "10", "15", "20"]


def test_an_arm_that_table_one_withholds_gets_no_estimate(tmp_path):
    others = [row for row in range(80, 240) if row not in (81, 161)]
    _, result = trial(tmp_path, {"placebo": others}, compare="arm")
    assert "arm drug of arm is withheld" in " ".join(result.notes)
    assert "arm=drug" not in [term.term for term in result.regression]


def test_arms_that_are_whole_sites_get_no_crude_headline(tmp_path):
    data = cohort((80, 80, 80, 80))
    data["arm"] = np.array(["placebo"] * 160 + ["drug"] * 160, object)
    result = answer(tmp_path, data, "logistic", columns=ARM, compare="arm")
    assert crude_sentence(asdict(result.regression_fit)) == IGNORES_SITES
