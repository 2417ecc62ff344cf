"""An owner's rounds, from its own report and the members' logs of whom they have mixed."""

import pytest

from daemon.job.state.attendance import Rounds, main_trainer, mixed_partners, rounds_taken_part
from daemon.job.state.contribution import Contribution, Tally
from daemon.job.state.round_result import RoundResult
from learner.job.reading import job_from_table

ALL = [(1, 100)]
GONE = Rounds(trained=16, alone=None, has_ended=False)


def ended(trained=100, alone=0):
    return Rounds(trained, alone, has_ended=True)


STEADY = {
    "gone, with two partners": (GONE, {"a": {"x": [(1, 20)]}, "b": {"x": [(11, 30)]}}, 30),
    "gone with its partners": (GONE, {"a": {"b": ALL}}, 16),
    "healthy": (ended(), {"x": {"a": ALL}, "a": {"x": ALL}}, 100),
    "refused by its partner": (ended(), {"x": {"a": ALL}, "a": {"x": [(1, 40)]}}, 40),
    "its partner has no log": (ended(), {"x": {"a": ALL}}, 100),
    "it has no log": (ended(alone=30), {"a": {"x": ALL}}, 70),
    "idle": (ended(trained=35), {"x": {"a": ALL}, "a": {"x": ALL}}, 35),
    "upgraded in the run": (ended(), {"x": {"a": [(61, 100)]}, "a": {"x": [(61, 100)]}}, 100),
    "on a slow line": (ended(alone=66), {"x": {"a": ALL}, "a": {"x": ALL}}, 100),
}
ALTERNATING = {
    "often without a partner": (ended(alone=40), {"x": {"a": ALL}, "a": {"x": ALL}}, 100),
    "slow": (ended(trained=30), {"x": {"a": [(1, 30)]}, "a": {"x": ALL}}, 100),
    "linked, but not mixed": (ended(alone=80), {"x": {"a": [(1, 25)]}, "a": {"x": ALL}}, 25),
    "too many partners for a log": (ended(alone=40), {}, 100),
}


@pytest.mark.parametrize("case", [*STEADY, *ALTERNATING])
def test_an_owners_rounds(case):
    report, logs, expected = (STEADY | ALTERNATING)[case]
    assert rounds_taken_part("x", report, logs, is_steady=case in STEADY, active=100) == expected


@pytest.mark.parametrize("report", [GONE, ended(trained=35)])
def test_rounds_in_which_an_owner_has_said_that_it_is_idle_do_not_count(report):
    logs = {"x": {"a": ALL}, "a": {"x": ALL}}
    assert rounds_taken_part("x", report, logs, is_steady=False, active=35) == 35


@pytest.mark.parametrize(
    ("trained", "expected"),
    [({"a": 100, "b": 95}, "a"), ({"a": 100, "b": 100}, ""), ({"a": 120, "b": 110}, ""), ({}, "")],
)
def test_the_main_trainer_has_more_of_the_runs_rounds_than_any_other(trained, expected):
    reports = {member: ended(rounds) for member, rounds in trained.items()}
    assert main_trainer(reports, last_round=100) == expected


@pytest.mark.parametrize(
    ("sections", "expected"), [({}, {"a"}), ({"robust": {"rule": "monna", "liars": 1}}, {"a", "b"})]
)
def test_the_weight_0_means_absent_unless_a_rule_has_chosen_it(sections, expected):
    job = job_from_table({"algorithm": "dpsgd", "model": {"name": "script"}, **sections}, source="")
    assert mixed_partners(RoundResult(1, weights={"a": 0.5, "b": 0.0}), job) == expected


def test_a_round_in_which_the_own_change_was_not_counted_stays_unmixed():
    contribution = Contribution(None)
    contribution.tally = Tally()
    for number, sits_out in enumerate([False, True, False], start=1):
        contribution.on_steps(number, 10)
        contribution.on_round(1.0, has_mixed=True, sits_out=sits_out)
    assert (contribution.tally.rounds, contribution.tally.unmixed_rounds) == (3, 1)


@pytest.mark.parametrize(
    ("turns", "rounds", "unmixed", "repeated"),
    [
        ([(5, 1, "alone")] * 3 + [(5, 1, "mixed")], 1, 0, 3),
        ([(8, 4, "alone"), (5, 1, "alone"), (5, 1, "mixed"), (8, 3, "mixed")], 4, 0, 5),
        (
            [(5, 1, "alone"), (5, 1, "alone"), (5, 1, "alone, then a jump"), (9, 1, "mixed")],
            2,
            1,
            2,
        ),
        ([(5, 1, "mixed"), (5, 1, "mixed")], 1, 0, 0),  # as after a crash
    ],
)
def test_each_try_of_a_round_that_stays_in_the_model_counts_once(turns, rounds, unmixed, repeated):
    contribution = Contribution(None)
    tally = contribution.tally = Tally(last_round=4)
    is_repeat = False
    for number, span, end in turns:
        contribution.on_steps(number, 10, span=span, is_repeat=is_repeat)
        contribution.on_round(1.0, has_mixed=end == "mixed")
        is_repeat = end == "alone"
    assert (tally.rounds, tally.unmixed_rounds) == (rounds, unmixed)
    assert tally.repeated_rounds == repeated
