import pytest

from learner.job.defaults import as_submitted
from learner.job.planning import (
    ENOUGH_BITS,
    MIN_OWN_BITS,
    Owner,
    Plan,
    Workload,
    plan_exchange,
)
from learner.job.plans import with_chosen_graph
from learner.job.reading import job_from_json, job_from_table
from learner.schema import SchemaError

WEIGHTS = 10**7
MBIT = 125_000


def planned(
    *mbits, steps_s=1.0, work_s=0.0, whole_s=0.0, weights=WEIGHTS, rounds=100, can_span=True
):
    """The plan of owners with these uplinks, and the share of their time in steps."""
    workload = Workload(weights, 5 * weights, 10, rounds, can_span)
    owners = [Owner(steps_s, work_s, MBIT * mbit / (len(mbits) - 1), whole_s) for mbit in mbits]
    plan = plan_exchange(workload, owners)
    bits = plan.bits or [40] * len(owners)
    transfer_s = max(b * weights / 8 / owner.rate for b, owner in zip(bits, owners, strict=True))
    wait_s = max(0, (work_s if plan.bits else whole_s) + transfer_s - plan.overlap * steps_s / 10)
    return plan, plan.rounds * steps_s / (plan.rounds * steps_s + wait_s)


@pytest.mark.parametrize(
    "options",
    [
        {"steps_s": 50.0},  # they take 80 % of the time
        {"weights": 100_000, "steps_s": 0.001},  # the exchange takes a moment
        {"steps_s": 0.0},  # no script trains any more
    ],
)
def test_nothing_changes_where_nothing_is_gained(options):
    assert planned(100, 100, 100, 100, **options)[0] == Plan()


def test_compression_comes_before_longer_turns():
    plan, share = planned(100, 100, 100, 100, steps_s=10.0)
    assert (plan.rounds, plan.overlap) == (1, 0)
    assert share > 0.85


@pytest.mark.parametrize("mbits", [[100] * 4, [100] * 8, [100, 100, 100, 20], [20] * 4])
@pytest.mark.parametrize("weights", [10**7, 10**8])
def test_a_long_run_has_enough_bits_in_turns_of_two_to_three_exchanges(mbits, weights):
    plan, share = planned(*mbits, weights=weights, rounds=10_000)
    assert (min(plan.bits), plan.overlap) == (ENOUGH_BITS, 0)
    assert 0.66 < share < 0.75


def test_a_slow_owner_sends_less_but_the_others_wait_at_the_floor():
    plan, share = planned(100, 100, 100, 1, rounds=20)
    assert plan.bits[-1] == pytest.approx(MIN_OWN_BITS * 10 * plan.rounds, abs=0.01)
    assert plan.bits[0] > plan.bits[-1]
    assert share < 0.1


def test_whole_models_stay_if_the_arithmetic_takes_longer_than_the_line():
    plan, share = planned(10_000, 10_000, work_s=1.5, whole_s=0.5)
    assert (plan.bits, plan.rounds) == ((), 2)
    assert share > 0.66


def test_changes_stay_if_their_arithmetic_is_quicker_than_a_whole_exchange():
    plan, share = planned(100, 100, work_s=2.5, whole_s=0.5)
    assert (plan.bits, plan.rounds) == ((3.0, 3.0), 4)
    assert share > 0.5


def test_a_slow_whole_exchange_does_not_count_as_the_time_for_changes():
    usual = planned(100, 100, 100, 100, work_s=0.3, whole_s=0.2)
    assert planned(100, 100, 100, 100, work_s=0.3, whole_s=3.0) == usual


def test_rounds_of_an_unknown_number_of_steps_get_enough_bits():
    workload = Workload(WEIGHTS, 5 * WEIGHTS, 10, 100, can_span=False, counts_steps=False)
    assert plan_exchange(workload, [Owner(5.0, 0.3, 30 * MBIT)] * 4).bits == (ENOUGH_BITS,) * 4


def test_a_short_run_gets_longer_turns_before_fewer_bits():
    plan, share = planned(20, 20, 20, 20, rounds=50)
    assert (plan.rounds, plan.bits) == (5, (ENOUGH_BITS,) * 4)
    assert share > 0.5


def test_a_short_run_keeps_ten_exchanges_and_some_jobs_only_compress():
    assert planned(20, 20, 20, 20, rounds=19)[0].rounds == 1
    plan, _ = planned(20, 20, 20, 20, can_span=False)
    assert (plan.rounds, plan.overlap) == (1, 0)
    assert plan.bits


def script_job(**table):
    return job_from_table({"model": {"name": "script"}, **table}, source="test")


@pytest.mark.parametrize(
    ("table", "leaves_plan"),
    [
        ({}, True),
        ({"training": {"min_peers": 3, "rounds": 9}, "algorithm": {"weighting": "samples"}}, True),
        ({"algorithm": "scaffold"}, True),
        ({"training": {"local_steps": 10}}, True),
        ({"algorithm": "dpsgd", "plan": {"auto": False}}, False),
        ({"training": {"delay": 0}}, False),
        ({"gossip": {"wire": "fp32"}}, False),
        ({"plan": {"auto": False}}, False),
    ],
)
def test_a_job_leaves_its_plan_open_unless_it_names_its_exchange(table, leaves_plan):
    job = script_job(**table)
    assert job.leaves_plan == leaves_plan
    assert job_from_table(as_submitted(job), source="test").leaves_plan == leaves_plan
    assert "plan" not in job.to_json()  # so every release reads it
    assert not job_from_json(job.to_json(), source="test").leaves_plan


@pytest.mark.parametrize(
    ("table", "problem"),
    [
        ({"plan": {"auto": True}, "gossip": {"topology": "base-k"}}, "the topology base-k"),
        ({"plan": {"bits": 2}, "privacy": {"secure_aggregation": True}}, "secure aggregation"),
        ({"plan": {"auto": True, "bits": 2}}, "does not go with a fixed plan"),
        ({"plan": {"rounds": 2, "overlap": 20}}, "at most 19"),
        ({"plan": {"overlap": 2}, "training": {"round_s": 5}}, "without training.round_s"),
        ({"plan": {"fragments": 4}}, "needs compression"),
        ({"plan": {"fragments": 2, "bits": 3}}, "half of all steps"),
        ({"plan": {"fragments": 4, "bits": 3, "overlap": 1}}, "has an overlap already"),
        ({"plan": {"fragments": 4, "bits": 3}, "training": {"local_steps": 3}}, "a step for each"),
        ({"plan": {"fragments": 4, "bits": 3}, "training": {"round_s": 5}}, "training.round_s"),
        ({"plan": {"fragments": 4, "bits": 3}, "gossip": {"topology": "ring"}}, "or complete"),
    ],
)
def test_an_impossible_plan_is_refused(table, problem):
    with pytest.raises(SchemaError, match=problem):
        script_job(**table)


@pytest.mark.parametrize(
    ("owners", "table", "topology"),
    [
        (8, {}, "complete"),
        (16, {"algorithm": "dpsgd", "plan": {"auto": True}}, "complete"),
        (32, {}, "complete"),
        (33, {}, "expander"),
        (8, {"gossip": {"topology": "expander"}}, "expander"),
        (8, {"gossip": {"degree": 6}}, "expander"),
        (8, {"gossip": {"topology": "ring"}}, "ring"),
        (8, {"plan": {"auto": False}}, "expander"),
    ],
)
def test_up_to_32_owners_mix_with_all_unless_the_job_names_its_graph(owners, table, topology):
    job = script_job(partition={"parts": owners}, **table)
    for read in job, job_from_table(as_submitted(job), source="test"):
        assert with_chosen_graph(read).gossip.topology == topology
