"""Arms, rates, late entry and small sites, against fits of the pooled rows."""

from dataclasses import asdict, astuple

import numpy as np
import pytest

from gossipd_study.answer.in_short import cautions, of_study
from gossipd_study.commands.results import shown
from gossipd_study.report.codebook import with_codebook
from learner.schema import SchemaError
from tests.study.statistics.site_tables import OUTCOMES, answer, cohort
from tests.study.statistics.test_regression import GROUP, logistic

ARM = {"arm": {"kind": "category", "values": ["drug", "placebo", "rare"]}}
PLAN = {"compare": "arm", "references": {"arm": "placebo"}, "terms": ["age"], "only": True}


def trial(sizes=(90, 70, 80)):
    data = cohort(sizes)
    data["arm"] = np.random.default_rng(1).choice(["drug", "placebo"], sum(sizes))
    return data


def compared(folder, data, kind="logistic", columns=None, **settings):
    return answer(folder, data, kind, columns=ARM | (columns or {}), **(PLAN | settings))


def design(data, sites=None):
    sites = data["site"] if sites is None else sites
    return np.column_stack([data["arm"] == "drug", data["age"], sites[:, None] == np.unique(sites)])


def only(data, chosen):
    return {name: column[chosen] for name, column in data.items()}


def as_json(result):
    return asdict(result) | {"sites": ["A", "B", "C"], "masked": True}


def text_of(result):
    return " ".join(shown(as_json(result)).split())


def assert_first_agrees(terms, pooled):
    expected = [pooled.params[0], *pooled.conf_int()[0], pooled.pvalues[0]]
    term = terms[0]
    assert [term.estimate, term.low, term.high, term.p] == pytest.approx(expected, rel=1e-5)


@pytest.mark.parametrize("kind", ["logistic", "linear", "poisson"])
@pytest.mark.parametrize("has_few_clusters", [False, True])
def test_crude_and_adjusted_agree_with_statsmodels(tmp_path, kind, has_few_clusters):
    sm = pytest.importorskip("statsmodels.api")
    data = trial()
    data["age"][::7] = np.nan
    data["patient"] //= 5
    data["years"] = np.linspace(1e5, 9e5, 240)
    columns = {"years": {"spread": 1e6}} | (GROUP if has_few_clusters else {})
    exposure = "years" if kind == "poisson" else ""
    result = compared(tmp_path, data, kind, columns, exposure=exposure, least=2)

    data = only(data, ~np.isnan(data["age"]))
    y = data[next(iter(OUTCOMES[kind]))]
    model = {"logistic": sm.Logit, "linear": sm.OLS, "poisson": sm.Poisson}[kind]
    offset = {"exposure": data["years"] / 1e6} if exposure else {}
    errors = {}
    if has_few_clusters:
        errors = {"cov_type": "cluster", "cov_kwds": {"groups": data["patient"]}, "use_t": True}
    assert_first_agrees(result.regression, model(y, design(data), **offset).fit(**errors))
    x = np.column_stack([data["arm"] == "drug", np.ones(len(y))])
    comparison = result.regression_fit.comparison
    assert_first_agrees(comparison.crude, model(y, x, **offset).fit(**errors))
    assert "Adjusted for: age, site." in text_of(result)
    if kind == "logistic" and has_few_clusters:
        drug = comparison.arms[1]
        difference = sm.OLS(y, x).fit(**errors).conf_int()[0]
        assert astuple(drug.risk_difference)[1:] == pytest.approx(difference)
        ratio = np.exp(sm.Poisson(y, x).fit(**errors).conf_int()[0])
        assert astuple(drug.risk_ratio)[1:] == pytest.approx(ratio)


def test_risks_agree_with_statsmodels(tmp_path):
    proportion = pytest.importorskip("statsmodels.stats.proportion")
    data = trial()
    drug = compared(tmp_path, data).regression_fit.comparison.arms[1]
    counts = []
    for arm in ("drug", "placebo"):
        counts += [data["ill"][data["arm"] == arm].sum(), (data["arm"] == arm).sum()]
    risk = proportion.proportion_confint(*counts[:2], method="wilson")
    ratio = proportion.confint_proportions_2indep(*counts, compare="ratio", method="log")
    difference = proportion.confint_proportions_2indep(*counts, method="newcomb")
    assert astuple(drug.risk)[1:] == pytest.approx(risk)
    assert astuple(drug.risk_ratio)[1:] == pytest.approx(ratio)
    assert astuple(drug.risk_difference)[1:] == pytest.approx(difference)


def test_late_entry_agrees_with_statsmodels_and_counts_rows_without_time_at_risk(tmp_path):
    sm = pytest.importorskip("statsmodels.api")
    data = trial()
    data["start"] = np.floor(data["days"] * np.random.default_rng(2).random(240))
    data["start"][:4] = data["days"][:4] + np.array([0, 0, 1, np.nan])
    result = compared(tmp_path, data, "cox", {"start": {"spread": 20}}, entry="start")
    assert "is missing (1) or equal to days (2) or after days (1)." in text_of(result)
    data = only(data, slice(4, None))
    # In statsmodels, a row is at risk at its entry too.
    options = {"entry": data["start"] + 0.5, "strata": data["site"], "ties": "efron"}
    for terms in (result.regression, result.regression_fit.comparison.crude):
        x = design(data)[:, : len(terms)]
        assert_first_agrees(terms, sm.PHReg(data["days"], x, data["ill"], **options).fit())


def test_splitting_rows_changes_no_estimate_and_no_robust_error(tmp_path):
    data = trial() | {"patient": np.arange(240), "start": np.zeros(240)}
    whole = compared(tmp_path, data, "cox", robust_errors=True).regression[0]
    first = data | {"days": data["days"] / 2, "ill": np.zeros(240)}
    second = data | {"start": data["days"] / 2}
    split = {name: np.append(first[name], second[name]) for name in data}
    columns = GROUP | {"start": {"spread": 20}}
    result = compared(tmp_path, split, "cox", columns, entry="start")
    assert astuple(result.regression[0]) == pytest.approx(astuple(whole))
    assert "overlap" not in text_of(result)
    assert of_study(as_json(result)).tone == "good"

    short = of_study(as_json(compared(tmp_path, split, "cox", GROUP)))
    assert short.tone == "attention"
    assert "late entry" in short.sentences[1]
    split["start"][-1] = 0
    assert "overlap" in text_of(compared(tmp_path, split, "cox", columns, entry="start"))


def test_only_an_exposure_gives_a_rate_ratio(tmp_path):
    data = trial() | {"personYears": np.append([0, 0, -1, np.nan], np.linspace(1, 2, 236))}
    columns = {"personYears": {}}
    rates = compared(tmp_path, data, "poisson", columns, exposure="personYears")
    assert rates.regression_fit.records == 236
    assert "is missing (1) or zero (2) or negative (1)." in text_of(rates)
    assert "rate ratio" in text_of(rates)

    counts = answer(tmp_path, data, "poisson", columns=columns)
    assert "rate ratio" not in text_of(counts)
    stored = as_json(counts)
    assert "mislead if personYears" in of_study(stored).sentences[-1]
    stored["notes"] = []  # as 0.3.0 stored it
    del stored["regression_fit"]["likely_follow_up"]
    assert "statistics.exposure" in str(cautions(stored)[0])


@pytest.mark.parametrize("value", ["rare", "typo"])
@pytest.mark.parametrize("sizes", [(200, 200), (130, 130, 140)])
def test_a_small_arm_is_left_out_and_never_merged(tmp_path, value, sizes):
    data = trial(sizes)
    expected = compared(tmp_path, only(data, slice(3, None)))
    data["arm"][:3] = value
    result = compared(tmp_path, data, table_one=True)
    assert result.regression[0].estimate == pytest.approx(expected.regression[0].estimate)
    assert result.regression_fit.comparison.arms == expected.regression_fit.comparison.arms
    assert result.table_one.records[0] == 397
    assert "of arm" in result.notes[0]
    data["arm"][3:] = "drug"
    assert "fewer than two values of arm" in compared(tmp_path, data).regression_fit.failure


def test_an_arm_with_few_complete_rows_is_left_out_too(tmp_path):
    data = trial()
    data["arm"][::4] = "rare"
    data["age"][12::4] = np.nan
    result = compared(tmp_path, data)
    assert result.regression_fit.records == 180
    assert "leaves out the arm arm=rare" in text_of(result)


def test_a_trial_of_few_clusters_gets_the_t_test_of_their_means(tmp_path):
    data = trial((80, 80, 80))
    data["patient"] //= 10
    data["arm"] = np.where(data["patient"] % 2, "drug", "placebo")
    result = compared(tmp_path, data, "linear", GROUP, terms=["arm"], least=0)
    means = only(data, slice(None, None, 20)) | {"level": data["level"].reshape(12, 20).mean(1)}
    exact = compared(tmp_path, means, "linear", terms=["arm"], least=0).regression[0]
    assert result.regression[0].standard_error == pytest.approx(exact.standard_error, rel=0.01)
    assert result.regression[0].degrees_of_freedom == exact.degrees_of_freedom == 8
    assert "1.375 times the clustered variance" in text_of(result)


def test_arms_that_never_meet_within_a_site_have_only_crude_estimates(tmp_path):
    data = trial()
    data["arm"][data["arm"] == "placebo"] = "rare"
    data["arm"][:90] = "placebo"
    result = compared(tmp_path, data, least=0)
    assert "cannot be told apart" in of_study(as_json(result)).sentences[0]
    assert len(result.regression_fit.comparison.crude) == 2


@pytest.mark.parametrize("column", ["arm", "treated"])
def test_the_report_keeps_the_estimates_of_arms_that_it_relabels(tmp_path, column):
    data = trial()
    data["treated"] = np.where(data["arm"] == "drug", "yes", "no")
    columns = {"treated": {"kind": "yes/no"}}
    plain = as_json(compared(tmp_path, data, columns=columns, compare=column, references={}))
    labels = {"drug": "aspirin", "yes": "aspirin"}
    relabelled = with_codebook(plain, {column: {"description": "treatment", "labels": labels}})
    assert of_study(relabelled).figures[0].value == of_study(plain).figures[0].value
    assert "aspirin" in of_study(relabelled).sentences[0]
    assert "no estimate" not in shown(relabelled)


def test_few_events_in_an_arm_are_withheld_with_the_crude_estimate(tmp_path):
    data = trial()
    data["ill"][np.flatnonzero(data["arm"] == "drug")[6:]] = 0
    result = compared(tmp_path, data)
    assert result.regression_fit.comparison.arms == result.regression_fit.comparison.crude == []
    assert "are lower with arm=drug against placebo" in of_study(as_json(result)).sentences[0]
    assert "statistics.least_records" in text_of(result)


def test_numbers_can_be_arms_and_either_value_the_event(tmp_path):
    data = trial()
    usual = compared(tmp_path, data).regression[0]
    data["arm"] = 1 + (data["arm"] == "placebo")
    columns = {"arm": {"levels": [1, 2]}}
    result = compared(tmp_path, data, columns=columns, references={"arm": "2"}, event="no")
    assert result.regression[0].estimate == pytest.approx(-usual.estimate)
    assert of_study(as_json(result)).sentences[0].startswith("The odds of ill=no are")
    data["arm"][::4] = 3
    unlisted = compared(tmp_path, data, columns=columns, references={"arm": "2"})
    assert list(unlisted.regression_fit.comparison.terms) == ["1", "3"]


@pytest.mark.parametrize("kind", ["logistic", "poisson", "cox"])
def test_a_small_site_without_events_stops_no_secure_regression(tmp_path, kind):
    data = trial((90, 70, 80, 4))
    data["ill"][240:] = 0
    data["visits"][240:] = 0
    result = compared(tmp_path, data, kind, secure=True)
    others = compared(tmp_path, only(data, slice(240)), kind)
    assert result.regression[0].estimate == pytest.approx(others.regression[0].estimate)
    assert sum(arm.records for arm in result.regression_fit.comparison.arms) == 244
    assert result.notes == others.notes


def test_beside_only_two_others_it_shares_their_intercept(tmp_path):
    data = trial((120, 120, 4))
    data["ill"][240:] = 0
    result = compared(tmp_path, data, secure=True)
    estimates, _ = logistic(design(data, np.zeros(244)), data["ill"])
    assert result.regression[0].estimate == pytest.approx(estimates[0])
    assert "not adjusted for the site" in text_of(result)
    assert compared(tmp_path, data, "cox", secure=True).regression_fit.failure


def test_many_small_sites_share_the_first_large_ones_intercept(tmp_path):
    data = trial((8, 8, 8, 8, 1, 60, 60, 60, 60))
    data["ill"][:8] = 0
    result = compared(tmp_path, data, secure=True)
    estimates, covariance = logistic(design(data, np.maximum(data["site"], 5)), data["ill"])
    assert result.regression[0].estimate == pytest.approx(estimates[0])
    assert result.regression[0].standard_error ** 2 == pytest.approx(covariance[0, 0])
    assert "share one intercept: A; B; C; D; E; F." in text_of(result)
    data["ill"][:33] = np.arange(33) == 9  # F could subtract its own, and read this patient's
    assert not compared(tmp_path, data).regression_fit.shared_intercept


@pytest.mark.parametrize(
    ("kind", "settings", "problem"),
    [
        ("logistic", {"compare": "age"}, "no input with a few values"),
        ("linear", {"exposure": "age"}, "is for poisson"),
        ("poisson", {"exposure": "ward"}, "no numeric input"),
        ("poisson", {"exposure": "age", "only": False}, "statistics.only"),
        ("cox", {"entry": "age", "curves": True}, "curves would ignore it"),
    ],
)
def test_a_question_that_does_not_suit_the_job_is_refused(tmp_path, kind, settings, problem):
    with pytest.raises(SchemaError, match=problem):
        compared(tmp_path, trial(), kind, **settings)
