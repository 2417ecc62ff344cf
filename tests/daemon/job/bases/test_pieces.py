"""The length of pieces, the turns of neighbours, and who has sent wrong bytes."""

import hashlib

import pytest
import trio

from daemon.job.bases.partial_file import Checked, PartialFile
from daemon.job.bases.pieces import MAX_BYTES, MIN_BYTES, SERVING_S, PieceQueue, next_length


@pytest.mark.parametrize(
    ("mbit_s", "length"), [(0.1, MIN_BYTES), (10, 1 << 20), (10_000, MAX_BYTES)]
)
def test_a_piece_takes_about_a_second(mbit_s, length):
    found = MIN_BYTES
    for _ in range(10):
        found = next_length(found, 8 * found / (1e6 * mbit_s))
    assert found == length


async def test_neighbours_take_turns_and_a_silent_one_delays_them_once(clock):
    piece_queue, given = PieceQueue(), []

    async def fetch(peer, count):
        for _ in range(count):
            await piece_queue.wait(peer)
            given.append((peer, round(trio.current_time(), 1)))
            await trio.sleep(0.5)

    async with trio.open_nursery() as nursery:
        for peer, count in (("a", 3), ("b", 2)):
            nursery.start_soon(fetch, peer, count)
            await trio.sleep(0.01)
    assert given == [("a", 0), ("b", 0.5), ("a", 1), ("b", 1.5), ("a", 1.5 + SERVING_S)]


def partial(tmp_path):
    file = PartialFile(tmp_path / "1_Dense" / "file", 6, hashlib.sha256(b"abcdef").hexdigest())
    file.scan_disk()
    return file


def test_of_two_senders_the_wrong_one_is_found_with_the_right_file(tmp_path):
    file = partial(tmp_path)
    file.append("honest", b"ab")
    file.append("liar", b"cX")
    file.append("honest", b"ef")
    assert file.check() == Checked(False, doubted=frozenset({"honest", "liar"}))
    assert file.received == 0
    file.append("honest", b"abcdef")
    assert file.check() == Checked(True, wrong=frozenset({"liar"}))


def test_no_neighbour_is_blamed_for_what_a_power_cut_has_left(tmp_path):
    partial(tmp_path).append("honest", b"\0\0\0")
    file = partial(tmp_path)
    file.append("honest", b"def")
    assert file.check().wrong == frozenset()
    file.append("honest", b"abcdef")
    assert file.check() == Checked(True)


def test_a_file_that_is_too_long_begins_again(tmp_path):
    partial(tmp_path).path.write_bytes(b"abcdefg")
    assert partial(tmp_path).received == 0
