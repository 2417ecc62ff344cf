"""CPU time and memory of processes, and a way to keep all cores busy.

Rules kept here:
- values come from /proc, so measured processes do no additional work;
- the busy loops are separate processes that end by themselves after a time limit.
"""

from __future__ import annotations

import contextlib
import glob
import os
import platform
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from gossipd.cores import usable_cores

# Tests import this module also on Windows, which has no `sysconf`.
TICKS_PER_S = os.sysconf("SC_CLK_TCK") if hasattr(os, "sysconf") else 100
# proc(5): utime and stime are fields 14 and 15 of stat; the name, field 2, may hold spaces.
STATE, UTIME, STIME, CUTIME, CSTIME = 3, 14, 15, 16, 17
BUSY = "import time; end = time.monotonic() + {limit_s}\nwhile time.monotonic() < end: pass"


def cpu_s(pid: int) -> float:
    """User and system time of a process so far, with all threads; resolution 10 ms.

    Raises OSError if the process has ended.
    """
    after_name = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(after_name[UTIME - STATE]) + int(after_name[STIME - STATE])) / TICKS_PER_S


def rss_mb(pid: int) -> float:
    """Resident memory of a process in 10^6 bytes. Raises OSError if it has ended."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) * 1024 / 1e6
    raise FileNotFoundError(f"process {pid} has ended")


def peak_mb(pid: int) -> float:
    """The highest `rss_mb` of a process so far. Raises OSError if it has ended."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmHWM:"):
            return int(line.split()[1]) * 1024 / 1e6
    raise FileNotFoundError(f"process {pid} has ended")


def pss_mb(pid: int) -> float:
    """Memory of a process in 10^6 bytes, in which a page that n processes share counts as 1/n of a
    page. Raises FileNotFoundError or ProcessLookupError if it has ended."""
    for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines():
        if line.startswith("Pss:"):
            return int(line.split()[1]) * 1024 / 1e6
    raise FileNotFoundError(f"process {pid} has ended")


def resident_mb(pid: int) -> float:
    """Like `rss_mb`, but shared memory that n processes have mapped counts as 1/n. Unlike `pss_mb`,
    it does not depend on who else uses the same libraries. Raises OSError if it has ended."""
    lines = Path(f"/proc/{pid}/status").read_text() + Path(f"/proc/{pid}/smaps_rollup").read_text()
    parts = ("RssAnon:", "RssFile:", "Pss_Shmem:")
    kib = sum(int(line.split()[1]) for line in lines.splitlines() if line.startswith(parts))
    return kib * 1024 / 1e6


def tree_cpu_s(roots: Iterable[int]) -> float:
    """The CPU time of processes and of all their descendants, also of those that have ended. That
    of running processes is exact."""
    total = 0.0
    for pid in (each for root in roots for each in (root, *descendants(root))):
        with contextlib.suppress(OSError):  # it has just ended
            after_name = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            ended = int(after_name[CUTIME - STATE]) + int(after_name[CSTIME - STATE])
            # The clock that clock_getcpuclockid(3) returns, which Python does not offer.
            total += time.clock_gettime(~pid << 3 | 2) + ended / TICKS_PER_S
    return total


def children(pid: int) -> list[int]:
    """The processes that a process has started."""
    found = []
    for tasks in glob.glob(f"/proc/{pid}/task/*/children"):  # Path.glob raises if it just ends
        with contextlib.suppress(OSError):  # the thread has ended
            found += [int(child) for child in Path(tasks).read_text().split()]
    return found


def descendants(pid: int) -> list[int]:
    """The children of a process, their children, and so on."""
    return [each for child in children(pid) for each in (child, *descendants(child))]


def cpu_s_total(pids: Iterable[int]) -> float:
    """The total CPU time of several processes."""
    return sum(cpu_s(pid) for pid in pids)


def cores() -> int:
    """The cores that this process may use."""
    return usable_cores()


def machine_ticks() -> tuple[int, int]:
    """The clock ticks of all cores so far: those in use, and all."""
    # proc_stat(5): user, nice, system, idle, iowait, irq, softirq, steal.
    ticks = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    return sum(ticks) - ticks[3] - ticks[4], sum(ticks)


def machine() -> dict[str, Any]:
    """What the results depend on: cores, Python, kernel, and the load by other processes."""
    return {
        "cores": cores(),
        "python": platform.python_version(),
        "kernel": platform.release(),
        "load_1min_before": os.getloadavg()[0],
    }


@contextmanager
def busy_cores(limit_s: float) -> Iterator[list[int]]:
    """Keep every core busy until the `with` block ends, at most for `limit_s`.

    Yields the ids of the processes, one for each core.
    """
    loops: list[subprocess.Popen[bytes]] = []
    try:
        for _ in range(cores()):
            command = [sys.executable, "-c", BUSY.format(limit_s=limit_s)]
            # Linux may share the CPU between sessions first, so that all would count as one.
            loops.append(subprocess.Popen(command, start_new_session=True))
        yield [loop.pid for loop in loops]
    finally:
        for loop in loops:
            loop.kill()
            loop.wait()
