"""A peer whose GPU has gone."""

import pytest


async def test_a_peer_that_trains_on_the_cpu_since_its_gpu_is_gone_says_so(peers, small_job):
    async with peers() as start:
        peer = await start(
            "a", job=small_job, prepare=lambda peer: peer.store.put({"device": "cuda:0"})
        )
        await peer.until_state("finished")
        peer.learner.die()  # the warning stays until the GPU is back
        await peer.until(lambda: len(peer.saw("train.finished")) == 2)
        (warning,) = peer.progress.to_json()["warnings"]
        assert "trains on the CPU: its GPU (cuda:0) is gone; check that nvidia-smi" in warning
        told = peer.saw("train.warning")
        assert [(event["kind"], event["reason"]) for event in told] == [("device", warning)] * 2


@pytest.mark.parametrize("device", ["cpu", "auto"])
async def test_the_cpu_is_no_surprise_without_a_gpu_or_by_choice(peers, small_job, device):
    before = {"cpu": "cuda:0", "auto": ""}[device]
    async with peers() as start:
        peer = await start(
            "a",
            job=small_job,
            learner={"device": device},
            prepare=lambda peer: peer.store.put({"device": before}),
        )
        await peer.until_state("finished")
        assert peer.progress.to_json()["warnings"] == []
        assert peer.store.get("device") == "cpu"
