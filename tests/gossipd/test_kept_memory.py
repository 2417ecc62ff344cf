"""The shared memory that a caller of `average` keeps between its calls."""

import os
import sys

import pytest

from gossipd import kept_memory
from gossipd.kept_memory import memory_with
from gossipd.system.passed_memory import PassedMemory

linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux passes memory")
PARTS = [memoryview(b"abc"), memoryview(b""), memoryview(b"de")]


def test_memory_has_the_bytes_or_the_system_gives_none():
    with memory_with(PARTS) as memory:
        assert (memory is not None) == (sys.platform == "linux")
        if memory is not None:
            with memory.as_file() as file:
                assert file.read() == b"abcde"


@linux
def test_memory_is_used_again_but_by_one_call_at_a_time():
    with memory_with(PARTS) as first:
        pass
    with memory_with(PARTS) as again, memory_with(PARTS) as other:
        assert again is first
        assert other is not first


@linux
def test_memory_is_freed_after_an_exception_also_if_another_process_has_it():
    using = memory_with(PARTS)
    inherited = os.dup(using.__enter__().descriptor)
    assert not using.__exit__(KeyboardInterrupt, KeyboardInterrupt(), None)
    assert os.fstat(inherited).st_size == 0
    assert not kept_memory._idle
    os.close(inherited)


@linux
def test_the_timer_frees_idle_memory_and_none_that_is_in_use():
    with memory_with(PARTS) as memory:
        inherited = os.dup(memory.descriptor)
    (earlier,) = kept_memory._idle
    with memory_with(PARTS):
        earlier.function()
    assert os.fstat(inherited).st_size == 5
    (timer,) = kept_memory._idle
    assert (timer.interval, timer.daemon) == (120, True)
    timer.function()
    timer.cancel()
    assert os.fstat(inherited).st_size == 0
    assert not kept_memory._idle
    os.close(inherited)


@linux
def test_memory_that_cannot_be_filled_is_not_offered(monkeypatch):
    monkeypatch.setattr(
        kept_memory, "new_memory", lambda: PassedMemory(os.open("/dev/full", os.O_RDWR))
    )
    with memory_with(PARTS) as memory:
        assert memory is None
    assert not kept_memory._idle
