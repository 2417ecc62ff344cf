"""How many cores a process may use, and so how many threads gossipd's children get.

PyTorch starts a thread for each core that it sees. A container with a quota of two cores may see
64, whose threads use up the quota while they wait for each other.

Rules kept here:
- the lowest limit counts: the affinity, and the quotas of the control group and all above it;
- without a limit, or if the owner has set OMP_NUM_THREADS, nothing changes.
"""

from __future__ import annotations

import contextlib
import math
import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path

OWN_PROCESS = Path("/proc/self")
THREADS = "OMP_NUM_THREADS"  # PyTorch, NumPy's BLAS and Arrow read it


def usable_cores() -> int:
    """Count the cores that this process may use. A part of a core counts as one."""
    if hasattr(os, "sched_getaffinity"):  # macOS has none
        limits = [len(os.sched_getaffinity(0))]
    else:
        limits = [os.cpu_count() or 1]
    with contextlib.suppress(OSError, ValueError):  # a system without control groups
        for group in _control_groups():
            if (quota := _quota(group)) > 0:
                limits.append(math.ceil(quota))
    return min(limits)


def thread_variables(processes: int = 1) -> dict[str, str]:
    """Return the environment variables with which so many children share the usable cores."""
    cores = usable_cores()
    if os.environ.get(THREADS) or cores >= (os.cpu_count() or 1):
        return {}
    return {THREADS: str(max(1, cores // processes))}


def script_thread_variables(command: Sequence[str]) -> dict[str, str]:
    """Return `thread_variables` for the command of a training script.

    A command with an unknown number of processes gets none: each would take all usable cores,
    where torchrun by itself gives each one thread."""
    program = Path(command[0]).name if command else ""
    if not (program.startswith(("python", "torchrun")) or program.endswith(".py")):
        return {}
    flag = re.search(r"--nproc[\w-]*[= ](\S+)", " ".join(command))
    processes = flag[1] if flag else os.environ.get("PET_NPROC_PER_NODE", "1")
    return thread_variables(max(1, int(processes))) if processes.isdecimal() else {}


def _control_groups() -> Iterator[Path]:
    """Yield the folders of this process's CPU control groups, and of all visible ones above."""
    own = {}  # by the type of file system
    for line in os.fsdecode((OWN_PROCESS / "cgroup").read_bytes()).splitlines():
        _, controllers, name = line.split(":", 2)
        if not controllers:
            own["cgroup2"] = Path(name)
        elif "cpu" in controllers.split(","):
            own["cgroup"] = Path(name)
    for line in os.fsdecode((OWN_PROCESS / "mountinfo").read_bytes()).splitlines():
        mount, _, file_system = line.partition(" - ")
        # In a container, the mount's root may be the container's own group.
        root, folder = mount.split()[3:5]
        group = own.get(file_system.partition(" ")[0])
        if group is not None and group.is_relative_to(root):
            below = group.relative_to(root)
            yield from (folder / level for level in (below, *below.parents))


def _quota(group: Path) -> float:
    """Read a group's quota in cores. It is not positive if the group has none."""
    with contextlib.suppress(OSError, ValueError):  # version 2 has "max" for none
        quota, period = (group / "cpu.max").read_text().split()
        return int(quota) / int(period)
    with contextlib.suppress(OSError, ValueError):  # version 1 has -1
        quota = (group / "cpu.cfs_quota_us").read_text()
        period = (group / "cpu.cfs_period_us").read_text()
        return int(quota) / int(period)
    return 0.0
