"""The arithmetic of `benchmarks.real_lines`: its lines, its clock and its bounds."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
import torch

from benchmarks.quality.tasks import Script
from benchmarks.real_lines import timing
from benchmarks.real_lines.__main__ import is_due, parse, plan
from benchmarks.real_lines.lines import upload_mbit
from benchmarks.real_lines.report import best_of, check, print_report
from benchmarks.real_lines.runs import FEDAVG, FLOWER, GOSSIPD, RELEASE, Figures, Run, record
from benchmarks.real_lines.simulated import plan_of, simulate_fedavg, simulate_gossipd
from benchmarks.real_lines.tasks import MODELS, TASKS, model_bytes
from benchmarks.real_lines.trial import mixed_rounds
from gossipd.script.hooks.step_hooks import hook_steps
from learner.job.planning import Plan

RUN = Run(GOSSIPD, "four", "words", 1000, 100.0, 1)
CURVE = [(50.0, 70.0), (108.0, 78.0)]
GOOD = Figures(108.0, 0.93, 100.2, 1000, 78.0, [CURVE] * 4, [9.0] * 4)


def flower(round_steps):
    return replace(RUN, way=FLOWER, round_steps=round_steps)


RESULTS = {
    RUN: GOOD,
    RUN.reference: replace(GOOD, score=79.0),
    flower(10): replace(GOOD, total_s=500.0, score=70.0),
    flower(20): replace(GOOD, total_s=300.0, score=69.7),
    flower(50): replace(GOOD, total_s=180.0, score=65.0),
}


@pytest.mark.parametrize("task", MODELS)
def test_a_model_takes_32_steps_to_upload_on_a_line_of_about_1_mbit(task):
    *_, normal, slow = upload_mbit(replace(RUN, case="one-slow", task=task))
    assert 8 * model_bytes(task) / (normal * 1e6) == pytest.approx(3.2)
    assert 1 < normal < 1.2
    assert slow == pytest.approx(normal / 5)


def test_cases_with_four_owners_share_their_reference():
    given = parse(["--data", ".", "--tasks", "words", "--ways", GOSSIPD])
    assert [run.owners for run in plan(given) if run.is_reference] == [4, 8]


def test_flowers_best_run_is_the_quickest_with_about_its_best_score():
    assert best_of({run: RESULTS[run] for run in RESULTS if run.way == FLOWER}) == flower(20)


@pytest.mark.parametrize(
    ("change", "missed"),
    [
        ({"score": 76.9}, "behind loopback"),
        ({"score": None}, "behind loopback"),
        ({"step_ms": 120.0}, "too busy"),
        ({"curves": [CURVE, [(180.0, 99.0)]]}, "in 0.60 of its time"),
        ({"curves": [[(120.0, 60.0)]]}, "never reaches"),
    ],
)
def test_each_bound_can_be_missed_alone(change, missed):
    assert print_report(RESULTS)
    results = RESULTS | {RUN: replace(GOOD, **change)}
    (text,) = [each.text for each in check(RUN, results) if not each.holds]
    assert missed in text
    assert not print_report(results)


@pytest.mark.parametrize(
    ("case", "change", "missed"),
    [
        ("sixteen", {"share": 0.59}, "of the time in steps"),
        ("sixteen", {"exchange_bits": 7.1}, "bits a weight"),
        ("sixteen", {"exchange_bits": 14.1, "planned_bits": 6.0}, "exchange, at most 14"),
        ("sixteen", {"suspicions": 1}, "suspected 1 times"),
        ("sixteen", {"score": 75.0}, "ahead of FedAvg with 50 steps"),
        ("secure", {"share": 0.34}, "of the time in steps"),
        ("drops", {"taking_part": 0.89}, "takes part in 89%"),
        ("drops", {"lost_links": 0}, "0 links were lost"),
        ("drops", {"curves": [CURVE, [(108.0, 75.9)]]}, "2.10 points behind `four`"),
        ("thirty-two", {"curves": [[(100.0, 72.0), (109.0, 78.0)]]}, "6.00 points behind `four`"),
        ("two", {"total_s": 111.0}, "takes 111 s, at most 110"),
        ("two", {"score": 77.4}, "0.60 points behind 0.8.0"),
    ],
)
def test_each_bound_of_a_case_can_be_missed_alone(case, change, missed):
    run = replace(RUN, case=case)
    good = replace(GOOD, lost_links=18)
    results = {
        RUN: GOOD,
        run: good,
        replace(run, way=FEDAVG, round_steps=20): replace(GOOD, score=70.0),
        replace(run, way=FEDAVG, round_steps=50): replace(GOOD, score=76.0),
    }
    if case == "two":
        results[replace(run, way=RELEASE)] = GOOD
    assert print_report(results)
    results[run] = replace(good, **change)
    (text,) = [each.text for each in check(run, results) if not each.holds]
    assert missed in text


def test_an_owner_takes_part_only_in_the_rounds_whose_steps_were_averaged():
    mixed = {"mixed": 3, "own_weight": 0.25}
    history = [
        mixed,
        {"exchange_round": 3},
        mixed | {"plan": {"rounds": 2}},
        {"mixed": 0, "own_weight": 1.0},
        {"mixed": 3, "own_weight": 0.0, "plan": {"rounds": 2}},
        mixed | {"merged": 0},
    ]
    assert mixed_rounds(history) == 3


def test_fedavg_gets_at_least_gossipds_time_and_is_repeated_if_that_changes(tmp_path):
    own = replace(RUN, case="two", task="transformer", steps=10)
    run = replace(own, way=FEDAVG, round_steps=2)
    with torch.random.fork_rng(devices=[]):
        figures = simulate_fedavg(run, tmp_path, within_s=5.0)
    assert (figures.steps, figures.total_s) == (4, pytest.approx(2 * (0.2 + 3.2 + 0.8)))
    file = tmp_path / "results.jsonl"
    assert not is_due(run, file, again=False)
    record(file, run, figures)
    for total_s, is_repeated in [(8.0, False), (9.0, True)]:
        record(file, own, replace(GOOD, total_s=total_s))
        assert is_due(run, file, again=False) == is_repeated


def test_the_laboratory_has_the_daemons_plan_and_the_time_of_its_bytes(tmp_path):
    assert plan_of(replace(RUN, case="thirty-two")) == Plan((3.0,) * 32, fragments=4)
    figures = simulate_gossipd(
        replace(RUN, case="two", task="transformer", steps=20), tmp_path, tmp_path
    )
    # The steps take 2 s, and hide all but the last two thirds of the two turns' bytes.
    assert figures.total_s == pytest.approx(2.0 + 2 / 3 * 2 * 0.1 * figures.exchange_bits)
    assert figures.curves[0][-1] == (figures.total_s, figures.score)


def test_a_finished_run_is_not_repeated_unless_it_is_a_reference_with_a_plan(tmp_path):
    file = tmp_path / "results.jsonl"
    for run in (RUN, RUN.reference):
        record(file, run, replace(GOOD, plans=[{"3.0/1/9": 99}]))
    assert not is_due(RUN, file, again=False)
    assert is_due(RUN, file, again=True)
    assert is_due(RUN.reference, file, again=False)


def test_time_in_gossipds_hooks_is_neither_a_step_nor_hidden_by_the_sleep(monkeypatch, tmp_path):
    class Clock:
        now = 0.0

        def sleep(self, seconds):
            self.now += seconds

        def hook(self, *_):
            self.sleep(0.03)

        def later_hook(self, *_):
            self.sleep(0.5)

    clock = Clock()
    fake_time = SimpleNamespace(monotonic=lambda: clock.now, sleep=clock.sleep)
    monkeypatch.setattr(timing, "time", fake_time)
    task = TASKS["transformer"]
    with torch.random.fork_rng(devices=[]):
        script = Script(task, task.load(tmp_path, 4, 1), 0, steps=3, seed=1)
    trace = timing.Trace()
    steps = timing.PaddedSteps(script, trace, step_s=0.1)
    hook_steps(script.optimizer, clock.hook, clock.later_hook)
    for _ in range(3):
        steps.step()
    assert trace.steps_s == pytest.approx(0.3)
    assert clock.now == pytest.approx(3 * 0.63)
