"""Choose the number of threads of gossipd's child processes from the cores that they may use."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from pathlib import Path

from gossipd.system.machine import usable_cores

__all__ = ["THREADS", "script_thread_variables", "thread_variables", "usable_cores"]

THREADS = "OMP_NUM_THREADS"  # PyTorch, NumPy's BLAS and Arrow read it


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
