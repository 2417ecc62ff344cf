"""A script that has trained takes the run's model, and is refused only if it would give its own."""

import threading

import pytest

import gossipd
from daemon.job.training import first_weights
from daemon.storage.store import PrivateSteps
from gossipd.script.hooks.private_steps import PrivateTraining
from learner.job.reading import job_from_table
from learner.privacy import budget
from tests.daemon.job.training.test_joint_model import members, one_model, secure_scripts
from tests.daemon.test_scripts import script_of

pytestmark = [pytest.mark.gate, pytest.mark.usefixtures("seldom_heartbeats")]

TRAINED = 7000  # the value of weights that must not leave


def after_refusal(refused, peer, value, **options):
    """Start another script when one has ended, and return a list that will have it. This is in a
    thread, because virtual time stands still while a learner waits for a script."""
    started = []

    def start():
        refused.join()
        # These peers have no control socket, so a script gives up while the learner restarts.
        while not started or isinstance(started[0].error, gossipd.NotRunning):
            started[:] = [script_of(peer, value, **options)]
            started[0].join()

    threading.Thread(target=start, daemon=True).start()
    return started


def weights_of(scripts):
    return {value for script in scripts for value in script.ended().model["w"].tolist()}


async def test_trained_partners_take_the_leaders_first_weights(peers):
    async with peers(certified=True) as start:
        leader, *others = running = await members(start, "abc")
        scripts = [script_of(leader, 100)]
        scripts += [script_of(peer, TRAINED, has_trained=True) for peer in others]
        await leader.job.submit(secure_scripts())
        await one_model(running, 3)
        assert weights_of(scripts) == {100 - 6}


async def test_a_running_script_goes_on_in_the_next_version_of_its_job(peers):
    async with peers(certified=True) as start:
        running = await members(start, "abc")
        scripts = [script_of(peer, 100) for peer in running]
        await running[0].job.submit(secure_scripts(rounds=50, guard=False))
        await running[0].until(lambda: running[0].progress.position.round >= 2)
        await running[0].job.submit(secure_scripts(rounds=8, guard=False))
        await one_model(running, 8)
        assert [script.ended().peer.reason for script in scripts] == [scripts[0].peer.reason] * 3
        assert weights_of(scripts) == {100 - 16}


async def test_a_trained_leader_is_refused_and_its_next_script_begins_the_run(peers):
    async with peers(certified=True) as start:
        leader, *others = running = await members(start, "abc")
        refused = script_of(leader, TRAINED, has_trained=True)
        again = after_refusal(refused, leader, 100)
        scripts = [script_of(peer, TRAINED, has_trained=True) for peer in others]
        await leader.job.submit(secure_scripts())
        await one_model(running, 3)
        assert weights_of([*again, *scripts]) == {100 - 6}
        assert isinstance(refused.error, gossipd.Refused)
        assert str(refused.error) == first_weights.HAS_TRAINED
        assert weights_of([refused]) == {TRAINED}


@pytest.fixture
def private_job(monkeypatch):
    monkeypatch.setattr(
        budget, "_epsilon", lambda history, delta: sum(r / n * count for n, r, count in history)
    )
    table = {
        "model": {"name": "script"},
        "training": {"rounds": 6, "local_steps": 2, "min_peers": 2},
        "privacy": {"mechanism": "records"},
    }
    return job_from_table(table, source="test")


def privately(**options):
    return {"privately": PrivateTraining(0.25, lambda turn: None), **options}


async def test_a_private_script_resumes_where_the_run_has_counted_steps(peers, private_job):
    async with peers(certified=True) as start:
        ann, bob = await members(start, "ab")
        stays = script_of(ann, 100, **privately())
        returns = script_of(bob, TRAINED, **privately(has_trained=True))
        posted = await ann.job.submit(private_job)
        bob.store.add_private_steps(PrivateSteps(posted.run, noise=100.0, rate=0.25, steps=1))
        for peer in (ann, bob):
            await peer.until_state("finished")
        assert weights_of([stays, returns]) == {100 - 12}


async def test_a_private_script_that_has_trained_outside_the_run_is_refused(peers, private_job):
    """Its weights would be replaced, but not its optimizer's state."""
    async with peers(certified=True) as start:
        ann, bob = await members(start, "ab")
        refused = script_of(bob, TRAINED, **privately(has_trained=True))
        again = after_refusal(refused, bob, 0, **privately())
        first = script_of(ann, 100, **privately())
        await ann.job.submit(private_job)
        await bob.until_state("finished")
        assert "its optimizer's state" in str(refused.error)
        assert weights_of([first, *again]) == {100 - 12}
