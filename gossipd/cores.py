"""Chooses the number of threads for gossipd's child processes.

In a container or a cluster job, a process may use only some of the machine's cores, but PyTorch
would start a thread for every core.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from pathlib import Path

from gossipd.system.machine import usable_cores

__all__ = ["THREADS", "script_thread_variables", "thread_variables", "usable_cores"]

THREADS = "OMP_NUM_THREADS"  # PyTorch, NumPy's BLAS and Arrow read it


def thread_variables(processes: int = 1) -> dict[str, str]:
    """Return the environment variables that divide the usable cores among `processes` children. The
    result is empty if the user has set the number of threads, or if all cores are usable.
    """
    cores = usable_cores()
    if os.environ.get(THREADS) or cores >= (os.cpu_count() or 1):
        return {}
    return {THREADS: str(max(1, cores // processes))}


def script_thread_variables(command: Sequence[str]) -> dict[str, str]:
    """Return `thread_variables` for the command of a training script.

    The result is empty if the command's number of processes is unknown. Assuming one process would
    be harmful: each of several would then take all usable cores, whereas torchrun by default gives
    each one thread.
    """
    program = Path(command[0]).name if command else ""
    if not (program.startswith(("python", "torchrun")) or program.endswith(".py")):
        return {}
    flag = re.search(r"--nproc[\w-]*[= ](\S+)", " ".join(command))
    processes = flag[1] if flag else os.environ.get("PET_NPROC_PER_NODE", "1")
    return thread_variables(max(1, int(processes))) if processes.isdecimal() else {}
