"""Peers that join where models are not sent whole."""

import dataclasses

import pytest
import torch

from learner.job.settings import Algorithm, Gossip, Model


@pytest.mark.parametrize(
    ("algorithm", "model", "gossip"),
    [
        ("dpsgd", Model("mlp", options={"hidden": [8]}, personal=("head",)), Gossip()),
        ("gt", Model("linear"), Gossip(fragments=3)),
    ],
)
async def test_a_joining_peer_gets_what_its_neighbours_send(
    peers, small_job, algorithm, model, gossip
):
    training = dataclasses.replace(small_job.training, rounds=40)
    job = dataclasses.replace(
        small_job, algorithm=Algorithm(algorithm), model=model, gossip=gossip, training=training
    )
    async with peers() as start:
        one, two = await start("a", job=job), await start("b")
        await two.until(lambda: two.progress.position.round >= 12)
        joiner = await start("c")
        await joiner.until(lambda: joiner.saw("train.bootstrapped"))
        assert joiner.saw("train.bootstrapped")[0]["round"] >= 10
        for peer in (one, two, joiner):
            await peer.until_state("finished")
        if model.personal:
            bodies, heads = zip(*((m[:520], m[520:]) for m in (one.model(), joiner.model())),
                                strict=True)  # fmt: skip
            assert torch.allclose(*bodies, atol=1e-4)
            assert not torch.allclose(*heads, atol=1e-2)
