import gc
import mmap
import os
import sys

import pytest

from gossipd.system.shared_memory import copy_to_new_segment
from learner.protocol.loans import Loans
from learner.protocol.shared_memory import (
    SHARED_BYTES,
    Pool,
    Pools,
    close_all,
    map_segment,
)


def open_files():
    if sys.platform == "win32":
        pytest.skip("Windows does not list open files")
    return len(os.listdir("/dev/fd"))


def test_memory_returns_to_the_pool_with_its_last_view():
    pool = Pool()
    with pool.opened():
        memory = pool.allocate(SHARED_BYTES)
        memory[:3] = b"old"
        part = memory[1:]
        del memory
        other = pool.allocate(SHARED_BYTES)
        assert bytes(other[:3]) == bytes(3)
        del part
        assert bytes(pool.allocate(SHARED_BYTES)[:3]) == b"old"


def test_a_pool_keeps_what_was_in_use_at_the_same_time_and_nothing_after_its_end():
    gc.collect()  # what earlier tests have left must not be closed while this one counts
    before = open_files()
    pool = Pool()
    with pool.opened():
        for _ in range(3):
            many = [pool.allocate(SHARED_BYTES) for _ in range(5)]
            del many[1:]
            assert open_files() == before + 2 * 5  # a mapping has a descriptor too
            del many
        larger = [pool.allocate(2 * SHARED_BYTES) for _ in range(5)]
        assert open_files() == before + 2 * 5
    del larger
    assert open_files() == before


class CuriousLearner:
    """Returns each loan, but keeps the memory mapped."""

    def __init__(self):
        self.daemon, self.learner, self.kept = Loans(), Loans(), []

    def gets(self, memory, byte):
        memory[:] = byte * len(memory)
        notes, _, descriptors = self.daemon.send([memory])
        self.kept += [mmap.mmap(descriptor, 0) for descriptor in descriptors]
        self.learner.receive(notes, memoryview(b""), descriptors)
        close_all(descriptors)
        self.daemon.receive(self.learner.send([])[0], memoryview(b""), [])

    def sees(self):
        return {bytes(memory[:1]) for memory in self.kept}


@pytest.mark.parametrize("other_bytes", [SHARED_BYTES, 2 * SHARED_BYTES])
def test_a_learner_never_sees_another_jobs_bytes_and_rounds_need_no_new_memory(other_bytes):
    pools, one, other = Pools(), CuriousLearner(), CuriousLearner()
    with (
        pools.new(lambda: "a") as first,
        first.opened(),
        pools.new(lambda: "b") as second,
        second.opened(),
    ):
        for _ in range(5):
            one.gets(pools.allocate(SHARED_BYTES, "a"), b"a")
            assert other.sees() <= {b"b"}
            other.gets(pools.allocate(other_bytes, "b"), b"b")
            pools.allocate(SHARED_BYTES, "a pretrained base")[:1] = b"c"
            assert (one.sees(), other.sees()) == ({b"a"}, {b"b"})
        assert len(one.kept) == len(other.kept) == 1


def test_memory_that_outlives_its_learner_is_not_used_again():
    pools, ended = Pools(), CuriousLearner()
    with pools.new(lambda: "a") as pool, pool.opened():
        late = pools.allocate(SHARED_BYTES, "a")
        ended.gets(late, b"a")
    with pools.new(lambda: "a") as pool, pool.opened():
        del late
        pools.allocate(SHARED_BYTES, "a")[:1] = b"b"
    assert ended.sees() == {b"a"}


def test_two_jobs_whose_runs_have_one_name_share_no_memory():
    pools, one = Pools(), CuriousLearner()
    with pools.new(lambda: "a") as first, first.opened():
        one.gets(pools.allocate(SHARED_BYTES, "a"), b"a")
        with pools.new(lambda: "a") as second, second.opened():
            pools.allocate(SHARED_BYTES, "a")[:1] = b"b"
    assert one.sees() == {b"a"}


def test_a_descriptor_with_less_memory_is_closed():
    gc.collect()  # closes what earlier tests have left
    before = open_files()
    descriptor = copy_to_new_segment(memoryview(b"abc"))
    with pytest.raises(ValueError, match="length"):
        map_segment(descriptor, 5000)
    assert open_files() == before


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has seals")
def test_a_segment_cannot_shrink_also_with_the_python_of_conda(monkeypatch):
    monkeypatch.delattr(os, "memfd_create", raising=False)
    with open(copy_to_new_segment(memoryview(b"abc")), "r+b") as file:
        with pytest.raises(PermissionError):
            file.truncate(1)
        assert file.read() == b"abc"
