"""What peers in a network find out about their neighbours' models."""

import dataclasses

from daemon.advice.headline import headline
from daemon.job.monitors.evaluator import harmful
from learner.protocol.messages import HARMS, HELPS, Judged


async def test_a_neighbour_with_wrong_labels_is_named_to_each_owner_and_to_nobody_else(
    peers, small_job
):
    training = dataclasses.replace(small_job.training, rounds=100_000)
    job = dataclasses.replace(small_job, training=training)
    async with peers() as start:
        a = await start("a", job=job)
        bob, carol = await start("bob"), await start("carol", lie={"attack": "LabelFlipping"})
        for peer in (a, bob):
            await peer.until(lambda peer=peer: harmful(peer.local.influence) == [carol.id])
            peer.signer = None
            found = headline(peer.node, peer.job)
            assert found.tone == "attention"
            assert found.sentence.startswith("The model of carol makes this peer's model worse")
            assert f"gossipctl block {carol.id[:8]}." in found.advice
            states = (await peer.call("train.status"))["neighbour_states"]
            assert states[carol.id]["influence"]["gain"] < 0
            await peer.job.block(carol.id, True)  # as advised
            assert "carol" not in headline(peer.node, peer.job).sentence


def test_who_is_alone_with_its_data_blames_nobody():
    bad, good = Judged("", HARMS, -0.1, 0.01, 20), Judged("", HELPS, 0.1, 0.01, 20)
    assert harmful({"a": bad, "b": good}) == ["a"]
    assert not harmful({"a": bad, "b": bad, "c": good})
    assert not harmful({"a": dataclasses.replace(bad, rounds=3), "b": good})
