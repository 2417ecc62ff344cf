"""An exchange with two phases needs only its class and a row in the table."""

import dataclasses
from collections import defaultdict
from contextlib import asynccontextmanager

import torch
import trio

from daemon.job.exchange.inbox import Gathered, Received
from daemon.job.exchange.interface import Exchange
from daemon.job.round.modes import EXCHANGES
from daemon.job.state.gate import AllowedMessages
from learner.job.forms import MixingRow
from learner.job.settings import Algorithm, Gossip
from overlay.transfer.data_link import Blob, FetchFailed


class AllReduce(Exchange):
    """Member j averages slice j of all messages (reduce-scatter), then all members fetch the
    averaged slices (all-gather). It handles no failures."""

    lockstep = True
    lead = 1
    allowed_messages = AllowedMessages(streams=("share", "slice"))

    def __init__(self, setup):
        self.local, self.run = setup.local, setup.run
        self.offered, self.is_offered = {}, defaultdict(trio.Event)

    async def before_training(self, number):
        self.local.send_state()
        return False

    @asynccontextmanager
    async def gathering(self, trained):
        number, overlay = trained.round, self.local.overlay
        members = sorted([overlay.my_id, *overlay.links])
        slices = as_tensor(trained.message.message).tensor_split(len(members))
        shares = await self.all_to_all("share", number, dict(zip(members, slices, strict=True)))
        mean = torch.stack(shares).mean(0)
        means = await self.all_to_all("slice", number, dict.fromkeys(members, mean))
        received = {"mean": Received(number, as_bytes(torch.cat(means)))}
        yield Gathered(received, MixingRow(0.0, {"mean": 1.0}), partners=tuple(overlay.links))

    async def all_to_all(self, stream, number, by_member):
        """Offer each member its tensor. Returns what each has for this peer."""
        self.offered[stream, number] = by_member
        self.is_offered[stream, number].set()
        overlay, found = self.local.overlay, []
        for member, own in by_member.items():
            if member == overlay.my_id:
                found.append(own)
                continue
            _, data = await overlay.fetch(member, self.run, stream, number, check=lambda _: None)
            found.append(as_tensor(data))
        return found

    async def provide(self, peer, want):
        if want.stream not in ("share", "slice"):
            raise FetchFailed("only slices are served")
        await self.is_offered[want.stream, want.version].wait()
        return Blob(want.version, "", 0, as_bytes(self.offered[want.stream, want.version][peer]))

    async def finish_run(self):
        return False

    def ignore(self, *event):
        pass

    on_note = on_mixed = on_model_replaced = on_rounds_skipped = ignore


def as_tensor(data):
    return torch.frombuffer(bytearray(data), dtype=torch.float32)


def as_bytes(tensor):
    return bytearray(tensor.numpy().tobytes())


async def trained(peers, job, names):
    """The models of three peers by their part of the data, and the rounds that one reported."""
    async with peers() as start:
        running = [await start(name) for name in names]
        for peer in running:
            await peer.until(lambda peer=peer: len(peer.overlay.links) == 2)
        await running[0].job.spreader.submit(job)
        for peer in running:
            await peer.until(lambda peer=peer: peer.progress.state == "finished")
        running.sort(key=lambda peer: peer.progress.part)
        return torch.stack([peer.model() for peer in running]), running[0].saw("train.round")


async def test_an_all_reduce_trains_like_gossip_over_the_complete_graph(
    peers, small_job, monkeypatch
):
    job = dataclasses.replace(
        small_job,
        algorithm=Algorithm("dpsgd"),
        training=dataclasses.replace(small_job.training, min_peers=3),
        gossip=Gossip(topology="complete", wire="fp32"),
    )
    expected, usual_rounds = await trained(peers, job, "abc")
    monkeypatch.setitem(EXCHANGES, "sync", f"{__name__}:AllReduce")
    models, rounds = await trained(peers, job, "xyz")

    torch.testing.assert_close(models, expected)
    assert [row["round"] for row in rounds] == [1, 2, 3, 4, 5, 6]
    for row, usual in zip(rounds, usual_rounds, strict=True):
        assert row.keys() == usual.keys()
        assert row["weights"] == {"mean": 1.0}
        assert row["accuracy_before"] == usual["accuracy_before"]
        assert row["accuracy_after"] == usual["accuracy_after"]
