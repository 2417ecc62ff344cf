"""With the threshold 1, Table 1 and the curves are those of the pooled rows. So is the median
follow-up with any threshold."""

from dataclasses import asdict, astuple

import numpy as np
import pytest

from gossipd_study.answer.in_short import of_study
from gossipd_study.answer.stored import as_json
from gossipd_study.commands.results import shown
from gossipd_study.report.table_one import table_one
from learner.protocol.totals import CHECKED_PARTS
from tests.study.statistics.site_tables import answer, cohort

CURVES = {"regression": "none", "curves": True}
IN_DAYS = {"days": {"predict": True, "spread": 20, "unit": "days"}}


def test_table_one_has_all_digits_and_all_values(tmp_path):
    data = cohort()
    data["cost"] = np.random.default_rng(0).normal(5e6, 1e6, 240) / 3
    data["age"][0] = 1e9
    data["age"][1:3] = np.nan
    data["lab"] = np.full(240, np.nan)
    data["lab"][np.flatnonzero(data["ill"])[0]] = -1.25
    data["ward"][[5, 100, 101]] = ["attic", "roof", "roof"]
    result = answer(tmp_path, data, columns={"lab": {}}, regression="none", table_one=True, least=1)
    age, cost, lab, ward = result.table_one.columns
    groups = [data["ill"] >= 0, data["ill"] == 0, data["ill"] == 1]
    for column in (age, cost):
        for summary, missing, rows in zip(column.summaries, column.missing, groups, strict=True):
            numbers = data[column.column][rows]
            assert missing == np.isnan(numbers).sum()
            numbers = numbers[~np.isnan(numbers)]
            expected = [numbers.mean(), numbers.std(ddof=1), *np.percentile(numbers, [25, 50, 75])]
            assert astuple(summary)[:5] == pytest.approx(expected, rel=1e-12)
    assert {line.value: line.rows for line in ward.counts} == {
        value: [(data["ward"][rows] == value).sum() for rows in groups] for value in data["ward"]
    }
    assert [summary and summary.median for summary in lab.summaries] == [-1.25, None, -1.25]
    (table,) = table_one(asdict(result))
    assert not {"*", "≈"} & set(repr(table))
    assert ["lab, mean (SD)", "-1.25 (–)", "–", "-1.25 (–)"] in [row[:4] for row in table.rows]


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("settings", [{}, {"time_step": 0.01}])
def test_curves_have_each_exact_time(tmp_path, settings):
    lifelines = pytest.importorskip("lifelines")
    data = cohort()
    data["days"] = data["days"] / 1.2175 + np.arange(240) % 3 / 7
    data["ward"][np.flatnonzero(data["ill"])[0]] = "attic"
    curves = answer(tmp_path, data, "cox", curves_by="ward", least=1, **CURVES, **settings).curves
    assert curves.has_rounded_times is False
    assert {curve.value for curve in curves.curves} == set(data["ward"])
    for curve in curves.curves:
        days, ill = (data[name][data["ward"] == curve.value] for name in ("days", "ill"))
        pooled = lifelines.KaplanMeierFitter().fit(days, ill)
        times = np.unique(days[ill == 1])
        steps = [(point.time, point.survival) for point in curve.between[: len(times)]]
        expected = np.column_stack([times, pooled.survival_function_at_times(times)])
        np.testing.assert_allclose(steps, expected, rtol=1e-7)
        assert (curve.median or np.inf) == pytest.approx(pooled.median_survival_time_)
    test = lifelines.statistics.multivariate_logrank_test(data["days"], data["ward"], data["ill"])
    assert curves.log_rank.p == pytest.approx(test.p_value)
    reverse = lifelines.KaplanMeierFitter().fit(data["days"], 1 - data["ill"])
    assert curves.follow_up.median == pytest.approx(reverse.median_survival_time_)


def test_a_long_step_holds_with_the_threshold_one(tmp_path):
    curves = answer(
        tmp_path, cohort(), "cox", least=1, time_step=5, least_records=1, **CURVES
    ).curves
    assert curves.has_rounded_times
    assert curves.follow_up.median % 5 == 0


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("seed", range(16))
def test_the_median_follow_up_is_that_of_lifelines(tmp_path, seed):
    lifelines = pytest.importorskip("lifelines")
    random = np.random.default_rng(seed)
    data = cohort()
    scale = (3, 40, 400, 400)[seed % 4]  # many ties, or few
    deaths = np.ceil(random.exponential(scale, 240))
    ends = np.ceil(random.uniform(0.5, 2, 240) * scale)
    if seed % 8 == 3:  # all are censored long after the last event
        ends = np.where(deaths < scale, np.inf, 3 * ends)
        deaths[deaths >= scale] = np.inf
    data |= {"days": np.minimum(deaths, ends), "ill": (deaths <= ends) * 1.0}
    columns = {
        "days": {"predict": True, "typical": float(np.median(data["days"])), "spread": scale}
    }
    least = (10, 1)[seed // 8]
    curves = answer(tmp_path, data, "cox", columns=columns, least=least, **CURVES).curves
    reverse = lifelines.KaplanMeierFitter().fit(data["days"], 1 - data["ill"])
    assert curves.follow_up.median == reverse.median_survival_time_


def test_the_follow_up_of_few_censored_patients_is_withheld(tmp_path):
    data = cohort((200, 80))
    data["ill"][200:] = np.arange(80) > 2
    follow_up = answer(tmp_path, data, "cox", **CURVES).curves.follow_up
    assert (follow_up.median, follow_up.is_withheld) == (None, True)


def test_a_withheld_follow_up_has_a_regular_time_as_its_bound(tmp_path):
    data = cohort((50, 50)) | {"days": np.arange(1.0, 101)}
    data["ill"] = (data["days"] < 97) * 1.0
    columns = {"days": {"predict": True, "typical": 50, "spread": 50, "unit": "days"}}
    result = answer(tmp_path, data, "cox", columns=columns, **CURVES)
    text = shown(asdict(result) | {"sites": ["A", "B"], "masked": False})
    assert "Median follow-up is at least 90 days." in text


def test_both_medians_have_their_names_and_their_unit(tmp_path):
    result = answer(tmp_path, cohort(), "cox", columns=IN_DAYS, **CURVES)
    stored = asdict(result) | {"sites": ["A", "B", "C"], "masked": True}
    median = result.curves.curves[0].median
    follow_up = result.curves.follow_up.median
    text = shown(stored)
    assert "median time to the event in days (95 % interval)" in text
    assert f"Median follow-up, by the reverse Kaplan-Meier method: {follow_up:g} days." in text
    stored["curves"]["event"] = "status=dead"
    assert of_study(stored).sentences[-1] == (
        f"In 240 records and without adjustment, the median survival is {median:g} days (95 %"
        " confidence interval 23 to 38)."
    )


def test_beside_an_earlier_release_the_answer_has_no_new_key_and_the_right_labels(tmp_path):
    version = CHECKED_PARTS
    result = answer(
        tmp_path, cohort(), "cox", columns=IN_DAYS, table_one=True, version=version, **CURVES
    )
    stored = as_json(result, version) | {"sites": ["A", "B", "C"], "masked": True}
    assert not [key for key in ("merged", "is_single", "time_unit") if f"'{key}'" in repr(stored)]
    text = shown(stored)
    assert "median time to the event in days" in text
    assert "Median follow-up was not computed" in text
