import gc
import os
import socket
import sys
import threading

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from learner.protocol import channel, loans
from learner.protocol.channel import Channel, ChannelClosed
from learner.protocol.loans import FIRST_LENT, GIVEN, IN_FRAME, LENT, SHOWN, Loans
from learner.protocol.messages import Mix, RunLocal, Snapshot, encode
from learner.protocol.shared_memory import SHARED_BYTES, Pool


@pytest.fixture
def sockets():
    left, right = socket.socketpair()
    left.settimeout(10)
    right.settimeout(10)
    with left, right:
        yield left, right


@pytest.fixture
def pair(sockets):
    return tuple(map(Channel, sockets))


@pytest.fixture
def pool():
    pool = Pool()
    with pool.opened():
        yield pool


def passed(sender, receiver, *payload):
    sender.send(Snapshot(), *payload)
    message, received = receiver.receive()
    assert message == Snapshot()
    return received


def open_files():
    if sys.platform == "win32":
        pytest.skip("Windows does not list open files")
    return len(os.listdir("/dev/fd"))


@given(st.lists(st.binary(max_size=1000), max_size=3), st.lists(st.floats(0, 1), max_size=20))
def test_a_frame_arrives_as_it_was_sent(parts, weights):
    message = Mix.of_whole(3, 0.5, weights)
    left, right = socket.socketpair()
    with left, right:
        Channel(left).send(message, *parts)
        assert Channel(right).receive() == (message, bytearray(b"".join(parts)))


def test_frames_and_a_large_payload_arrive_complete_and_in_order(pair):
    left, right = pair
    parts = [bytes([number]) * 8192 for number in range(256)]

    def send():
        left.send(RunLocal(1, True), *(memoryview(part).cast("I") for part in parts))
        left.send(Snapshot())

    thread = threading.Thread(target=send)
    thread.start()
    first, second = right.receive(), right.receive()
    thread.join(10)
    assert first == (RunLocal(1, True), b"".join(parts))
    assert second == (Snapshot(), bytearray())


def test_a_large_payload_is_shared_and_not_sent(pair):
    payload = bytearray(1 << 20)
    payload[-1] = 7
    received = passed(*pair, payload)  # does not block, although nobody reads
    assert received == payload
    received[0] = 1  # writable


def test_a_payload_with_shared_parts_arrives_in_as_many_parts(pair, pool):
    lent = pool.copy(memoryview(b"l" * (SHARED_BYTES + 8)))
    parts = (b"a", lent, b"bc", lent[8:], b"g" * SHARED_BYTES)
    assert passed(*pair, *parts) == parts


def test_a_segment_is_lent_without_a_copy_and_mapped_once(pair, pool):
    left, right = pair
    mappings = []
    for number in range(3):
        memory = pool.allocate(SHARED_BYTES)
        received = passed(left, right, memory)
        memory[0] = number
        assert received[0] == number
        mappings.append(received.obj.segment.memory)
        del memory, received
        passed(right, left)
    assert mappings[0] is mappings[1] is mappings[2]


def test_a_segment_is_not_used_again_before_the_borrower_has_dropped_all_its_views(pair, pool):
    left, right = pair
    memory = pool.copy(memoryview(b"x" * SHARED_BYTES))
    first, second = passed(left, right, memory), passed(left, right, memory)[1:]
    del memory, first
    passed(right, left)
    other = pool.allocate(SHARED_BYTES)
    assert other[0] == 0
    del second
    passed(right, left)
    assert pool.allocate(SHARED_BYTES)[0] == ord("x")


def test_a_borrowed_segment_is_shown_to_its_owner_without_a_copy(pair, pool):
    left, right = pair
    borrowed = passed(left, right, pool.allocate(SHARED_BYTES))
    shown = passed(right, left, borrowed)
    borrowed[0] = 9
    assert shown[0] == 9


def test_a_segment_of_an_earlier_learner_is_copied_for_the_next_one(pair, sockets, pool):
    borrowed = passed(*pair, pool.copy(memoryview(b"x" * SHARED_BYTES)))
    assert passed(*map(Channel, sockets), borrowed) == b"x" * SHARED_BYTES


def test_the_borrower_unmaps_segments_that_their_owner_has_closed(pair, pool):
    left, right = pair
    gc.collect()  # what earlier tests have left must not be closed while this one counts
    before = open_files()
    for more in range(5):
        passed(left, right, pool.allocate(SHARED_BYTES + more))
        passed(right, left)
        assert open_files() == before + 3  # the owner's, and a mapping at each end


@pytest.mark.parametrize("limit", ["MAX_DESCRIPTORS", "MAX_MAPPED"])
def test_parts_beyond_the_limits_are_copied(pair, pool, monkeypatch, limit):
    monkeypatch.setattr(loans, limit, 2)
    parts = tuple(pool.copy(memoryview(bytes([n]) * SHARED_BYTES)) for n in range(3))
    received = passed(*pair, *parts)
    assert received == parts
    for part in parts:
        part[0] = 7
    assert [part[0] for part in received] == [7, 7, 2]


@pytest.mark.parametrize(
    "notes",
    [
        *([[(place, 5)]] for place in (IN_FRAME, GIVEN, FIRST_LENT, LENT, SHOWN, 99)),
        [[(LENT, [])]],
        [[], [5]],
        [[], [], [5]],
        [7],
        7,
    ],
    ids=repr,
)
def test_notes_on_memory_that_is_not_there_are_refused(sockets, notes):
    left, right = sockets
    header, noted = encode(Snapshot()), msgpack.packb(notes)
    left.sendall(channel.PREFIX.pack(0, len(header), len(noted)) + header + noted)
    with pytest.raises(ValueError, match=r"shared memory|a part of 0 bytes"):
        Channel(right).receive()


@pytest.mark.posix("over TCP, only a later send fails")
def test_a_closed_socket_raises_channel_closed_on_both_sides(sockets, pair):
    sockets[0].close()
    with pytest.raises(ChannelClosed):
        pair[1].receive()
    with pytest.raises(ChannelClosed):
        pair[1].send(Snapshot())


def test_a_truncated_frame_raises_channel_closed(sockets, pair):
    frame, _ = channel.pack(Snapshot(), [memoryview(bytes(100))], Loans())
    sockets[0].sendall(frame[:50])
    sockets[0].close()
    with pytest.raises(ChannelClosed):
        pair[1].receive()


@pytest.mark.parametrize("lengths", [(0, channel.MAX_HEADER_BYTES, 1), (1 << 40, 1, 1)])
def test_a_length_above_the_limits_raises_value_error(lengths):
    with pytest.raises(ValueError, match="out of bounds"):
        channel.body_bytes(channel.PREFIX.pack(*lengths))
