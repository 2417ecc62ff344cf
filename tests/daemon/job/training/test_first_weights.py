"""From whose weights a run of training scripts starts. The founder always has the highest id.

A learner in memory blocks all peers while it waits for its script, so a late script is a learner
that is configured late."""

import pytest
import trio

from daemon.job.posting.posted_job import PostedJob
from daemon.job.training import features, first_weights
from learner.job.reading import job_from_table
from tests.daemon.test_scripts import SHORT, script_job, script_of

pytestmark = pytest.mark.quick

STEPS = 6  # of the job; each subtracts 1


@pytest.fixture
def network(monkeypatch):
    """The founder and the others, by id. Peers in memory have no certificates to sign a job."""

    async def make(start, count=2, *, late_s=30.0):
        running = [await start(name) for name in "abc"[:count]]
        for peer in running:
            await peer.until(lambda peer=peer: len(peer.overlay.links) == count - 1)
        *others, leader = sorted(running, key=lambda peer: peer.id)
        leader.configure_s = late_s
        brief = PostedJob.brief
        monkeypatch.setattr(PostedJob, "brief", lambda job: brief(job) | {"author": leader.id})
        return leader, *others

    return make


async def waits(peer):
    await peer.until(lambda: "waiting for the first weights" in str(peer.progress.reason))


async def final_value(peer, script):
    await peer.until_state("finished")
    return script.ended().model["w"][0].item()


async def test_a_founder_that_attaches_later_gives_its_weights(peers, network, capsys):
    async with peers() as start:
        leader, other = await network(start)
        random, pretrained = script_of(other, 0), script_of(leader, 100)
        await leader.job.spreader.submit(script_job())
        await waits(other)
        assert await final_value(other, random) == 100 - STEPS
        assert await final_value(leader, pretrained) == 100 - STEPS
        whose = f"those of {leader.config.node.name}, who founded the run"
        assert (await other.call("train.status"))["first_weights"] == whose
        assert (await leader.call("train.status"))["first_weights"].endswith("this peer's script")
        assert capsys.readouterr().err.count(f"this script's weights are replaced by {whose}") == 1


async def test_below_min_peers_the_founder_is_awaited_without_a_limit(peers, network, monkeypatch):
    monkeypatch.setattr(first_weights, "LEADER_S", 0.0)
    async with peers() as start:
        leader, *others = await network(start, 3)
        scripts = [script_of(other, 0) for other in others] + [script_of(leader, 100)]
        await leader.job.spreader.submit(script_job(min_peers=3))
        for other in others:
            await other.until(lambda other=other: "2 of at least 3" in str(other.progress.reason))
        for peer, script in zip((*others, leader), scripts, strict=True):
            assert await final_value(peer, script) == pytest.approx(100 - STEPS)


@pytest.mark.parametrize("founder_is", ["without a script", "stopped", "gone"])
async def test_without_the_founders_script_the_lowest_id_counts(
    peers, network, monkeypatch, founder_is
):
    monkeypatch.setattr(first_weights, "LEADER_S", 20 if founder_is == "without a script" else 1e9)
    async with peers() as start:
        leader, lowest, other = await network(start, 3, late_s=1e6)
        scripts = script_of(lowest, 50), script_of(other, 0)
        await leader.job.spreader.submit(script_job(min_peers=2))
        await waits(other)
        if founder_is == "gone":
            leader.vanish()
        elif founder_is == "stopped":
            await leader.call("train.stop")
        assert await final_value(lowest, scripts[0]) == 50 - STEPS
        assert await final_value(other, scripts[1]) == 50 - STEPS
        assert other.progress.start.first_weights == f"those of {lowest.config.node.name}"


async def test_a_founder_that_is_too_late_is_told_what_it_got(peers, network, monkeypatch, capsys):
    monkeypatch.setattr(first_weights, "LEADER_S", 0.0)
    async with peers() as start:
        leader, other = await network(start)
        script, late = script_of(other, 0), script_of(leader, 100)
        await leader.job.spreader.submit(script_job())
        await other.until(lambda: other.progress.state.is_finished)
        await leader.until(lambda: leader.progress.state.is_finished)
        assert late.ended().model["w"].tolist() == script.ended().model["w"].tolist()
        whose = f"the model after round 3, from {other.config.node.name}"
        assert leader.progress.start.first_weights == whose
        assert f"replaced by {whose}" in capsys.readouterr().err


async def test_of_two_different_models_the_founders_stays(peers, network):
    async with peers() as start:
        leader, other = await network(start)
        wrong, right = script_of(other, 0, size=5), script_of(leader, 100)
        await leader.job.spreader.submit(script_job(min_peers=2))
        await waits(other)
        await other.until(lambda: other.saw("train.retry"))
        assert "w is [5] here and [4] at" in str(wrong.ended().error)
        assert not leader.saw("train.retry")
        right.steps = 0


async def test_the_first_round_waits_for_a_neighbour_that_fetches_the_weights(peers, network):
    async with peers() as start:
        leader, other = await network(start, late_s=0.0)
        fetch = other.overlay.fetch

        async def slowly(*arguments, **options):
            if other.progress.state == "bootstrapping":
                await trio.sleep(3)
            return await fetch(*arguments, **options)

        other.overlay.fetch = slowly
        scripts = script_of(other, 0), script_of(leader, 100)
        await leader.job.spreader.submit(script_job(min_peers=2))
        await leader.until(lambda: "fetching the first weights" in str(leader.progress.reason))
        for peer, script in zip((other, leader), scripts, strict=True):
            assert await final_value(peer, script) == 100 - STEPS
            assert peer.saw("train.round")[0]["mixed"] == 1


def slow_down(peer, seconds):
    """Let a model take so long to reach a peer."""
    fetch = peer.overlay.fetch

    async def slowly(donor, run, stream, version, **options):
        offer, data = await fetch(donor, run, stream, version, **options)
        for piece in range(20 if stream == "model" else 0):
            options["progress"](piece * len(data) // 20, len(data))
            await trio.sleep(seconds / 20)
        return offer, data

    peer.overlay.fetch = slowly


@pytest.mark.usefixtures("seldom_heartbeats")
@pytest.mark.parametrize(
    ("min_rate", "is_too_slow"), [(0.1, False), (100.0, True)], ids=["progress", "min_peers"]
)
async def test_a_long_fetch_of_the_first_weights_is_waited_for(
    peers, network, monkeypatch, min_rate, is_too_slow
):
    """The model has 16 bytes. Below the lowest rate, only `min_peers` holds the first round."""
    monkeypatch.setattr(features, "MIN_RATE", min_rate)
    async with peers() as start:
        leader, other = await network(start, late_s=0.0)
        slow_down(other, 60)
        scripts = script_of(other, 0), script_of(leader, 100)
        await leader.job.spreader.submit(script_job(min_peers=2))
        await other.until_state("bootstrapping")
        await trio.sleep(50)
        name = other.config.node.name
        assert str(leader.progress.reason) == (
            f"1 of at least 2 peers are here; the model is on its way to {name}"
            if is_too_slow
            else f"{name} is fetching the first weights"
        )
        named = [f"reach {name} at less" in data["reason"] for data in leader.saw("train.warning")]
        assert sum(named) == is_too_slow
        for peer, script in zip((other, leader), scripts, strict=True):
            assert await final_value(peer, script) == 100 - STEPS
            assert peer.saw("train.round")[0]["mixed"] == 1


async def test_a_peer_that_has_the_first_weights_does_not_fetch_them(peers, network, capsys):
    async with peers() as start:
        leader, other = await network(start, late_s=5.0)
        scripts = script_of(other, 100), script_of(leader, 100)
        await leader.job.spreader.submit(script_job(min_peers=2))
        await waits(other)
        assert not other.local.train_state().first_sha256  # its own weights stay unknown
        await other.until(lambda: other.progress.state.is_active)
        state = leader.local.train_state()
        assert state.first_sha256
        for peer, script in zip((other, leader), scripts, strict=True):
            assert await final_value(peer, script) == 100 - STEPS
        assert not other.saw("train.bootstrapped")
        assert other.progress.start.first_weights.endswith(f"as {leader.config.node.name}'s")
        assert "are replaced" not in capsys.readouterr().err


@pytest.mark.parametrize(
    "privacy", [{"secure_aggregation": True}, {"mechanism": "records", "epsilon": 3.0}]
)
async def test_a_job_with_privacy_hashes_no_first_weights(peers, privacy):
    table = {"model": {"name": "script"}, "training": SHORT, "privacy": privacy}
    async with peers() as start:
        local = (await start("a")).local
        job = job_from_table(table, source="test")
        first = first_weights.FirstWeights(
            local, None, run="1-a", job=job, leader=None, awaits_weights=False
        )
        assert await first._hash() == ""
