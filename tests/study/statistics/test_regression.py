"""Regressions from totals, against fits of the pooled rows."""

import numpy as np
import pytest
from scipy import optimize, special

from tests.study.statistics.site_tables import OUTCOMES, answer, cohort

GROUP = {"patient": {"kind": "group"}}


def design(data, sites="BC", intercept=True):
    columns = {"age": data["age"], "cost": data["cost"] - 1e6}
    columns |= {f"ward={ward}": data["ward"] == ward for ward in ("north", "south")}
    columns |= {"intercept": np.ones(len(data["age"]))} if intercept else {}
    columns |= {f"site={site}": data["site"] == "ABC".index(site) for site in sites}
    return [*columns], np.column_stack([*columns.values()])


def assert_agrees(found, names, estimates, covariance, rel=1e-6):
    raw = np.eye(len(names))  # undoes the centring of cost
    if "intercept" in names:
        raw[names.index("intercept"), 1] = -1e6
    errors = np.sqrt(np.diag(raw @ np.asarray(covariance) @ raw.T))
    assert [one.term for one in found.regression] == names
    assert [one.estimate for one in found.regression] == pytest.approx(raw @ estimates, rel=rel)
    assert [one.standard_error for one in found.regression] == pytest.approx(errors, rel=rel)


def logistic(x, y, *, firth=False):
    def covariance(b):
        return np.linalg.inv(x.T * special.expit(x @ b) * special.expit(-x @ b) @ x)

    def score(b):
        p = special.expit(x @ b)
        return x.T @ (y - p + firth * p * (1 - p) * (x @ covariance(b) * x).sum(1) * (0.5 - p))

    b = optimize.root(score, np.zeros(x.shape[1]), method="lm", tol=1e-14).x
    return b, covariance(b)


@pytest.mark.parametrize("kind", ["logistic", "linear", "poisson"])
@pytest.mark.parametrize("errors", ["nonrobust", "HC0", "cluster"])
@pytest.mark.parametrize("sites", ["BC", ""])
def test_regressions_agree_with_statsmodels(tmp_path, kind, errors, sites):
    sm, data = pytest.importorskip("statsmodels.api"), cohort()
    names, x = design(data, sites)
    model = {"logistic": sm.Logit, "linear": sm.OLS, "poisson": sm.Poisson}[kind]
    groups = {"cov_kwds": {"groups": data["patient"]}} if errors == "cluster" else {}
    pooled = model(data[next(iter(OUTCOMES[kind]))], x).fit(cov_type=errors, **groups)
    settings = {"site_effects": bool(sites), "robust_errors": errors == "HC0"}
    found = answer(tmp_path, data, kind, columns=groups and GROUP, **settings)
    assert_agrees(found, names, pooled.params, pooled.cov_params())
    age = found.regression[0]
    assert [age.low, age.high] == pytest.approx(pooled.conf_int()[0], rel=1e-5)
    assert age.p == pytest.approx(pooled.pvalues[0], rel=1e-4)


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("is_grouped", [False, True])
def test_cox_agrees_with_lifelines(tmp_path, is_grouped):
    lifelines, pandas = pytest.importorskip("lifelines"), pytest.importorskip("pandas")
    data = cohort()
    if is_grouped:  # the robust errors of lifelines ignore ties
        data["days"] += np.linspace(0, 0.5, 240)
    names, x = design(data, "", intercept=False)
    more = ["days", "ill", "site", *["patient"] * is_grouped]
    pooled = lifelines.CoxPHFitter().fit(
        pandas.DataFrame(x, columns=names).assign(**{name: data[name] for name in more}),
        "days",
        "ill",
        strata="site",
        cluster_col="patient" if is_grouped else None,
        fit_options={"precision": 1e-12, "r_precision": 1e-16},
    )
    found = answer(tmp_path, data, "cox", columns=GROUP if is_grouped else None)
    assert_agrees(found, names, pooled.params_.values, np.diag(pooled.standard_errors_**2), 1e-5)


def test_a_site_without_a_column_is_left_out_and_named(tmp_path):
    data = cohort()
    data["age"][:95] = np.nan
    names, x = design(data, "C")
    found = answer(tmp_path, data)
    assert_agrees(found, names, *logistic(x[95:], data["ill"][95:]))
    assert (found.regression_fit.records, found.regression_fit.left_out) == (145, 95)
    assert found.regression[-1].reference == "B"
    assert "learns nothing from A" in found.notes[0]


@pytest.mark.parametrize("kind", OUTCOMES)
def test_terms_that_cannot_be_estimated_do_not_change_the_others(tmp_path, kind):
    data = cohort()
    data["age"][:90] = np.nan
    more = {"twice": (data["age"] - 60) / 7, "of_site": data["site"] / 3}
    more |= {"void": np.full(240, np.nan), "same": np.full(240, 0.1)}
    found = answer(tmp_path, data | more, kind, columns={name: {} for name in more} | GROUP)
    assert found.regression_fit.not_estimated.keys() - {"site=A"} == more.keys()
    expected = [one.estimate for one in answer(tmp_path, data, kind).regression]
    assert [one.estimate for one in found.regression] == pytest.approx(expected)


@pytest.mark.parametrize("ward", ["east", "south"])
@pytest.mark.parametrize("sites", ["BC", ""])
def test_separation_gets_firths_correction(tmp_path, ward, sites):
    data = cohort()
    data["ill"][data["ward"] == ward] = 0
    names, x = design(data, sites)
    found = answer(tmp_path, data, site_effects=bool(sites))
    assert found.regression_fit.is_firth
    assert_agrees(found, names, *logistic(x, data["ill"], firth=True), rel=1e-5)


def test_complete_separation_has_finite_estimates(tmp_path):
    data = cohort()
    found = answer(tmp_path, data | {"ill": (data["age"] > 60) * 1})
    assert found.regression_fit.is_firth
    assert 0 < found.regression[0].low < found.regression[0].high < 10


@pytest.mark.parametrize(("kind", "outcome"), [("cox", "ill"), ("poisson", "visits")])
def test_beside_an_infinite_estimate_the_others_are_at_their_limits(tmp_path, kind, outcome):
    data = cohort()
    data[outcome][data["ward"] == "south"] = 0
    found = answer(tmp_path, data, kind)
    assert "infinite" in found.regression_fit.not_estimated["ward=south"]
    rest = answer(tmp_path, {n: one[data["ward"] != "south"] for n, one in data.items()}, kind)
    expected = [one.estimate for one in rest.regression]
    assert [one.estimate for one in found.regression] == pytest.approx(expected)


def test_a_site_with_one_outcome_has_no_effect(tmp_path):
    data = cohort()
    data["ill"][data["site"] == 1] = 1
    (names, x), rest = design(data, "C"), data["site"] != 1
    found = answer(tmp_path, data)
    estimates, covariance = logistic(x[rest], data["ill"][rest])
    assert_agrees(found, names[:4], estimates[:4], covariance[:4, :4])
    assert "a site whose rows all have the same outcome" in found.notes[0]


def test_one_of_two_sites_needs_three_rows_for_each_term(tmp_path):
    found = answer(tmp_path, cohort((14, 90)), "linear", least=2)
    assert not found.regression
    assert "fewer at A" in found.regression_fit.failure
    assert answer(tmp_path, cohort((15, 90)), "linear", least=2).regression


def test_a_small_site_counts_but_its_effect_is_withheld(tmp_path):
    fit = answer(tmp_path, cohort((5, 60, 90)), "linear").regression_fit
    assert fit.records == 155
    assert "withheld" in fit.not_estimated["site=A"]


def test_a_huge_number_costs_only_its_column(tmp_path):
    data = cohort()
    data["age"][3] = 1e30
    found = answer(tmp_path, data, table_one=True, references={"ward": "north"})
    assert "too large" in found.regression_fit.not_estimated["age"]
    assert [one.term for one in found.regression[:3]] == ["cost", "ward=east", "ward=south"]
    assert found.table_one.columns[0].summaries == [None] * 3


@pytest.mark.parametrize("ward", ["east", "south"])
def test_robust_errors_do_not_collapse_under_separation(tmp_path, ward):
    data = cohort()
    data["ill"][data["ward"] == ward] = 0
    usual, robust = (answer(tmp_path, data, robust_errors=one).regression for one in (False, True))
    assert len(usual) == 7
    assert all(r.standard_error >= u.standard_error for r, u in zip(robust, usual, strict=True))


@pytest.mark.parametrize("kind", ["logistic", "cox"])
def test_a_regression_needs_enough_events(tmp_path, kind):
    few, enough = (cohort() | {"ill": (np.arange(240) % every == 0) * 1} for every in (24, 15))
    assert "under 10 records" in answer(tmp_path, few, kind).regression_fit.failure
    assert answer(tmp_path, enough, kind).regression_fit.events == 16


@pytest.mark.parametrize(
    ("rows", "secure", "rule"),
    [(4, False, "share.least_records"), (50, True, "secure aggregation")],
)
def test_no_protected_site_is_the_difference_of_two_totals(tmp_path, rows, secure, rule):
    data = cohort((rows, 70, 80, 60))
    assert answer(tmp_path, data, "linear", secure=secure).regression
    data["age"][:rows] = np.nan
    result = answer(tmp_path, data, secure=secure, table_one=True)
    assert result.regression
    assert result.table_one.records[0] == result.regression_fit.records == 210
    data["site"] = np.minimum(data["site"], 2)
    failure = answer(tmp_path, data, "linear", secure=secure).regression_fit.failure
    assert f"totals without A would reveal sums that {rule} protects" in failure


def test_a_code_for_missing_values_is_pointed_out(tmp_path):
    data = cohort()
    assert not answer(tmp_path, data).notes
    data["age"][100] = 999
    assert "used as they are, in: age." in answer(tmp_path, data).notes[0]


def test_the_number_of_events_does_not_tell_the_outcome_of_a_row_that_is_left_out(tmp_path):
    data = cohort()
    data["age"][100] = np.nan
    fit = answer(tmp_path, data).regression_fit
    assert (fit.failure, fit.left_out, fit.events) == ("", 1, None)
