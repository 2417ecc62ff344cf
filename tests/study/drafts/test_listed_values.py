"""The founder lists and orders the values of a category."""

import pytest

from cli.gossipd import main
from gossipd_study.choices import AnalysisPlan
from gossipd_study.drafts.drafted_job import draft_job
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import job_from_file, job_from_toml
from tests.study.drafts.tables import AGES, write_table

ILL = ["yes", "no", "no", "yes", "no", "no", "no"]
STAGES = ["low"] * 20 + ["high"] * 19 + ["Middle"]


@pytest.fixture
def draft(tmp_path):
    def drafted(cells, outcome="ill", **plan):
        source = write_table(tmp_path / "a.csv", {"age": AGES, "ill": ILL, **cells})
        options = {"sites": ["A", "B"], "statistics": True, "plan": AnalysisPlan(**plan)}
        return job_from_toml(draft_job(source, [outcome], "", OwnTable(), 2, **options), source="")

    return drafted


def test_rare_and_absent_values_get_their_names_and_no_share(draft):
    job = draft({"stage": STAGES}, values={"STAGE": ["low", "middle", "high", "extreme"]})
    column = job.data.columns["stage"]
    assert column["values"] == ["low", "Middle", "high", "extreme"]
    assert column["shares"].keys() == {"low", "high"}


def test_a_rare_band_that_continues_the_scale_is_listed_without_a_share(draft):
    bands = ["under 75"] * 20 + ["75 to 84"] * 19 + ["85 and over"]
    column = draft({"band": bands}).data.columns["band"]
    assert column["values"] == ["75 to 84", "85 and over", "under 75"]
    assert "85 and over" not in column["shares"]
    chosen = draft({"band": bands}, values={"band": ["under 75", "75 to 84"]})
    assert chosen.data.columns["band"]["values"] == ["under 75", "75 to 84"]


@pytest.mark.parametrize(
    ("rare", "statistics", "remark"),
    [("85+", True, "1 rare band"), ("100-104", True, "--values"), ("85+", False, "not listed")],
)
def test_the_draft_says_what_became_of_a_rare_band(tmp_path, rare, statistics, remark):
    bands = ["<75"] * 20 + ["75-84"] * 19 + [rare]
    source = write_table(tmp_path / "a.csv", {"age": AGES, "ill": ILL, "band": bands})
    job = draft_job(source, ["ill"], "", OwnTable(), 2, sites=["A", "B"], statistics=statistics)
    assert remark in job
    assert (rare in job) == (remark == "1 rare band")


def test_another_order_changes_nothing_else(draft):
    cells = {"ward": ["east", "north", "west"]}  # equally frequent
    proposed = draft(cells)
    ordered = draft(cells, values={"ward": ["west", "north", "east"]})
    assert ordered.statistics == proposed.statistics
    column = proposed.data.columns["ward"] | {"values": ["west", "north", "east"]}
    assert ordered.data.columns == proposed.data.columns | {"ward": column}


def test_a_removed_value_is_one_of_the_others(draft):
    column = draft({"stage": STAGES}, values={"stage": ["low"]}).data.columns["stage"]
    assert column["values"] == ["low"]
    assert column["buckets"]


def test_listed_numbers_are_a_category_with_the_most_frequent_as_reference(draft):
    job = draft({"grade": [1, 2, 3, 3, 3]}, values={"grade": ["0", "1", "2", "3"]})
    assert job.statistics.references == {"grade": "3"}


def test_a_column_of_rare_values_can_be_listed(draft):
    names = [f"type {letter}" for letter in "abcdefghijklmnopqrst"]
    job = draft({"tumour": names}, values={"tumour": names[:3]}, adjust=["age"])
    assert job.data.columns["tumour"]["values"] == names[:3]


def test_all_arms_stay_listed_behind_the_ordered_ones(draft):
    job = draft({"arm": ["a", "b", "placebo"]}, compare="arm", values={"arm": ["placebo", "b"]})
    assert job.data.columns["arm"]["values"] == ["placebo", "b", "a"]


def test_an_outcome_of_three_classes_can_be_ordered(draft):
    job = draft({"pain": ["mild", "none", "bad"]}, "pain", values={"pain": ["none", "mild"]})
    assert job.data.columns["pain"]["values"] == ["none", "mild", "bad"]


@pytest.mark.parametrize(
    ("outcome", "values", "message"),
    [
        ("ill", {"stage": ["low", "LOW"]}, "listed twice"),
        ("ill", {"stage": ["low", ""]}, "missing or other"),
        ("ill", {"stage": ["(other)"]}, "missing or other"),
        ("ill", {"stage": ["x" * 201]}, "at most 200"),
        ("ill", {"stadium": ["low"]}, "no column stadium"),
        ("ill", {"smokes": ["yes", "no"]}, "always has no and yes"),
        ("place", {"place": ["ward", "home"]}, "three or more classes"),
    ],
)
def test_a_wrong_list_is_refused(draft, outcome, values, message):
    cells = {"stage": STAGES, "smokes": ["yes", "no"], "place": ["home", "ward", "ward"]}
    with pytest.raises(LearnerError, match=message):
        draft(cells, outcome, values=values)


def test_only_a_category_takes_the_flag(tmp_path):
    flags = ["--data=a.csv", "--values=age=1,2", "--column=age=number"]
    with pytest.raises(SystemExit, match="--values is for a category"):
        main(["init", str(tmp_path), *flags])


def test_init_lists_values_and_estimates_what_is_withheld(tmp_path, capfd):
    source = write_table(tmp_path / "a.csv", {"age": AGES, "ill": ILL, "stage": STAGES})
    flags = [f"--data={source}", "--predict=ill", "--sites=A,B", "--statistics"]
    flags += ['--values=stage=low, "<1, or less"', "--values=stage=Middle,high"]
    assert main(["init", str(tmp_path), *flags, "--ask-least-records=5"]) == 0
    printed = capfd.readouterr().out
    assert "5 patients (chosen)" in printed
    assert "This is an estimate" in printed
    assert "every site reads the values" in printed
    job = job_from_file(tmp_path / "job.toml")
    assert job.data.columns["stage"]["values"] == ["low", "<1, or less", "Middle", "high"]

    flags = [f"--job={tmp_path}/job.toml", f"--config={tmp_path}/gossipd.toml", "--rows=500"]
    assert main(["data", "estimate", source, *flags]) == 0
    assert "to have 380 records" in capfd.readouterr().out
