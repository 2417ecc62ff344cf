import hashlib
import random
import zlib
from contextlib import asynccontextmanager

import pytest
import trio

from overlay.transfer.assembly import CHUNK_START, Assembly, read_head
from overlay.transfer.data_link import MAX_AHEAD, MAX_REQUESTS, Blob, DataLink, FetchFailed
from overlay.transfer.uploads import BLOCKED_S, MAX_QUEUED, MAX_RETRIES, STALLED_S
from overlay.wire.codec import WireError
from overlay.wire.messages import (
    CHUNK_BYTES,
    DATA,
    Again,
    Chunk,
    DataHello,
    DataWelcome,
    Decline,
    Finish,
    Offer,
    Want,
)

SIZES = [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, CHUNK_BYTES + 1, 300_000]


def fits(offer):
    """Accept any offer."""


def content(size, seed=0):
    return random.Random(seed).randbytes(size)


def offer_of(data, request=1, **changes):
    digest = hashlib.blake2b(data, digest_size=16).digest()
    fields = {"version": 1, "layout": "l", "size_bytes": len(data), "weight": 1, "digest": digest}
    return Offer(request, **{**fields, **changes})


def chunk_of(data, offset, request=1):
    part = data[offset : offset + CHUNK_BYTES]
    return Chunk(request, offset, zlib.crc32(part), part)


class Blobs:
    """A provider: it returns blobs by stream, waits for `gate`, and records the requests."""

    def __init__(self, **blobs):
        self.by_stream = blobs
        self.requests = []
        self.gate = None

    async def __call__(self, want):
        self.requests.append(want)
        if self.gate is not None:
            await self.gate.wait()
        if want.stream not in self.by_stream:
            raise FetchFailed("there is no such stream")
        return Blob(want.version, "l", 5, self.by_stream[want.stream])


@pytest.fixture
def joined(memory):
    """joined(blobs, blobs): two connected data links and their pipes."""

    @asynccontextmanager
    async def join(left, right, **options):
        ends = memory.pipes()
        links = [
            DataLink(end, blobs, **options) for end, blobs in zip(ends, (left, right), strict=True)
        ]
        async with trio.open_nursery() as nursery:
            for link in links:
                nursery.start_soon(link.run)
            yield (*links, *ends)
            nursery.cancel_scope.cancel()

    return join


@pytest.fixture
def manual_peer(memory):
    """manual_peer(): one data link; the test sends and receives the messages at the other end."""

    class ManualPeer:
        def __init__(self, link, end):
            self.link, self._end, self.protocol_error = link, end, None

        async def run(self):
            self.protocol_error = await self.link.run()

        async def send(self, message):
            await self._end.send(DATA.encode(message))

        async def receive(self):
            return DATA.decode(await self._end.receive())

    @asynccontextmanager
    async def open_peer(blobs=None, count=lambda kind: ""):
        ours, theirs = memory.pipes()
        peer = ManualPeer(DataLink(ours, blobs or Blobs(), count), theirs)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(peer.run)
            yield peer
            nursery.cancel_scope.cancel()

    return open_peer


@pytest.fixture
def failing():
    """failing(link): fetches a blob that is expected to fail; returns the reason."""

    async def fetch(link, check=fits, task_status=trio.TASK_STATUS_IGNORED):
        task_status.started()
        with pytest.raises(FetchFailed) as failure:
            await link.fetch("job", "model", 1, check=check)
        return str(failure.value)

    return fetch


# Two honest ends.


@pytest.mark.parametrize("size", SIZES)
def test_a_blob_arrives_intact_with_its_metadata(run, joined, size):
    async def main():
        data = content(size)
        async with joined(Blobs(), Blobs(model=data)) as (link, *_):
            offer, received = await link.fetch("job", "model", 3, check=fits)
            assert received == data
            assert (offer.version, offer.layout, offer.weight) == (3, "l", 5)
            assert offer.size_bytes == size

    run(main)


def test_both_ends_fetch_several_blobs_at_once(run, joined):
    async def main():
        left = {f"l{n}": content(size, n) for n, size in enumerate(SIZES)}
        right = {f"r{n}": content(size, 9 + n) for n, size in enumerate(SIZES)}
        received = {}

        async def fetch(link, name):
            received[name] = (await link.fetch("job", name, 1, check=fits))[1]

        async with (
            joined(Blobs(**left), Blobs(**right)) as (one, two, *_),
            trio.open_nursery() as nursery,
        ):
            for name in right:
                nursery.start_soon(fetch, one, name)
            for name in left:
                nursery.start_soon(fetch, two, name)
        assert received == {**left, **right}

    run(main)


def test_a_large_blob_is_hashed_in_a_thread(run, joined):
    async def main():
        data = memoryview(content(1_500_000))
        async with joined(Blobs(), Blobs(model=data)) as (link, *_):
            assert (await link.fetch("job", "model", 1, check=fits))[1] == data

    run(main, jump=False, limit_s=20)


def test_an_unknown_stream_is_declined_with_the_reason(run, joined, failing):
    async def main():
        async with joined(Blobs(), Blobs()) as (link, *_):
            assert await failing(link) == "there is no such stream"

    run(main)


def test_a_link_works_after_refusals_of_either_side(run, joined, failing):
    def refuse(offer):
        raise FetchFailed("does not fit")

    async def main():
        blobs = Blobs(model=content(300_000))
        async with joined(Blobs(), blobs) as (link, server, *_):
            for _ in range(3 * MAX_REQUESTS):
                assert await failing(link, refuse) == "does not fit"
            assert len((await link.fetch("job", "model", 1, check=fits))[1]) == 300_000
            await trio.testing.wait_all_tasks_blocked()
            assert server._uploads == {}
            assert link._fetches == {}

    run(main)


def test_a_refused_offer_allocates_no_memory(run, manual_peer, failing, monkeypatch):
    def refuse(offer):
        raise FetchFailed("far too large")

    async def main():
        monkeypatch.setattr("overlay.transfer.fetches.Assembly", None)
        async with manual_peer() as peer, trio.open_nursery() as nursery:
            await nursery.start(failing, peer.link, refuse)
            want = await peer.receive()
            await peer.send(offer_of(b"", want.request, size_bytes=2**40 - 1))
            assert await peer.receive() == Finish(want.request)
            assert peer.protocol_error is None

    run(main)


def test_a_newer_want_cancels_the_older_upload(run, manual_peer):
    async def main():
        data = content(20 * CHUNK_BYTES)
        async with manual_peer(Blobs(model=data)) as peer:
            await peer.send(Want(1, "job", "model", 1))
            await peer.receive()
            for _ in range(3):
                assert (await peer.receive()).request == 1
            await peer.send(Want(2, "job", "model", 3))
            late = []
            while not isinstance(message := await peer.receive(), Offer):
                late.append(message)
            assert message.request == 2
            assert len(late) < 9  # the Decline, and chunks that were in the pipe already
            assert [message.request for message in late if isinstance(message, Decline)] == [1]
            chunks = [await peer.receive() for _ in range(20)]
            assert b"".join(chunk.data for chunk in chunks) == data
            assert {chunk.request for chunk in chunks} == {2}

    run(main, jump=False, limit_s=20)


@pytest.mark.parametrize(("later", "is_replaced"), [(3, True), (6, True), (5, False), (7, False)])
def test_a_fetch_that_a_later_request_replaces_fails_at_once(run, joined, later, is_replaced):
    async def fetch(link, name, version):
        try:
            offer, _ = await link.fetch("job", "round", version, check=fits, ahead=True)
            results[name] = offer.version
        except FetchFailed as error:
            results[name] = str(error)

    async def main():
        blobs = Blobs(round=b"data")
        blobs.gate = trio.Event()
        async with joined(Blobs(), blobs) as (link, *_), trio.open_nursery() as nursery:
            nursery.cancel_scope.deadline = trio.current_time() + STALLED_S / 2
            for name, version in (("first", 6), ("later", later)):
                nursery.start_soon(fetch, link, name, version)
                await trio.sleep(1)
            blobs.gate.set()

    results = {}
    run(main)
    first = "a later request has replaced this one" if is_replaced else 6
    assert results == {"first": first, "later": later}


def test_a_decline_after_a_complete_blob_is_ignored(run, manual_peer):
    async def fetch(link):
        results.append(bytes((await link.fetch("job", "model", 1, check=fits))[1]))

    async def main():
        async with manual_peer() as peer, trio.open_nursery() as nursery:
            nursery.start_soon(fetch, peer.link)
            want = await peer.receive()
            # Without a pause between them, as if one read had brought both.
            peer.link._deliver_to_fetch(offer_of(b"", want.request))
            peer.link._deliver_to_fetch(Decline(want.request, "too late"))

    results = []
    run(main)
    assert results == [b""]


def test_a_want_of_another_stream_cancels_nothing(run, joined):
    async def main():
        blobs = Blobs(one=content(600_000, 1), two=content(600_000, 2))
        async with joined(Blobs(), blobs) as (link, *_), trio.open_nursery() as nursery:
            nursery.start_soon(lambda: link.fetch("job", "one", 1, check=fits))
            assert (await link.fetch("job", "two", 1, check=fits))[1] == blobs.by_stream["two"]

    run(main)


def test_cancelling_a_fetch_ends_the_upload(run, joined):
    async def main():
        blobs = Blobs(model=b"x")
        blobs.gate = trio.Event()
        async with joined(Blobs(), blobs) as (link, server, *_):
            with trio.move_on_after(1):
                await link.fetch("job", "model", 1, check=fits)
            await trio.testing.wait_all_tasks_blocked()
            assert server._uploads == {}
            assert link._fetches == {}

    run(main)


def test_too_many_fetches_fail_locally(run, joined, failing):
    async def main():
        blobs = Blobs(**{f"s{n}": content(10, n) for n in range(MAX_REQUESTS)})
        blobs.gate = trio.Event()
        async with joined(Blobs(), blobs) as (link, *_), trio.open_nursery() as nursery:
            for name in blobs.by_stream:
                nursery.start_soon(lambda name=name: link.fetch("job", name, 1, check=fits))
            await trio.testing.wait_all_tasks_blocked()
            assert await failing(link) == "too many transfers in progress on this link"
            blobs.gate.set()

    run(main)


def test_a_finished_transfer_makes_room_for_the_next_fetch(run, joined):
    async def main():
        names = [f"s{n}" for n in range(MAX_REQUESTS)]
        blobs = Blobs(**{name: content(10) for name in names})

        async def fetch_often(link, name):
            for version in range(20):
                await link.fetch("job", name if version % 2 else f"{name}!", version, check=fits)

        blobs.by_stream |= {f"{name}!": b"" for name in names}
        async with joined(Blobs(), blobs) as (link, *_), trio.open_nursery() as nursery:
            for name in names:
                nursery.start_soon(fetch_often, link, name)

    run(main)


@pytest.mark.parametrize("end", ["finish", "decline"])
def test_a_finished_or_declined_request_frees_its_slot_at_once(run, manual_peer, end):
    async def main():
        blobs = Blobs()
        blobs.gate = trio.Event()
        async with manual_peer(blobs) as peer:
            for request in range(MAX_REQUESTS):
                await peer.send(Want(request, "job", f"stream {request}", 1))
            await trio.testing.wait_all_tasks_blocked()
            if end == "finish":
                await peer.send(Finish(0))
                await peer.send(Want(99, "job", "another", 1))
            else:
                blobs.gate.set()
                for request in range(MAX_REQUESTS):
                    declined = await peer.receive()
                    assert isinstance(declined, Decline)
                    await peer.send(Want(100 + request, "job", "another", 1))
            await trio.testing.wait_all_tasks_blocked()
            assert peer.protocol_error is None

    run(main)


def test_a_link_that_ends_fails_the_fetch(run, joined, failing):
    async def main():
        blobs = Blobs(model=b"x")
        blobs.gate = trio.Event()
        async with (
            joined(Blobs(), blobs) as (link, _, end, other),
            trio.open_nursery() as nursery,
        ):
            await nursery.start(failing, link)
            await trio.testing.wait_all_tasks_blocked()
            end.close()
            other.close()

    run(main)


@pytest.mark.parametrize("size", SIZES)
def test_a_fetch_interrupted_after_its_last_chunk_succeeds_on_the_next_link(run, joined, size):
    async def main():
        data = content(size)
        arrived = Assembly(offer_of(data))
        for offset in range(0, size, CHUNK_BYTES):
            add(arrived, chunk_of(data, offset))
        async with joined(Blobs(), Blobs(model=data)) as (link, other, *_):
            _, blob = await link.fetch("job", "model", 1, check=fits, interrupted=arrived)
            assert blob == data
            await trio.testing.wait_all_tasks_blocked()
            assert not other._uploads

    run(main)


# The messages of a transfer, and requests ahead.


@pytest.mark.parametrize(
    ("has_checksums", "expected"),
    [(False, [Want, Offer, Chunk]), (True, [Want, Offer, Chunk, Finish])],
)
def test_the_messages_of_a_transfer(run, joined, has_checksums, expected):
    async def main():
        options, seen = {"has_checksums": has_checksums}, []
        async with joined(Blobs(), Blobs(model=b"abc"), **options) as (link, server, *ends):
            for end in ends:
                end.tamper = lambda data: seen.append(data) or data
            assert (await link.fetch("job", "model", 1, check=fits))[1] == b"abc"
            await trio.testing.wait_all_tasks_blocked()
            assert [type(DATA.decode(data)) for data in seen] == expected
            assert not server._uploads

    run(main)


def test_a_place_is_free_when_the_receiver_has_its_blob(run, joined):
    """No Finish frees it on a link with TLS."""

    async def fetch_often(link, name):
        for version in range(10):
            await link.fetch("job", name, version, check=fits)

    async def main():
        blobs = Blobs(**{f"s{n}": content(10) for n in range(MAX_REQUESTS)})
        async with (
            joined(Blobs(), blobs, has_checksums=False) as (link, *_),
            trio.open_nursery() as nursery,
        ):
            for name in blobs.by_stream:
                nursery.start_soon(fetch_often, link, name)

    run(main)


@pytest.mark.usefixtures("hashed_at_once")
@pytest.mark.parametrize("is_same", [True, False])
def test_an_interrupted_transfer_goes_on_if_the_blob_is_the_same(run, joined, is_same):
    async def main():
        data = content(CHUNK_BYTES + 9)
        arrived = Assembly(offer_of(data))
        add(arrived, chunk_of(data, 0))
        data = data if is_same else data[::-1]
        async with joined(Blobs(), Blobs(model=data)) as (link, _, _, end):
            end.tamper, seen = flip_first_chunks(0)
            assert (await link.fetch("job", "model", 1, check=fits, interrupted=arrived))[1] == data
            assert seen == [0, CHUNK_BYTES][is_same:]

    run(main)


def test_requests_ahead_wait_beside_the_others_and_have_their_own_limit(run, joined, failing):
    async def fetch(link, stream, version):
        offer, _ = await link.fetch("job", stream, version, check=fits, ahead=True)
        arrived.append(offer.version)

    async def main():
        blobs = Blobs(model=b"abc", **{f"s{n}": b"x" for n in range(MAX_AHEAD // 2)})
        blobs.gate = trio.Event()
        async with joined(Blobs(), blobs) as (link, *_), trio.open_nursery() as nursery:
            for number in range(MAX_AHEAD):
                nursery.start_soon(fetch, link, f"s{number // 2}", number)
            await trio.sleep(STALLED_S + 1)
            with pytest.raises(FetchFailed, match="too many transfers"):
                await fetch(link, "model", 1)
            blobs.gate.set()
            assert (await link.fetch("job", "model", 1, check=fits))[1] == b"abc"
        assert sorted(arrived) == list(range(MAX_AHEAD))

    arrived = []
    run(main)


def test_too_many_wants_ahead_end_the_link(run, manual_peer):
    async def main():
        blobs = Blobs()
        blobs.gate = trio.Event()
        async with manual_peer(blobs) as peer:
            for request in range(MAX_AHEAD + 1):
                await peer.send(Want(request, "job", f"s{request}", 1, ahead=True))
            await trio.testing.wait_all_tasks_blocked()
            assert peer.protocol_error == "too many requests"

    run(main)


# Damaged chunks.


def flip_first_chunks(times):
    """A function that damages the first `times` chunks, and the offsets of all chunks it saw."""
    seen = []

    def tamper(data):
        message = DATA.decode(data)
        if isinstance(message, Chunk):
            seen.append(message.offset)
            if len(seen) <= times:
                broken = bytes([message.data[0] ^ 1]) + message.data[1:]
                return DATA.encode(Chunk(message.request, message.offset, message.crc32, broken))
        return data

    return tamper, seen


@pytest.mark.usefixtures("hashed_at_once")
def test_damaged_chunks_are_requested_again(run, joined):
    async def main():
        data = content(2 * CHUNK_BYTES + 9)
        async with joined(Blobs(), Blobs(model=data)) as (link, _, _, end):
            end.tamper, seen = flip_first_chunks(2)
            assert (await link.fetch("job", "model", 1, check=fits))[1] == data
            assert seen == [0, CHUNK_BYTES, 2 * CHUNK_BYTES, 0, CHUNK_BYTES]

    run(main)


def test_too_many_damaged_chunks_fail_the_fetch_but_not_the_link(run, joined, failing):
    async def main():
        async with joined(Blobs(), Blobs(model=b"abc")) as (link, _, _, end):
            end.tamper, seen = flip_first_chunks(MAX_RETRIES + 1)
            assert await failing(link) == f"more than {MAX_RETRIES} chunks arrived damaged"
            assert len(seen) == MAX_RETRIES + 1
            assert (await link.fetch("job", "model", 2, check=fits))[1] == b"abc"

    run(main)


def test_a_blob_without_the_offered_digest_is_refused(run, manual_peer, failing):
    async def main():
        async with manual_peer() as peer, trio.open_nursery() as nursery:
            await nursery.start(failing, peer.link)
            want = await peer.receive()
            await peer.send(offer_of(b"abc", want.request))
            await peer.send(chunk_of(b"abd", 0, want.request))
            assert await peer.receive() == Finish(want.request)

    run(main)


# Protocol errors.


@pytest.mark.parametrize(
    "chunk",
    [
        Chunk(1, 0, zlib.crc32(b"ab"), b"ab"),
        Chunk(1, 0, zlib.crc32(b"abcd"), b"abcd"),
        Chunk(1, 0, 0, b""),
        Chunk(1, 1, zlib.crc32(b"bc"), b"bc"),
        Chunk(1, 3, 0, b""),
        Chunk(1, CHUNK_BYTES, 0, b""),
        Chunk(1, -1, zlib.crc32(b"abcd"), b"abcd"),
        Chunk(1, 2**62, 0, b"abc"),
    ],
)
def test_an_invalid_chunk_ends_the_link(run, manual_peer, failing, chunk):
    async def main():
        async with manual_peer() as peer, trio.open_nursery() as nursery:
            await nursery.start(failing, peer.link)
            await peer.receive()
            await peer.send(offer_of(b"abc"))
            await peer.send(chunk)
            await trio.testing.wait_all_tasks_blocked()
            assert peer.protocol_error == "a chunk that was not requested"

    run(main)


def test_a_duplicate_chunk_ends_the_link(run, manual_peer, failing):
    async def main():
        data = content(CHUNK_BYTES + 1)
        async with manual_peer() as peer, trio.open_nursery() as nursery:
            await nursery.start(failing, peer.link)
            await peer.receive()
            await peer.send(offer_of(data))
            await peer.send(chunk_of(data, 0))
            await peer.send(chunk_of(data, 0))
            await trio.testing.wait_all_tasks_blocked()
            assert peer.protocol_error

    run(main)


def test_a_chunk_before_its_offer_fails_the_fetch(run, manual_peer, failing):
    async def main():
        async with manual_peer() as peer, trio.open_nursery() as nursery:
            await nursery.start(failing, peer.link)
            await peer.receive()
            await peer.send(chunk_of(b"abc", 0))
            assert await peer.receive() == Finish(1)

    run(main)


def test_messages_of_unknown_requests_are_ignored(run, manual_peer):
    async def main():
        async with manual_peer(Blobs(model=b"abc")) as peer:
            for message in (
                Again(7, 0), Finish(7), offer_of(b"x", 7), chunk_of(b"x", 0, 7),
                Decline(7, "no"),
            ):  # fmt: skip
                await peer.send(message)
            await peer.send(Want(1, "job", "model", 1))
            assert isinstance(await peer.receive(), Offer)
            assert peer.protocol_error is None

    run(main)


@pytest.mark.parametrize("offset", [-1, 3, 2**60])
def test_again_out_of_range_ends_the_upload_only(run, manual_peer, offset):
    async def main():
        async with manual_peer(Blobs(model=b"abc")) as peer:
            await peer.send(Want(1, "job", "model", 1))
            await peer.receive()
            await peer.receive()
            await peer.send(Again(1, offset))
            await peer.send(Want(2, "job", "model", 1))
            assert (await peer.receive()).request == 2

    run(main)


def test_too_many_wants_or_a_duplicate_request_end_the_link(run, manual_peer):
    async def main(requests):
        blobs = Blobs()
        blobs.gate = trio.Event()
        async with manual_peer(blobs) as peer:
            for number, request in enumerate(requests):
                await peer.send(Want(request, "job", f"s{number}", 1))
            await trio.testing.wait_all_tasks_blocked()
            assert peer.protocol_error == "too many requests"

    run(lambda: main(range(MAX_REQUESTS + 1)))
    run(lambda: main([1, 1]))


@pytest.mark.parametrize("greeting", [DataHello(bytes(16)), DataWelcome()])
def test_a_second_handshake_message_ends_the_link(run, manual_peer, greeting):
    async def main():
        async with manual_peer() as peer:
            await peer.send(greeting)
            await trio.testing.wait_all_tasks_blocked()
            assert peer.protocol_error == "a handshake message after the handshake"

    run(main)


@pytest.mark.parametrize(
    ("message", "kind"),
    [
        (Want(1, "job", "model", 1), Want),
        (Again(7, 0), "Stray"),
        (Finish(7), "Stray"),
        (Decline(7, "no"), "Stray"),
        (offer_of(b"x", 7), "Stray"),
        (chunk_of(b"x", 0, 7), "Stray"),
    ],
)
def test_wants_and_stray_messages_are_counted(run, manual_peer, message, kind):
    counted = []

    def count(kind):
        counted.append(kind)
        return "too many" if len(counted) > 3 else ""

    async def main():
        async with manual_peer(Blobs(), count) as peer:
            for number in range(4):
                assert peer.protocol_error is None
                await peer.send(Want(number, "j", "s", 1) if kind is Want else message)
                await trio.testing.wait_all_tasks_blocked()
            assert peer.protocol_error == "too many"
            assert counted == [kind] * 4

    run(main)


@pytest.mark.usefixtures("hashed_at_once")
def test_messages_of_a_transfer_are_not_counted(run, manual_peer, failing):
    async def main():
        data = content(3 * CHUNK_BYTES)
        counted = []
        async with manual_peer(Blobs(model=data), lambda kind: counted.append(kind) or "") as peer:
            await peer.send(Want(1, "job", "model", 1))
            await peer.receive()
            for _ in range(3):
                await peer.receive()
            await peer.send(Again(1, 0))
            await peer.receive()
            await peer.send(Finish(1))
            await trio.testing.wait_all_tasks_blocked()
            assert counted == [Want]

    run(main)


def test_too_many_repeated_chunks_end_the_link(run, manual_peer):
    async def main():
        async with manual_peer(Blobs(model=b"abc")) as peer:
            await peer.send(Want(1, "job", "model", 1))
            await peer.receive()
            for _ in range(MAX_RETRIES):
                await peer.receive()
                await peer.send(Again(1, 0))
            assert isinstance(await peer.receive(), Chunk)
            assert peer.protocol_error is None
            await peer.send(Again(1, 0))
            await trio.testing.wait_all_tasks_blocked()
            assert peer.protocol_error == "requested more than 5 chunks again"

    run(main)


# Stalled transfers.


def test_an_upload_to_a_silent_receiver_ends(run, manual_peer):
    async def main():
        async with manual_peer(Blobs(model=b"abc")) as peer:
            await peer.send(Want(1, "job", "model", 1))
            await peer.receive()
            await peer.receive()
            await trio.sleep(STALLED_S - 1)
            assert peer.link._uploads
            await trio.sleep(2)
            assert not peer.link._uploads
            await peer.send(Want(2, "job", "model", 1))
            assert isinstance(await peer.receive(), Offer)

    run(main)


def test_a_fetch_from_a_stalled_sender_fails(run, manual_peer, failing):
    async def main():
        reasons = []
        data = content(3 * CHUNK_BYTES)
        async with manual_peer() as peer, trio.open_nursery() as nursery:
            nursery.start_soon(note_failure, peer.link, reasons)
            await peer.receive()
            await trio.sleep(3 * STALLED_S)  # the caller decides how long it waits for the offer
            await peer.send(offer_of(data))
            for offset in (0, CHUNK_BYTES):
                await trio.sleep(STALLED_S - 1)
                await peer.send(chunk_of(data, offset))
            assert not reasons
            assert await peer.receive() == Finish(1)
        assert reasons == ["received nothing for 30 s"]

    async def note_failure(link, reasons):
        reasons.append(await failing(link))

    run(main)


def test_a_link_that_accepts_no_bytes_ends(run, manual_peer):
    async def main():
        names = [f"s{number}" for number in range(MAX_REQUESTS)]
        async with manual_peer(Blobs(**dict.fromkeys(names, b"abc"))) as peer:
            for request, name in enumerate(names):
                await peer.send(Want(request, "job", name, 1))
            await trio.sleep(BLOCKED_S - 1)
            assert peer.protocol_error is None
            await trio.sleep(2)
            assert peer.protocol_error == ""

    run(main)


def test_finish_is_sent_before_the_next_want_on_a_busy_link(run, manual_peer):
    async def main():
        names = [f"s{number}" for number in range(MAX_REQUESTS)]
        async with (
            manual_peer(Blobs(**dict.fromkeys(names, b"abc"))) as peer,
            trio.open_nursery() as nursery,
        ):
            with trio.move_on_after(0):
                await peer.link.fetch("job", "never asked for", 1, check=fits)
            with trio.move_on_after(1):
                nursery.start_soon(occupy, peer, names)
                await peer.link.fetch("job", "given up", 1, check=fits)
            nursery.start_soon(lambda: peer.link.fetch("job", "next", 1, check=fits))
            heard = [await peer.receive() for _ in range(2 * MAX_REQUESTS + 3)]
            fetches = [m for m in heard if not isinstance(m, Offer | Chunk)]
            assert [type(message) for message in fetches] == [Want, Finish, Want]
            assert fetches[0].request == fetches[1].request
            nursery.cancel_scope.cancel()

    async def occupy(peer, names):
        await trio.sleep(0.5)
        for request, name in enumerate(names):
            await peer.send(Want(request, "job", name, 1))

    run(main)


@pytest.mark.parametrize("stream", ["model", "nothing"])
def test_wants_with_unread_answers_do_not_accumulate_tasks(run, manual_peer, stream):
    async def main():
        async with manual_peer(Blobs(model=b"abc")) as peer:
            before = trio.lowlevel.current_statistics().tasks_living
            for request in range(500):
                await peer.send(Want(request, "job", stream, request))
            await trio.testing.wait_all_tasks_blocked()
            assert peer.protocol_error is None
            assert trio.lowlevel.current_statistics().tasks_living - before <= 8
            assert len(peer.link._uploads) <= 3  # two wait, and one is being written
            assert len(peer.link._sender._queued) <= MAX_QUEUED

    run(main)


def test_heads_of_chunks_are_read_and_nothing_else():
    data = content(200)
    message = DATA.encode(Chunk(7, 2**40, 2**32 - 1, data))
    head, begin = read_head(memoryview(message[:64]), len(message))
    assert (head, message[begin:]) == (Chunk(7, 2**40, 2**32 - 1, b""), data)
    assert read_head(memoryview(message[:64]), len(message) + 1) is None
    start = CHUNK_START + b"\xc0\xc0\xc4" + bytes([53]) + bytes(53)  # the fields end with the start
    assert read_head(memoryview(start + bytes(100))[:64], 164) is None
    rng = random.Random(1)
    for _ in range(5000):
        assert read_head(memoryview(CHUNK_START + rng.randbytes(57)), 300) is None


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\x91\xa3abc", bytes(CHUNK_BYTES)])
def test_an_invalid_message_ends_the_link(run, manual_peer, data):
    async def main():
        async with manual_peer() as peer:
            await peer._end.send(data)
            await trio.testing.wait_all_tasks_blocked()
            assert peer.protocol_error

    run(main)


# Assembly.


def add(assembly, chunk):
    assembly.space(chunk.offset, len(chunk.data))[:] = chunk.data
    assembly.arrived(chunk)


def test_chunks_may_come_in_any_order():
    data = content(3 * CHUNK_BYTES + 5)
    assembly = Assembly(offer_of(data))
    for offset in (2 * CHUNK_BYTES, 0, 3 * CHUNK_BYTES, CHUNK_BYTES):
        assert not assembly.complete
        add(assembly, chunk_of(data, offset))
    assert assembly.complete
    assert assembly.buffer == data


def test_a_damaged_chunk_is_requested_again():
    assembly = Assembly(offer_of(b"abc"))
    add(assembly, Chunk(1, 0, zlib.crc32(b"abc"), b"abd"))
    assert not assembly.complete
    assert assembly.damaged == [0]
    add(assembly, chunk_of(b"abc", 0))
    assert assembly.complete


def test_an_empty_blob_is_complete_without_chunks():
    assembly = Assembly(offer_of(b""))
    assert assembly.complete
    with pytest.raises(WireError):
        assembly.space(0, 0)
