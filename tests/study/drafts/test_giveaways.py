"""The draft's warnings of inputs that give the outcome away."""

from __future__ import annotations

import numpy
import pytest

from gossipd_study.choices import Choices
from gossipd_study.drafts.columns import drafted_columns
from learner.data.tables.source import opened
from learner.job.columns import OwnTable

ROWS = 300
RANDOM = numpy.random.default_rng(0)
DIED = numpy.sort(RANDOM.random(ROWS) < 0.2)  # sorted, as many files are
DAYS = RANDOM.integers(0, 3000, ROWS)
NOISE, CHANCE = RANDOM.normal(size=ROWS), RANDOM.random(ROWS)
DATES = (numpy.datetime64("2020-01-01") + DAYS).astype(str)


@pytest.fixture
def warnings(tmp_path):
    def of(columns, predict="died", time=""):
        columns = {"died": numpy.where(DIED, "yes", "no"), "age": DAYS[::-1] % 60, **columns}
        rows = [columns, *zip(*columns.values(), strict=True)]
        (tmp_path / "t.csv").write_text("\n".join(",".join(map(str, row)) for row in rows))
        table = opened(str(tmp_path / "t.csv"), OwnTable())
        dates = {name: "date" for name, cells in columns.items() if {*cells} & {*DATES}}
        found = drafted_columns(
            table, [predict], "", OwnTable(), least=10, time=time, choices=Choices(dates)
        )
        return {
            name: str(drafted.remarks)
            for name, drafted in found.items()
            if drafted.is_warning or drafted.question
        }

    return of


@pytest.mark.parametrize(
    ("cells", "said"),
    [
        (numpy.where(DIED ^ (numpy.arange(ROWS) % 100 == 0), "morgue", "home"), "alone"),
        (numpy.where(DIED, DAYS + 1, 0), "alone"),
        (numpy.where(DIED, DATES, ""), "empty"),
        (numpy.where(DIED & (CHANCE < 0.7), DAYS % 7, ""), "empty"),
        (numpy.where(DIED, "", NOISE.round(2).astype(str)), "empty"),
    ],
    ids=["a copy", "0 for the living", "a date of death", "a cause", "only of the living"],
)
def test_a_column_that_tells_the_outcome_is_named(warnings, cells, said):
    found = warnings({"x": cells})
    assert [*found] == ["x"]
    assert said in found["x"]


@pytest.mark.parametrize(
    "columns",
    [
        {"size": (NOISE + 2.5 * DIED).round(2)},
        {"rarely measured": numpy.where(CHANCE < 0.1 + 0.3 * DIED, DAYS % 50, "")},
        {"only of mild cases": numpy.where(~DIED & (CHANCE < 0.6), DAYS % 50, "")},
        {"sched_dep_time": DAYS, "day": DAYS % 31, "years married": DAYS % 40},
        {"time": 12 * (DAYS % 5)},
    ],
    ids=lambda columns: next(iter(columns)),
)
def test_honest_inputs_are_not_named(warnings, columns):
    assert warnings(columns) == {}


def test_what_the_rows_of_a_patient_share_gives_nothing_away(warnings):
    patient = numpy.arange(ROWS) // 50 * 50
    many = {"died": numpy.where(DIED[patient], "yes", "no"), "income": DAYS[patient]}
    assert "income" in warnings(many)
    assert warnings({**many, "patient_id": patient + 1000}) == {}


@pytest.mark.parametrize("name", ["days", "time", "futime", "OS_MONTHS", "days to last followup"])
def test_a_time_of_follow_up_proposes_the_other_task(warnings, name):
    assert "--time " in warnings({name: DAYS})[name]
    assert warnings({name: DAYS}, time=name) == {}


def test_an_amount_is_given_away_in_another_unit_but_not_by_being_mostly_zero(warnings):
    assert [*warnings({"cost": DAYS, "log": numpy.log1p(DAYS).round(3)}, "cost")] == ["log"]
    assert warnings({"cost": DAYS * (CHANCE < 0.2)}, "cost") == {}


def test_time_and_event_can_both_be_given_away(warnings):
    columns = {"t": DAYS, "m": DAYS // 30, "buried": numpy.where(DIED, DATES, "")}
    assert [*warnings(columns, time="t")] == ["buried", "m"]


@pytest.mark.parametrize(
    "cells",
    [
        numpy.where(DIED & (CHANCE < 0.8), "Tumor", "lebt oder andere Ursache"),
        numpy.where(DIED & (CHANCE < 0.4), 1, 0),
        numpy.where(DIED & (CHANCE < 0.6), numpy.where(DAYS % 2, "C50", "I21"), "none"),
        numpy.where(DIED & (CHANCE < 0.6), "morgue", numpy.where(DAYS % 2, "home", "ward")),
    ],
    ids=["a cause", "a code", "several causes", "one of several places"],
)
def test_values_that_only_the_dead_have_give_the_outcome_away(warnings, cells):
    assert "some of its values nearly tell died" in warnings({"x": cells})["x"]


def test_a_cause_of_death_is_found_where_most_have_died(warnings):
    status = numpy.where(DIED, "alive", "dead")
    cause = numpy.where(~DIED & (CHANCE < 0.7), "cancer", "other or alive")
    assert [*warnings({"died": status, "x": cause})] == ["x"]


def test_a_group_in_which_none_has_died_gives_nothing_away(warnings):
    assert warnings({"stage": numpy.where(~DIED & (CHANCE < 0.7), "early", "late")}) == {}


@pytest.mark.parametrize("code", [0, 11, 20])
def test_a_number_gives_the_outcome_away_as_a_word_does(warnings, code):
    cells = numpy.where(DIED & (CHANCE < 0.5), code, 2 + 2 * (DAYS % 7))
    assert "some of its values nearly tell died" in warnings({"x": cells})["x"]


def test_the_end_of_a_score_gives_nothing_away(warnings):
    score = (2 * NOISE + 6 * DIED + 3).round().clip(1, 10)
    assert DIED[score == 10].all()
    assert warnings({"score": score}) == {}
