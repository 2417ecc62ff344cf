"""Finds how much memory and how many cores this process may use, and sets its own limits.

On Linux, a container or a service gets its limits from control groups (cgroups). These form a tree
of folders, and the limits of all parents apply too. There are two versions, whose files have
different names.
"""

from __future__ import annotations

import contextlib
import math
import os
import re
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path, PurePosixPath
from typing import Any

OWN_PROCESS = Path("/proc/self")
MEMINFO = Path("/proc/meminfo")
# The root folder of the control groups, and the file with a group's memory limit: for version 2,
# and for version 1.
CGROUPS = (("/sys/fs/cgroup", "memory.max"), ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"))
# Above this limit, the processes of a control group are not killed, but slowed almost to a halt.
THROTTLING_CGROUPS = (("/sys/fs/cgroup", "memory.high"),)
# The keys of `memory.stat` for memory that the kernel cannot drop as it drops the page cache. The
# first pair is for version 2 of control groups, and the second for version 1.
HELD_MEMORY = (("anon", "shmem"), ("total_rss", "total_shmem"))
NVIDIA = Path("/proc/driver/nvidia/gpus")  # has an entry for each GPU that Linux's driver knows
MAX_POOL_WORKERS = 61 if sys.platform == "win32" else sys.maxsize  # of a ProcessPoolExecutor
# The interval of `_watch_memory`. In this time, a process can exceed its limit by some 100 MB.
MEMORY_CHECK_S = 0.02


def usable_cores() -> int:
    """Count the cores that this process may use. A fractional quota is rounded up."""
    limits = [os.cpu_count() or 1]
    if sys.platform == "win32":
        import psutil

        limits = [len(psutil.Process().cpu_affinity()) or limits[0]]
    else:
        if hasattr(os, "sched_getaffinity"):  # macOS has none
            limits = [len(os.sched_getaffinity(0))]
        with contextlib.suppress(OSError, ValueError):  # a system without control groups
            for group in _cpu_control_groups():
                if (quota := _cpu_quota(group)) > 0:
                    limits.append(math.ceil(quota))
    return min(limits)


def usable_memory_bytes() -> int:
    """Return this machine's memory, or the lower limit of this process's container or service."""
    limits = [] if sys.platform == "win32" else [limit for _, limit in _memory_limits(CGROUPS)]
    return min([physical_memory_bytes(), *limits])


def physical_memory_bytes() -> int:
    """Return this machine's memory, whatever the limits of this process are."""
    if sys.platform == "win32":
        return _windows_memory()[0]
    else:
        return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def swap_bytes() -> float:
    """Return the size of the swap space. It is infinite if it is not known, as on macOS and
    Windows, where it grows on demand."""
    return 1024 * _read_counters(MEMINFO).get("SwapTotal:", math.inf)


def free_memory_bytes() -> int:
    """Return how much more memory this process can take without swapping or being throttled."""
    if sys.platform == "linux":
        free = [usable_memory_bytes()]
        if (available_kb := _read_counters(MEMINFO).get("MemAvailable:")) is not None:
            free.append(available_kb << 10)
        for group, limit in _memory_limits((*CGROUPS, *THROTTLING_CGROUPS)):
            counters = _read_counters(group / "memory.stat")
            # A group has only the keys of its own version, so the other version's sum is 0.
            held = max(sum(counters.get(key, 0) for key in keys) for keys in HELD_MEMORY)
            free.append(max(0, limit - held))
        return min(free)
    elif sys.platform == "win32":
        return _windows_memory()[1]
    else:
        try:
            import psutil
        except ImportError:  # a script's environment may lack it; macOS has no other simple way
            return usable_memory_bytes()
        return int(psutil.virtual_memory().available)


if sys.platform == "win32":

    def _windows_memory() -> tuple[int, int]:
        """Return the total and the available bytes, without psutil, which a script may lack."""
        import ctypes

        # MEMORYSTATUSEX has eight words. The first begins with its size, and the next two are
        # ullTotalPhys and ullAvailPhys.
        status = (ctypes.c_uint64 * 8)(64)
        if not ctypes.windll.kernel32.GlobalMemoryStatusEx(status):
            raise ctypes.WinError()
        return status[1], status[2]


def rss_bytes() -> int | None:
    """Return this process's resident memory, or None on a Linux without /proc."""
    if sys.platform == "linux":
        try:
            pages = int((OWN_PROCESS / "statm").read_bytes().split()[1])
        except (OSError, IndexError, ValueError):
            return None
        return pages * os.sysconf("SC_PAGE_SIZE")
    else:
        import psutil

        return int(psutil.Process().memory_info().rss)


def allow_open_files(count: int) -> None:
    """Raise this process's limit of open files to `count`, as far as the system allows. Windows
    has no such limit for sockets."""
    if sys.platform != "win32":
        import resource

        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        wanted = count if hard == resource.RLIM_INFINITY else min(count, hard)
        while soft != resource.RLIM_INFINITY and soft < wanted:
            try:
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                return
            except (OSError, ValueError):  # macOS may allow less than `hard`, so try half
                wanted //= 2


def limit_own_memory(further_bytes: int, *, exit_code: int) -> None:
    """Limit this process to `further_bytes` more memory than it has now, and disable core dumps.

    Beyond the limit, allocations fail. macOS does not enforce such limits, so there a thread
    watches the memory, and ends the process with `exit_code`. That thread reacts late if a library
    holds the GIL.
    """
    if sys.platform == "win32":
        import psutil
        import win32api
        import win32job

        # Windows sets limits through a *job object*, which lasts as long as the process in it.
        jobs: Any = win32job  # Any, because the module's type stubs lack the return types
        job = jobs.CreateJobObject(None, "")
        limits = jobs.QueryInformationJobObject(job, jobs.JobObjectExtendedLimitInformation)
        limits["BasicLimitInformation"]["LimitFlags"] = (
            jobs.JOB_OBJECT_LIMIT_PROCESS_MEMORY | jobs.JOB_OBJECT_LIMIT_DIE_ON_UNHANDLED_EXCEPTION
        )
        limits["ProcessMemoryLimit"] = psutil.Process().memory_info().vms + further_bytes
        jobs.SetInformationJobObject(job, jobs.JobObjectExtendedLimitInformation, limits)
        jobs.AssignProcessToJobObject(job, win32api.GetCurrentProcess())
    else:
        import resource

        limits = {resource.RLIMIT_CORE: 0}
        if sys.platform == "linux":
            limits[resource.RLIMIT_DATA] = _data_bytes() + further_bytes
        else:
            _watch_memory(further_bytes, exit_code)
        for kind, limit in limits.items():
            with contextlib.suppress(ValueError, OSError):  # the limit is lower already
                resource.setrlimit(kind, (limit, limit))


def has_nvidia_driver() -> bool:
    """Check for NVIDIA's driver, without PyTorch. On Linux, it must also have found a GPU."""
    if sys.platform == "win32":
        return Path(os.environ.get("SYSTEMROOT", "C:/Windows"), "System32", "nvcuda.dll").exists()
    else:
        return any(NVIDIA.glob("*"))


def _watch_memory(further_bytes: int, exit_code: int) -> None:
    import threading
    import time

    limit = (rss_bytes() or 0) + further_bytes

    def watch() -> None:
        while (rss_bytes() or 0) <= limit:
            time.sleep(MEMORY_CHECK_S)
        os._exit(exit_code)

    threading.Thread(target=watch, daemon=True).start()


def _data_bytes() -> int:
    """Return the memory that counts towards Linux's RLIMIT_DATA, or 0 without /proc."""
    with contextlib.suppress(OSError):
        if match := re.search(rb"VmData:\s*(\d+) kB", (OWN_PROCESS / "status").read_bytes()):
            return int(match[1]) << 10
    return 0


def _read_counters(file: Path) -> dict[str, int]:
    """Parse lines with a name and a number. The result is empty if the file cannot be read."""
    try:
        lines = map(str.split, file.read_text(encoding="ascii").splitlines())
        return {name: int(number) for name, number, *_ in lines}
    except (OSError, ValueError):
        return {}


def _memory_limits(files: Sequence[tuple[str, str]]) -> list[tuple[Path, int]]:
    """Return (folder, limit in bytes) for this process's control groups and their parents. `files`
    has pairs of a cgroup root and the name of the file with the limit.
    """
    # A line of /proc/self/cgroup is "id:controllers:path". Version 2 names no controllers.
    groups = {PurePosixPath("/")}
    with contextlib.suppress(OSError):
        for line in os.fsdecode((OWN_PROCESS / "cgroup").read_bytes()).splitlines():
            _, controllers, name = line.split(":", 2)
            if controllers in ("", "memory"):
                groups |= {PurePosixPath(name), *PurePosixPath(name).parents}
    limits = []
    for root, file in files:
        for group in groups:
            with contextlib.suppress(OSError, ValueError):  # no such group, or "max"
                folder = Path(f"{root}{group}")
                limits.append((folder, int((folder / file).read_bytes())))
    return limits


def _cpu_control_groups() -> Iterator[Path]:
    """Yield the folders of this process's CPU control groups, and of all their visible parents."""
    group_by_file_system = {}  # the key is "cgroup" or "cgroup2"
    for line in os.fsdecode((OWN_PROCESS / "cgroup").read_bytes()).splitlines():
        _, controllers, name = line.split(":", 2)
        if not controllers:
            group_by_file_system["cgroup2"] = Path(name)
        elif "cpu" in controllers.split(","):
            group_by_file_system["cgroup"] = Path(name)
    # In a line of mountinfo, the fourth and fifth fields are the mounted group (`root`) and the
    # mount point (`folder`). The type of the file system follows " - ".
    for line in os.fsdecode((OWN_PROCESS / "mountinfo").read_bytes()).splitlines():
        mount, _, file_system = line.partition(" - ")
        # In a container, the mount's root may be the container's own group.
        root, folder = mount.split()[3:5]
        group = group_by_file_system.get(file_system.partition(" ")[0])
        if group is not None and group.is_relative_to(root):
            below = group.relative_to(root)
            yield from (folder / level for level in (below, *below.parents))


def _cpu_quota(group: Path) -> float:
    """Read a control group's CPU quota in cores; 0 or less if it has none."""
    with contextlib.suppress(OSError, ValueError):  # version 2 writes "max" for no quota
        quota, period = (group / "cpu.max").read_bytes().split()
        return int(quota) / int(period)
    with contextlib.suppress(OSError, ValueError):  # version 1 writes -1 for no quota
        quota = (group / "cpu.cfs_quota_us").read_bytes()
        period = (group / "cpu.cfs_period_us").read_bytes()
        return int(quota) / int(period)
    return 0.0
