"""The messages that neighbours can fetch, and an attacker's forged ones."""

import pytest

from daemon.job.exchange.inbox import NEWEST, STREAM
from daemon.job.exchange.outbox import Outbox, Outgoing
from overlay.transfer.data_link import FetchFailed
from overlay.wire.messages import Want

A, B = ("a" * 52, "b" * 52)


def outgoing(number, **lies):
    return Outgoing(bytearray([number]), {peer: bytearray([n]) for peer, n in lies.items()})


class Models:
    """Returns a model and counts the calls."""

    def __init__(self):
        self.taken = 0
        self.round = 3

    async def take(self, fragment):
        self.taken += 1
        return self.round, bytearray(b"part %d" % fragment if fragment else b"model")


@pytest.fixture
def models():
    return Models()


@pytest.fixture
def outbox(models):
    return Outbox(layout="l", samples=10, take_model=models.take, rounds=lambda: 2)


async def found(outbox, peer, stream=STREAM, version=NEWEST, completed=3):
    blob = await outbox.find(peer, Want(1, "run", stream, version), completed=completed)
    return blob.version, bytes(blob.data)


async def test_the_newest_rounds_are_kept(outbox):
    for number in (1, 2, 3):
        outbox.put(number, outgoing(number))
    assert await found(outbox, A, version=2) == (2, b"\2")
    assert await found(outbox, B, version=NEWEST) == (3, b"\3")
    for version in (1, 4):
        with pytest.raises(FetchFailed, match=f"round {version} is not served"):
            await found(outbox, A, version=version)


async def test_the_newest_round_is_never_released(outbox):
    outbox.put(1, outgoing(1))
    outbox.release(0)
    outbox.release(1)
    assert await found(outbox, A) == (1, b"\1")


async def test_before_the_first_round_there_is_no_message(outbox):
    with pytest.raises(FetchFailed, match="is not served"):
        await found(outbox, A)
    with pytest.raises(FetchFailed, match="no stream 'secrets'"):
        await found(outbox, A, "secrets")


async def test_the_model_is_copied_once_per_round(outbox, models):
    outbox.put(3, outgoing(3))
    assert await found(outbox, A, "model") == (3, b"model")
    assert await found(outbox, B, "model") == (3, b"model")
    assert models.taken == 1
    models.round = 4
    assert (await found(outbox, B, "model", completed=4))[0] == 4
    assert models.taken == 2


async def test_a_model_is_given_by_fragments(outbox, models):
    for peer in (A, B):
        assert await found(outbox, peer, "model 2") == (3, b"part 2")
    assert await found(outbox, A, "model 3") == (3, b"part 3")
    assert models.taken == 2


async def test_an_attacker_has_a_forged_message_for_each_neighbour(outbox):
    outbox.put(3, outgoing(3, **{A: 100}))
    outbox.put(4, outgoing(4, **{A: 101}))
    assert await found(outbox, A, version=3) == (3, b"\x64")
    assert await found(outbox, A) == (4, b"\x65")
    assert await found(outbox, B) == (4, b"\4")


async def test_an_attackers_model_is_forged_too(outbox, models):
    outbox.put(3, outgoing(3, **{A: 100}))
    assert await found(outbox, A, "model") == (3, b"\x64")
    assert models.taken == 0


async def test_forged_messages_are_deleted_with_their_round(outbox):
    outbox.put(1, outgoing(1, **{A: 100}))
    for number in (2, 3):
        outbox.put(number, outgoing(number))
    with pytest.raises(FetchFailed):
        await found(outbox, A, version=1)
    assert await found(outbox, A, "model") == (3, b"model")
