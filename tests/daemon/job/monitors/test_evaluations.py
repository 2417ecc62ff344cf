import pytest

from daemon.job.monitors.evaluations import MAX_TIME_FRACTION, Evaluations
from learner.job.settings import Training


def due_rounds(training, *, held_out, round_s, evaluation_s, local_s=None):
    """The evaluated rounds of a run, and evaluation's share of the time."""
    now, spent, due = 0.0, 0.0, []
    policy = Evaluations(training, held_out, now)
    for number in range(1, training.rounds + 1):
        now += round_s
        policy.worked(training.local_steps, round_s if local_s is None else local_s)
        if policy.is_due(number, now):
            now, spent = now + evaluation_s, spent + evaluation_s
            policy.took(evaluation_s, now)
            due.append(number)
    return due, spent / now


def test_by_default_evaluations_take_a_small_share_of_the_time():
    training = Training(rounds=1000, local_steps=10)
    due, share = due_rounds(training, held_out=10_000, round_s=0.9, evaluation_s=6.4)
    assert share <= MAX_TIME_FRACTION + 0.01  # the last round is evaluated in any case
    assert len(due) > 5


def test_the_large_batches_of_a_large_table_do_not_delay_its_first_evaluation():
    policy = Evaluations(Training(passes=30), 500_000, 0.0)
    policy.worked(200, 2.0)
    assert policy.is_due(50, 100.0)


def test_a_cheap_evaluation_runs_in_every_round_after_the_first():
    training = Training(rounds=20, local_steps=10)
    due, _ = due_rounds(training, held_out=360, round_s=1.0, evaluation_s=0.01)
    assert due == list(range(due[0], 21))
    assert due[0] <= 15


def test_the_first_evaluation_waits_until_its_estimated_share_is_small():
    training = Training(rounds=100, local_steps=10)  # 320 samples a round of 1 s
    due, _ = due_rounds(training, held_out=3200, round_s=1.0, evaluation_s=6.0)
    assert 100 < due[0] * 3 * MAX_TIME_FRACTION * 20 < 500
    assert due[-1] == 100


@pytest.mark.parametrize("every", [1, 4])
def test_evaluate_every_is_kept_whatever_the_cost(every):
    training = Training(rounds=10, evaluate_every=every)
    due, _ = due_rounds(training, held_out=10**6, round_s=0.1, evaluation_s=100.0)
    assert due == sorted({*range(every, 11, every), 10})


@pytest.mark.parametrize(
    ("cost_s", "min_points", "min_compared"), [(0.01, 1000, 999), (2.0, 19, 2)]
)
def test_a_scripts_joint_model_gets_the_time_first(cost_s, min_points, min_compared):
    policy = Evaluations(Training(rounds=1000), 0, 0.0)
    compared = []
    for number in range(1, 1001):  # a round takes a second
        if policy.is_due(number, number):
            compared.append(policy.affords_comparisons(number, 1.0))
            policy.took(cost_s, number, comparisons_s=3 * cost_s if compared[-1] else None)
    assert len(compared) >= min_points
    assert sum(compared) >= min_compared
    assert cost_s * (len(compared) + 3 * sum(compared)) <= MAX_TIME_FRACTION * 1000 + 8 * cost_s
