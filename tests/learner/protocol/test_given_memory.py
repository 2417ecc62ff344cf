"""A passing copy, which may be a file, and is given to the other process."""

import os
import shutil
import sys

import pytest

from gossipd.system import scratch
from gossipd.system.scratch import IN_MEMORY, Scratch
from learner.protocol.loans import Loans
from learner.protocol.shared_memory import SHARED_BYTES, allocate_to_give, close_all, segment_of


def test_the_receiver_gets_the_copy_itself_and_the_sender_keeps_nothing():
    sender = Loans()
    copy = allocate_to_give(SHARED_BYTES, IN_MEMORY)
    copy[:] = b"x" * SHARED_BYTES
    segment = segment_of(copy)
    notes, _, descriptors = sender.send([copy])
    (received,) = Loans().receive(notes, memoryview(b""), descriptors)
    close_all(descriptors)
    copy[0] = ord("y")
    del copy
    assert segment.descriptor is None
    assert received == b"y" + b"x" * (SHARED_BYTES - 1)


on_linux = pytest.mark.skipif(sys.platform != "linux", reason="other systems' segments are files")


def passed(part):
    notes, _, descriptors = Loans().send([part])
    (received,) = Loans().receive(notes, memoryview(b""), descriptors)
    close_all(descriptors)
    return received


def is_file_in(folder, copy):
    return os.fstat(segment_of(copy).descriptor).st_dev == folder.stat().st_dev


def test_only_the_beginning_of_a_copy_passes_as_it_is():
    copy = allocate_to_give(SHARED_BYTES + 1, IN_MEMORY)
    beginning = passed(copy[:-1])
    end = passed(copy[1:])
    copy[1] = 7
    assert len(beginning) == len(end) == SHARED_BYTES
    assert (beginning[1], end[0]) == (7, 0)


@on_linux
def test_a_large_copy_is_a_file_without_a_name(tmp_path, monkeypatch):
    monkeypatch.setattr(scratch, "SPARE_BYTES", 0)
    assert is_file_in(tmp_path, allocate_to_give(scratch.MIN_FILE_BYTES, Scratch(tmp_path)))
    assert not is_file_in(tmp_path, allocate_to_give(scratch.MIN_FILE_BYTES - 1, Scratch(tmp_path)))
    assert not list(tmp_path.iterdir())


@on_linux
def test_a_copy_leaves_room_for_the_next_checkpoint(tmp_path, monkeypatch):
    room = shutil.disk_usage(tmp_path)._replace(
        free=scratch.SPARE_BYTES + 4 * scratch.MIN_FILE_BYTES
    )
    monkeypatch.setattr(shutil, "disk_usage", lambda folder: room)
    assert not is_file_in(tmp_path, allocate_to_give(scratch.MIN_FILE_BYTES, Scratch(tmp_path)))


@on_linux
def test_a_joint_state_of_a_billion_weights_passes():
    """Its pages are not touched, so it takes no memory."""
    copy = allocate_to_give(8 * 10**9 + 100, IN_MEMORY)
    copy[-101] = 7
    received = passed(copy[:-100])
    assert (len(received), received[-1]) == (8 * 10**9, 7)
