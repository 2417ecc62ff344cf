"""What neighbours fetch of a peer's copy, and which offers a peer accepts."""

from types import SimpleNamespace

import pytest

from daemon.job.exchange.gossip.copies import Copies
from daemon.job.exchange.inbox import Received, Unfit
from daemon.job.exchange.outbox import Outgoing
from daemon.job.state.trust import LAYOUT, SIZE
from overlay.transfer.data_link import FetchFailed
from overlay.wire.messages import Offer, Want

A = "a" * 52
READY = SimpleNamespace(layout="l", samples=10, message_bytes=4, values=10, start="")
WHOLE = bytes(44)  # 10 values and the last changes


class Peers:
    """A sender, and the receiver of its messages."""

    def __init__(self, *starts):
        both = [SimpleNamespace(**{**vars(READY), "start": start}) for start in starts or ("", "")]
        self.sender, self.receiver = (Copies(ready, self.take, None) for ready in both)
        self.round = self.taken = 0

    async def take(self, *, sent=False):
        assert sent
        self.taken += 1
        return self.round, bytearray(WHOLE)

    def send(self, round, message=b""):
        self.round = round
        self.sender.put(round, Outgoing(message or bytes([round] * 4)))

    async def fetch(self, version):
        """The bytes of the message, which the receiver then mixes."""
        want = Want(1, "run", self.receiver.stream(A), version)
        blob = await self.sender.find(A, want, completed=0, has_ended=False)
        offer = Offer(1, blob.version, blob.layout, len(blob.data), blob.weight, bytes(16))
        self.receiver.check(want.stream, offer)
        received = Received(blob.version, blob.data, blob.layout)
        self.receiver.on_mixed({A: received}, (), {A})
        return bytes(blob.data)


@pytest.fixture
def peers():
    return Peers()


async def test_a_neighbour_fetches_the_whole_copy_once_and_then_all_changes_that_it_lacks(peers):
    peers.send(1, WHOLE)
    assert await peers.fetch(1) == WHOLE
    for number in (2, 3, 4):
        peers.send(number)
    assert await peers.fetch(3) == bytes([2] * 4 + [3] * 4)
    assert await peers.fetch(4) == bytes([4] * 4)
    assert peers.taken == 0


@pytest.mark.parametrize("event", ["repeated", "skipped", "replaced", "lost"])
async def test_the_whole_copy_is_needed_again_after_an_interruption(peers, event):
    peers.send(1)
    await peers.fetch(1)
    peers.send(2)
    await peers.fetch(2)
    if event == "replaced":
        peers.sender.on_model_replaced()
    elif event == "lost":
        peers.receiver.forget(A)
    last = {"repeated": 2, "skipped": 5}.get(event, 3)
    peers.send(last)
    assert await peers.fetch(last) == WHOLE
    peers.send(last + 1)
    assert await peers.fetch(last + 1) == bytes([last + 1] * 4)


async def test_with_the_same_initial_model_nobody_fetches_a_whole_copy():
    peers = Peers("m", "m")
    for number in (1, 2, 3):
        peers.send(number)
    assert await peers.fetch(3) == bytes([1] * 4 + [2] * 4 + [3] * 4)
    peers.receiver.forget(A)
    assert len(await peers.fetch(3)) == 12
    peers.send(4)
    assert await peers.fetch(4) == bytes([4] * 4)


@pytest.mark.parametrize("event", ["other model", "replaced", "repeated", "later"])
async def test_without_the_same_beginning_the_whole_copy_is_needed(event):
    peers = Peers("m", "n" if event == "other model" else "m")
    if event == "replaced":
        peers.sender.on_model_replaced()
    peers.send(2 if event == "later" else 1)
    if event == "repeated":
        peers.send(1)
    assert await peers.fetch(peers.round) == WHOLE
    peers.send(peers.round + 1)
    assert len(await peers.fetch(peers.round)) == 4


async def test_if_the_missing_changes_are_larger_the_whole_copy_is_sent(peers):
    peers.send(1)
    await peers.fetch(1)
    for number in range(2, 12):
        peers.send(number)
    assert len(await peers.fetch(11)) == 40
    for number in range(12, 23):
        peers.send(number)
    assert await peers.fetch(22) == WHOLE


async def test_one_copy_serves_all_neighbours_and_only_that_of_the_newest_round(peers):
    peers.send(1)
    assert [await peers.fetch(1) for _ in range(3)]
    assert peers.taken == 1
    for version in (0, 2, -1):
        with pytest.raises(FetchFailed, match="is not served"):
            await peers.sender.find(
                A, Want(1, "run", "changes", version), completed=0, has_ended=False
            )
    peers.round = 2  # the learner is already in the next round
    peers.sender.put(3, Outgoing(bytes(4)))
    with pytest.raises(FetchFailed, match="next round"):
        await peers.sender.find(A, Want(1, "run", "changes", 3), completed=0, has_ended=False)


@pytest.mark.parametrize(
    ("layout", "size", "cause"),
    [("l x", 45, SIZE), ("l x", 4, SIZE), ("l", 44, LAYOUT), ("m x", 44, LAYOUT)],
)
def test_other_offers_are_refused_before_memory_is_allocated(peers, layout, size, cause):
    with pytest.raises(Unfit) as caught:
        peers.receiver.check(peers.receiver.stream(A), Offer(1, 5, layout, size, 10, bytes(16)))
    assert caught.value.cause == cause


@pytest.mark.parametrize("stream", ["changes", "changes x", "changes x ²", "changes  1 2 3"])
async def test_requests_may_be_any_text(peers, stream):
    peers.send(1)
    assert (
        await peers.sender.find(A, Want(1, "run", stream, 1), completed=0, has_ended=False)
    ).version == 1


async def test_a_new_neighbour_gets_the_copy_although_the_learner_has_gone_on(peers):
    peers.send(1)
    await peers.sender.prepare([A])
    peers.round = 2
    assert await peers.fetch(1) == WHOLE
    peers.send(2)
    await peers.sender.prepare([A])
    assert peers.taken == 1
    peers.sender.on_restarted(A)
    await peers.sender.prepare([A])
    assert peers.taken == 2


async def test_the_copy_of_a_round_that_ended_during_the_request_is_not_offered():
    """The neighbour would record a wrong round against this peer."""

    async def take_after_the_next_round(*, sent):
        sender.put(2, Outgoing(bytes(4)))
        return 2, bytearray(WHOLE)

    sender = Copies(READY, take_after_the_next_round, None)
    sender.put(1, Outgoing(bytes(4)))
    with pytest.raises(FetchFailed):
        await sender.find(A, Want(1, "run", sender.stream(A), 1), completed=0, has_ended=False)
