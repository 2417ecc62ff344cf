"""A few trials of each scenario. Single ones may miss their 95 % intervals, but not by far."""

import dataclasses

import pytest

from benchmarks.honesty import study
from benchmarks.honesty.__main__ import Summary, tables
from benchmarks.honesty.scenarios import SCENARIOS, TRUE_GAIN
from benchmarks.honesty.trials import trial


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda one: one.name)
def test_shown_figures_are_true_within_their_errors(scenario):
    trials = [trial(scenario, seed) for seed in range(2)]
    for one in trials:
        assert one.truth.keys() == {"alone", "last", "best", "at home"}
        for name, truth in one.truth.items():
            shown = one.shown["models"][name]["figures"][one.shown["main"]]
            assert abs(shown["value"] - truth[one.shown["main"]]) < 3.5 * shown["standard_error"]
        counts = one.shown["counts"]
        assert counts["records"] == scenario.rows * counts["groups"]
    paid = [one for one in trials if one.shown["verdict"] == "paid"]
    # A 95 % interval says so by chance in one of 40 trials, and this test has twelve.
    assert sum(not (scenario.signal and one.gain > 0) for one in paid) <= 1
    if scenario is TRUE_GAIN:
        assert "paid" in [one.shown["verdict"] for one in trials]
    assert scenario.name in tables([Summary.of(scenario, trials)])


def test_the_benchmark_notices_patients_on_both_sides(monkeypatch):
    scenario = SCENARIOS[1]
    table = type(scenario).table
    monkeypatch.setattr(
        type(scenario), "table", lambda *given, **more: table(*given, **more).drop(["patient_id"])
    )
    few = dataclasses.replace(scenario, patients=100, rows=10)
    misses = [*Summary.of(few, [trial(few, 0)]).misses()]
    assert "the intervals of the auroc cover too seldom" in misses


def test_a_studys_evaluation_is_true_within_its_errors(monkeypatch):
    monkeypatch.setattr(study, "FRESH", 500)
    scenario = dataclasses.replace(SCENARIOS[1], patients=100)
    one = study.trial(scenario, 0, is_linear=True)
    for name in ("last", "alone"):
        shown = one.shown["models"][name]["figures"]["auroc"]
        assert abs(shown["value"] - one.truth[name]["auroc"]) < shown["high"] - shown["low"] < 0.3
    assert Summary.of(scenario, [one]).records == 600
