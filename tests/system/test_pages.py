"""Unused pages go back to the system."""

import mmap
import os
import platform
import sys
from pathlib import Path

import pytest

from gossipd.system.pages import release, release_heap
from gossipd.system.shared_memory import map_memory, new_segment

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="other systems' segments are files")
PAGE = mmap.PAGESIZE


@pytest.mark.parametrize(
    ("stop", "freed"), [(None, 3 * PAGE), (2 * PAGE + 1, 2 * PAGE), (PAGE - 1, 0)]
)
def test_only_whole_pages_of_a_segment_are_freed(stop, freed):
    size_bytes = 3 * PAGE + 5
    descriptor = new_segment(size_bytes)
    segment = memoryview(map_memory(descriptor, size_bytes))
    segment[:] = b"\1" * size_bytes
    release(segment, stop=stop)
    held_bytes = 512 * os.fstat(descriptor).st_blocks
    os.close(descriptor)
    assert held_bytes == 4 * PAGE - freed
    assert segment == bytes(freed) + b"\1" * (size_bytes - freed)


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc is asked")
def test_freed_blocks_between_used_ones_leave_the_heap():
    def resident_bytes():
        return PAGE * int(Path("/proc/self/statm").read_text().split()[1])

    blocks = [b"\1" * (16 * PAGE) for _ in range(400)]
    kept = blocks[9::10]
    before = resident_bytes()
    del blocks
    release_heap()
    assert before - resident_bytes() > 300 * 16 * PAGE
    assert len(kept) == 40
