"""Table 1 and Kaplan-Meier curves from totals, and what they withhold."""

from dataclasses import asdict, astuple

import numpy as np
import pytest
from scipy import stats

from gossipd_study.report.table_one import table_one
from gossipd_study.statistics import shown_curves
from gossipd_study.statistics.computation import run_together
from gossipd_study.statistics.figures import withheld_lines
from gossipd_study.statistics.fixed_point import total_of_floats
from gossipd_study.statistics.life_table import LifeTable
from tests.study.statistics.site_tables import answer, cohort


def described(folder, data, **more):
    found = answer(folder, data, regression="none", table_one=True, **more)
    return {one.column: one for one in found.table_one.columns}


def curves(folder, data, **more):
    return answer(folder, data, "cox", regression="none", curves=True, **more).curves


def test_totals_of_floats_keep_their_digits_and_mark_what_does_not_fit():
    terms = [[1e-6 / 3, -2e26, 1.0, 1.0, np.nan]] * 63 + [[1e-6 / 3, -2e26, np.inf, 1e27, np.nan]]
    total = run_together([*map(total_of_floats, terms)])[0]
    np.testing.assert_allclose(total, [64e-6 / 3, -128e26, np.nan, np.nan, np.nan], rtol=1e-15)


def test_table_one_is_that_of_the_pooled_rows(tmp_path):
    data = cohort((90, 70, 150))
    data["age"][:90] = np.nan
    found = described(tmp_path, data)
    groups = [data["ill"] >= 0, data["ill"] == 0, data["ill"] == 1]
    for name in ("age", "cost"):
        parts = [data[name][rows & ~np.isnan(data[name])] for rows in groups]
        for one, part in zip(found[name].summaries, parts, strict=True):
            expected = [part.mean(), part.std(ddof=1), *np.percentile(part, [25, 50, 75])]
            if name == "cost":  # its numbers have nine digits
                expected[2:] = [1e6] * 3
            assert astuple(one)[:5] == pytest.approx(expected, rel=1e-10)
        assert found[name].p == pytest.approx(stats.ttest_ind(*parts[1:], equal_var=False).pvalue)
    assert found["age"].missing == [rows[:90].sum() for rows in groups]
    counts = [[(data["ward"][rows] == v).sum() for rows in groups] for v in np.unique(data["ward"])]
    assert [one.rows for one in found["ward"].counts] == counts
    assert found["ward"].p == pytest.approx(stats.chi2_contingency(np.array(counts)[:, 1:]).pvalue)


def test_three_outcomes_get_welchs_anova(tmp_path):
    oneway, data = pytest.importorskip("statsmodels.stats.oneway"), cohort()
    outcome = {"ill": {"kind": "category", "values": ["0", "1", "2"], "predict": True}}
    found = described(tmp_path, data | {"ill": data["site"]}, columns=outcome)
    assert found["age"].p == pytest.approx(oneway.anova_oneway(data["age"], data["site"]).pvalue)


@pytest.mark.parametrize(
    ("counts", "hidden"),
    [
        ([[50, 0], [10, 20]], []),
        ([[50, 60], [3, 20], [30, 30], [0, 0]], [1, 2]),
        ([[1], [1], [40], [50]], [0, 1, 2]),
        ([[3, 20], [0, 15], [40, 40]], [0, 2]),
    ],
)
def test_no_subtraction_gives_a_small_cell(counts, hidden):
    assert np.flatnonzero(withheld_lines(np.array(counts), 10)).tolist() == hidden


def test_a_rare_value_is_neither_named_nor_counted(tmp_path):
    data = cohort()
    data["ward"][:12] = "attic"  # of six patients
    ward = described(tmp_path, data, columns={"patient": {"kind": "group"}})["ward"]
    assert [one.value for one in ward.counts if one.rows == [None] * 3] == ["north", "(other)"]
    assert "attic" not in repr(ward)


def test_a_rare_value_shares_a_line_with_the_one_that_hides_it(tmp_path):
    data = cohort((90, 70, 150))
    data["ward"][:3] = "attic"
    (table,) = table_one(asdict(answer(tmp_path, data, regression="none", table_one=True)))
    lines = {row[0].strip(): row[1] for row in table.rows}
    frequent = "east"  # south is rarer, but the one site that has it could subtract it
    both = (data["ward"] == frequent).sum() + 3
    assert lines[f"{frequent} or (other)"] == f"{both} ({100 * both / 310:.1f})"
    assert not {frequent, "(other)"} & {*lines}


def test_the_mean_of_two_numbers_does_not_tell_a_small_count(tmp_path):
    data = cohort() | {"flag": (np.arange(240) % 100 == 0) * 1}
    flag = described(tmp_path, data, columns={"flag": {"levels": [0, 1]}})["flag"]
    assert (flag.summaries, flag.p, flag.counts[0].rows) == ([], None, [None] * 3)
    assert described(tmp_path, data, columns={"flag": {}})["flag"].summaries == [None] * 3


def test_a_rare_outcome_does_not_divide_the_table(tmp_path):
    data = cohort() | {"ill": (np.arange(240) % 50 == 0) * 1}
    assert len(described(tmp_path, data)["age"].summaries) == 1


@pytest.mark.filterwarnings("ignore")
def test_curves_and_log_rank_agree_with_the_libraries(tmp_path):
    lifelines, sm = pytest.importorskip("lifelines"), pytest.importorskip("statsmodels.api")
    data = cohort()
    found = curves(tmp_path, data, curves_by="ward", least=0)
    assert len(found.curves) == 3
    for curve in found.curves:
        days, ill = (data[name][data["ward"] == curve.value] for name in ("days", "ill"))
        pooled = lifelines.KaplanMeierFitter().fit(days, ill)
        assert (curve.median or np.inf, curve.events) == (pooled.median_survival_time_, ill.sum())
        assert curve.between
        for one in curve.between:
            assert one.survival == pytest.approx(pooled.predict(one.time))
        ends = lifelines.utils.median_survival_times(pooled.confidence_interval_).iloc[0].tolist()
        assert [curve.median_low or np.inf, curve.median_high or np.inf] == ends
        for time, at_risk, *figures in map(astuple, curve.points):
            expected = [pooled.predict(time), *pooled.confidence_interval_.asof(time)]
            assert at_risk == (days >= time).sum()
            assert figures == (pytest.approx(expected) if at_risk else [None] * 3)
    for test, strata in ((found.log_rank, None), (found.log_rank_within_sites, data["site"])):
        expected = sm.duration.survdiff(data["days"], data["ill"], data["ward"], strata=strata)
        assert (test.chi_square, test.p) == pytest.approx(expected)


def test_a_curve_shows_no_step_of_a_few_patients(tmp_path):
    data = cohort()
    found = curves(tmp_path, data, time_step=1e-9)
    assert found.time_step == 0.001  # a shorter one would need too long a total
    points, ended = found.curves[0].points, data["days"][data["ill"] == 1]
    points = sorted([*points, *found.curves[0].between], key=lambda one: one.time)
    events = [(ended <= one.time).sum() for one in points if one.survival is not None]
    at_risk = [one.at_risk for one in points if one.at_risk is not None]
    assert 2 < len(events) < len(points)
    assert not {*np.diff([*events, len(ended)]), *-np.diff([*at_risk, 0])} & {*range(1, 10)}


@pytest.mark.parametrize(("patients", "is_shown"), [(10, False), (100, True)])
def test_a_medians_interval_is_not_the_first_patients_time(patients, is_shown):
    table = np.arange(patients, 0, -1), np.ones(patients, np.int64)
    assert shown_curves._may_show_median_interval(LifeTable(*table), 10) == is_shown
