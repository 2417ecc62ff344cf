"""Networks whose model has a frozen body from own code."""

import pytest

from daemon.control.errors import RpcError
from daemon.job.state.messages import TrainState
from learner.job.reading import job_from_table
from learner.job.settings import Job
from tests import own_bodies

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")
NET = "tests.own_bodies:Net"
ALLOW = {"allow": [NET]}


def job_of(**model):
    training = {"rounds": 3, "local_steps": 1}
    table = {"model": {"name": NET, "trained": "head", **model}, "training": training}
    return job_from_table(table | {"algorithm": "dpsgd"}, source="test")


async def test_one_other_frozen_value_is_refused_by_name(peers, monkeypatch):
    async with peers() as start:
        first = await start("a", job=job_of(), learner=ALLOW)
        await first.until(lambda: first.progress.position.round == 3)
        same = await start("b", learner=ALLOW)
        await same.until(lambda: same.saw("train.bootstrapped"))
        monkeypatch.setitem(own_bodies.LOADED, "change", 1e-3)
        other = await start("c", learner=ALLOW)
        await other.until_state("failed")
        assert other.progress.model.layout in (
            "",
            first.progress.model.layout,
        )  # as earlier releases compare
        assert "the frozen tensor body.1.weight has other values" in str(other.progress.reason)


async def test_a_joiner_follows_a_run_of_an_earlier_release(peers, monkeypatch):
    """Its body is random, and its checkpoints name no version."""
    job = job_of(name="mlp")
    async with peers() as start:
        with monkeypatch.context() as earlier:
            frozen_by = Job.frozen_by
            earlier.setattr(Job, "frozen_by", lambda job, version: frozen_by(job, 1))
            earlier.setattr("learner.session.files.FREEZING", "unknown")
            first = await start("a", job=job)
            await first.until(lambda: first.progress.checkpoint.round == 3)
        first.learner.die()
        await first.until(lambda: first.saw("train.resumed"))
        assert first.progress.model.freezing == 1
        joiner = await start("b")
        await joiner.until(lambda: joiner.saw("train.bootstrapped"))


async def test_a_random_body_is_refused_when_it_is_submitted(peers):
    async with peers() as start:
        peer = await start("a")
        with pytest.raises(RpcError, match="random, not pretrained"):
            await peer.call("job.submit", job={"model": {"name": "cnn", "trained": "head"}})


def test_other_frozen_weights_are_tolerated_only_in_runs_of_earlier_releases():
    def state(frozen, freezing):
        return TrainState("1-a", "training", 1, "l", "", 1, frozen=frozen, freezing=freezing)

    assert not state("p:a:a", 2).fits(state("p:b:b", 2))
    assert state("p:a:a", 2).fits(state("p:b:b", 1))
