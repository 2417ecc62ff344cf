"""The noise that a budget needs, and the steps that it affords."""

from types import SimpleNamespace

import pytest

from learner.errors import LearnerError
from learner.job.settings import Job, Privacy
from learner.privacy import budget
from learner.privacy.budget import Budget, Steps, epsilon, job_noise_schedule, noise_schedule
from learner.protocol.messages import ScheduleNoise
from learner.training.noise_choice import choose_noise

pytestmark = pytest.mark.gate

LIMIT = Privacy("records", epsilon=2.0)


def test_the_noise_is_as_small_as_the_limit_allows(simple_budget):
    found = noise_schedule(LIMIT, rate=0.1, steps=100)
    assert found.steps == 100
    assert found.noise == pytest.approx(5.0, rel=0.01)
    assert epsilon([Steps(found.noise, 0.1, 100)], 1e-5) <= 2.0


def test_a_run_keeps_its_noise_and_pays_for_repeated_rounds(simple_budget):
    whole = noise_schedule(LIMIT, rate=0.1, steps=100)
    noise = whole.noise
    rest = noise_schedule(LIMIT, rate=0.1, steps=60, every=10, of_run=[Steps(noise, 0.1, 40)])
    assert (rest.noise, rest.steps) == (noise, 60)
    # One round of ten steps was counted, but lost in a crash.
    rest = noise_schedule(LIMIT, rate=0.1, steps=60, every=10, of_run=[Steps(noise, 0.1, 50)])
    assert (rest.noise, rest.steps) == (noise, 50)
    rest = noise_schedule(LIMIT, rate=0.1, steps=60, every=10, of_run=[Steps(noise, 0.1, 100)])
    assert rest.steps == 0


def test_the_owners_limit_counts_other_jobs_too(simple_budget):
    earlier = [Steps(5.0, 0.1, 100)]  # 2.0 of the owner's 3.0
    found = noise_schedule(LIMIT, rate=0.1, steps=100, of_others=earlier, owner=Budget(3.0, 1e-5))
    assert found.noise == pytest.approx(10.0, rel=0.01)
    assert not noise_schedule(
        LIMIT, rate=0.1, steps=100, of_others=earlier, owner=Budget(2.0, 1e-5)
    ).steps


def test_a_job_is_planned_for_its_training_rounds(simple_budget):
    job = Job(privacy=Privacy("records", epsilon=1.0, settle=60))  # 40 rounds of 10 steps
    assert job_noise_schedule(job, 320).steps == 400
    assert job_noise_schedule(job, 320).rate == 0.1


@pytest.mark.parametrize(("limit", "noise"), [(0.1, 30.75), (1.0, 3.731), (8.0, 0.600)])
def test_one_step_over_all_records_has_the_noise_of_the_gaussian_mechanism(limit, noise):
    assert budget.noise_of_one_step(limit, 1e-5) == pytest.approx(noise, rel=0.006)


@pytest.mark.parametrize(
    ("limit", "taken", "owner", "said"),
    [
        (1.0, (), 0.0, "too few records for 1,000 steps at the job's ε = 1"),
        (20.0, (), 2.0, "at the ε = 2 that your own limit leaves"),
        (20.0, ((False, 1.0, 1.0, 2),), 2.0, None),  # another job has spent it
        (1.0, ((True, 1.0, 1.0, 1),), 0.0, None),  # this run has
    ],
)
def test_a_site_that_has_spent_nothing_reads_why_it_takes_no_step(
    simple_budget, limit, taken, owner, said
):
    small_site = SimpleNamespace(round_steps=10, rate=1.0)
    job = Job(privacy=Privacy("records", epsilon=limit))
    found = choose_noise(small_site, job, ScheduleNoise(1, taken, owner, 1e-5))
    assert not found.rounds
    assert said in str(found.reason) if said else not found.reason


def test_without_opacus_the_error_says_what_to_install(monkeypatch):
    monkeypatch.setitem(__import__("sys").modules, "opacus.accountants", None)
    budget._epsilon.cache_clear()
    with pytest.raises(LearnerError, match=r"install .*(privacy|opacus)"):
        epsilon([Steps(1.0, 0.1, 1)], 1e-5)


@pytest.mark.parametrize(
    ("noise", "rate", "count"), [(1.0, 0.01, 1000), (2.0, 0.08, 400), (0.8, 0.02, 100)]
)
def test_epsilon_is_that_of_another_accountant(noise, rate, count):
    accounting = pytest.importorskip("dp_accounting")
    pytest.importorskip("opacus")
    from dp_accounting.pld import PLDAccountant

    reference = PLDAccountant()
    event = accounting.PoissonSampledDpEvent(rate, accounting.GaussianDpEvent(noise))
    reference.compose(event, count)
    budget._epsilon.cache_clear()
    found = epsilon([Steps(noise, rate, count)], 1e-5)
    assert found == pytest.approx(reference.get_epsilon(1e-5), rel=0.02)


@pytest.mark.posix("Windows has no getrusage")
def test_very_long_jobs_take_little_memory():
    """The exact composition of these would take tens of gigabytes."""
    import resource

    pytest.importorskip("opacus")
    budget._epsilon.cache_clear()
    before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    assert not noise_schedule(Privacy("records", epsilon=100), rate=0.5, steps=10**9).steps
    assert noise_schedule(Privacy("records", epsilon=50), rate=0.01, steps=10**5).noise < 1
    assert resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before < 1_000_000  # KiB
