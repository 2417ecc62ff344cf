"""The founder's question, and what a draft asks instead of guessing."""

import pytest

from gossipd.inputs.columns import row_inputs
from gossipd_study.choices import AnalysisPlan, Choices
from gossipd_study.drafts.drafted_job import draft_job
from learner.data.tables.matching import fit
from learner.data.tables.source import opened
from learner.errors import LearnerError
from learner.job import columns
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml
from tests.study.drafts.tables import AGES, ROWS, write_table

ILL = ["yes", "no", "no", "yes", "no", "no", "no"]
DAYS = [10 + row * 37 % 900 for row in range(ROWS)]
RARE_ARMS = ["placebo"] * 28 + ["A", "B"]


@pytest.fixture
def notes():
    return []


@pytest.fixture
def draft(tmp_path, notes):
    def drafted(cells, outcome="ill", kind="", **options):
        notes.clear()
        source = write_table(tmp_path / "a.csv", {"age": AGES, outcome: ILL, **cells})
        options = {"sites": ["A", "B"], "statistics": True, "say": notes.append} | options
        text = draft_job(source, [outcome], kind, OwnTable(), 2, **options)
        return job_from_toml(text, source="job")

    return drafted


def test_rare_arms_are_listed_or_asked_about(draft):
    with pytest.raises(LearnerError, match="--compare arm"):
        draft({"arm": RARE_ARMS})
    job = draft({"arm": RARE_ARMS}, plan=AnalysisPlan(compare="ARM", arms=["C", "a"]))
    assert job.data.columns["arm"]["values"] == ["A", "B", "C", "placebo"]
    assert job.data.columns["arm"]["shares"].keys() == {"placebo"}
    assert job.statistics.references == {"arm": "placebo"}


@pytest.mark.parametrize(("cells", "expected"), [([0, 1], "yes"), ([1, 2, 3], "1")])
def test_numbered_arms_have_a_reference(draft, cells, expected):
    job = draft(
        {"rx": cells}, plan=AnalysisPlan(compare="rx", references={"rx": "1"}, adjust=["none"])
    )
    assert job.statistics.references == {"rx": expected}
    assert job.statistics.terms == ("rx",)


@pytest.mark.parametrize(
    ("plan", "message"),
    [
        (AnalysisPlan(compare="age"), "2 to 10 groups"),
        (AnalysisPlan(compare="ill"), "belongs to the outcome"),
        (AnalysisPlan(compare="ward"), "--arms"),
        (AnalysisPlan(compare="rx", references={"rx": "c"}), "lists no value c"),
        (AnalysisPlan(adjust=["weight"]), "no column weight"),
        (AnalysisPlan(compare="rx", entry="rx"), "two roles"),
    ],
)
def test_a_plan_that_does_not_suit_the_table_is_refused(draft, plan, message):
    with pytest.raises(LearnerError, match=message):
        draft({"rx": ["a", "b"], "ward": ["east"]}, plan=plan)


def test_no_column_is_picked_for_curves(draft):
    settings = draft({"rx": ["a", "b"], "days": DAYS}, time="days").statistics
    assert (settings.curves, settings.curves_by, settings.compare) == (True, "", "")


def test_the_event_of_two_codes_is_asked_for(draft, notes):
    draft({"ill": ["home", "transfer"]})
    assert "which is the event? The odds are those of transfer" in notes[-1]
    with pytest.raises(LearnerError, match="--event"):
        draft({"ill": [1, 2]})
    assert draft({"ill": [1, 2]}, events=["2.0"]).data.event == "2"
    assert draft({"ill": [0, 1]}, events=["0"], statistics=False).data.event == "no"


@pytest.mark.parametrize("heading", ["person_years", "Expected", "months", "catheter days"])
def test_a_count_beside_its_exposure_needs_an_answer(draft, heading):
    cells = {"infections": range(7), heading: DAYS}
    with pytest.raises(LearnerError, match="--exposure"):
        draft(cells, "infections", "number")
    job = draft(cells, "infections", plan=AnalysisPlan(exposure=heading))
    assert (job.statistics.exposure, job.statistics.terms, job.trains) == (heading, ("age",), False)
    job = draft(cells, "infections", "number", plan=AnalysisPlan(exposure="none"))
    assert (job.statistics.regression, job.statistics.exposure) == ("poisson", "")
    assert job.statistics.robust_errors


@pytest.mark.parametrize("heading", ["pain", "falls score"])
def test_a_score_is_no_count(draft, heading):
    assert draft({heading: range(50)}, heading).statistics.regression == "linear"


def test_start_and_stop_are_recognised_under_any_name(draft):
    cells = {"a": [], "b": []}
    for wait in DAYS:
        cells["a"] += [0, wait]
        cells["b"] += [wait, wait + 1 + wait * 13 % 500]
    with pytest.raises(LearnerError, match="--entry a"):
        draft(cells, time="b")
    settings = draft(cells, time="b", plan=AnalysisPlan(entry="a")).statistics
    assert (settings.entry, settings.curves, settings.only) == ("a", False, True)
    assert draft(cells, time="b", plan=AnalysisPlan(entry="none")).statistics.curves
    assert draft({"age at entry": AGES, "b": DAYS}, time="b").statistics.curves


def test_terms_keep_most_rows_unless_the_founder_names_them(draft, notes):
    cells = {"packs": [5, "", 20, "", 11, ""], "bmi": ["", *range(20, 39)]}
    assert draft(cells).statistics.terms == ("age", "bmi")
    assert "the regression keeps 114 of your 120 rows" in notes
    assert "packs" in notes[-1]
    draft(cells, plan=AnalysisPlan(adjust=["packs"]))
    assert "the regression keeps 60 of your 120 rows" in notes


def test_a_giveaway_is_used_only_if_it_is_named(draft, notes):
    assert draft({"days to ill": DAYS}).data.columns["days to ill"]["kind"] == "left out"
    assert notes[-1].startswith("open question: days to ill")
    job = draft({"days to ill": DAYS}, choices=Choices({"days to ill": "number"}))
    assert "days to ill" in job.statistics.terms


@pytest.mark.parametrize(
    ("heading", "cells", "kind"),
    [
        ("x", ["<65", ">=65"], "category"),
        ("x", ["≤ 2 cm", "> 2 cm", "unknown"], "category"),
        ("x", ["<18", ">64"] * 10 + ["18-64"], "category"),
        ("x", [">60"] * 8 + [45, 52, "<15"], "number"),
        ("diag", [9000 + day for day in DAYS], "number"),
        ("diag", [4280] * 30 + DAYS[:30], "category"),
    ],
)
def test_bands_days_and_codes_are_told_apart(draft, heading, cells, kind):
    assert draft({heading: cells}).data.columns[heading]["kind"] == kind


@pytest.mark.parametrize("tick", ["Y", "yes", "1", "x"])
def test_a_checkbox_is_asked_about_and_the_answer_holds_at_partners(draft, notes, tmp_path, tick):
    draft({"copd": [tick, "", ""]})
    assert "--column copd=checkbox" in " ".join(notes)
    job = draft({"copd": [tick, "", ""]}, choices=Choices({"copd": "checkbox"}))
    assert "the regression keeps 120 of your 120 rows" in notes
    rules = job.data.columns
    assert row_inputs(rules, {"copd": ""}) == row_inputs(rules, {"copd": "no"})

    def at_partner(cells):
        write_table(tmp_path / "b.csv", {"age": AGES, "ill": ILL, "copd": cells})
        own = OwnTable(missing={"copd": [9]})
        fitted = fit(opened(str(tmp_path / "b.csv"), own), columns.read(rules), own)
        return [f"{value:g}" for value in fitted.values["copd"][:3]]

    assert at_partner(["X", "", "NA"]) == at_partner([1, "", 9]) == ["1", "-1", "nan"]
    assert at_partner(["Y", "N", ""]) == ["1", "-1", "nan"]


@pytest.mark.parametrize("cells", [["Male"], ["Male"] * 59 + ["Female"]])
def test_both_sexes_are_listed_whether_or_not_a_few_records_have_the_second(draft, cells):
    assert draft({"sex": cells}).data.columns["sex"]["values"] == ["Female", "Male"]
