"""Puts a process into a sandbox before it runs code that came with a job.

Its *reach* is the files and folders that it may still use.

On Linux, Landlock limits the process to the files it needs (`readable`). A seccomp filter closes
the network, other processes, and the changes of files that Landlock does not see. Both hold for all
threads and processes that it starts, and cannot be taken back.

Rules kept here:
- the process has one thread when it is confined, because others would stay free;
- every version of Landlock gives the same protection, because the filter adds what it lacks;
- what the platform cannot prevent is named, so that the owner knows it before approving code;
- Windows and macOS confine nothing, which the owner must allow first (`unconfined_refusal`).
"""

from __future__ import annotations

import ctypes
import dataclasses
import json
import os
import site
import struct
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from gossipd.cores import thread_variables
from gossipd.launch import module_command
from gossipd.messages import ASK_OPERATOR, NO_MESSAGE, Message, Remedy
from learner.sandbox import landlock, readable, seccomp
from learner.sandbox.landlock import version as _landlock_level

HAS_SANDBOX = sys.platform == "linux"
UNCONFINED = "ask-unconfined"  # the value of learner.code that allows code without a sandbox
DEVICES = ("null", "zero", "full", "random", "urandom", "dri", "kfd", "dxg", "nvidia*")  # in /dev
# NVIDIA's driver names its threads by writing to TID/comm in this folder, or does not start.
THREADS = "/proc/self/task"
# Environment variables that a confined program gets, and how the names of others begin.
NEEDED = ("PATH", "PYTHONHOME", "PYTHONNOUSERSITE", "VIRTUAL_ENV", "LD_LIBRARY_PATH", "LANG", "TZ")
NEEDED_BY = ("LC_", "OMP_", "MKL_", "KMP_", "CUDA_", "NVIDIA_", "HIP_", "ROCR_", "PYTORCH_", "THP_")
# Each continues the sentence "This machine cannot keep it from".
FILES = "your files"
NETWORK = "the network"
PROCESSES = "your other programs"
MODES = "changing the permissions and dates of your files"
EMPTYING = "emptying your files"

NO_NEW_RIGHTS = 38  # linux/prctl.h
# linux/capability.h. Root keeps CAP_DAC_OVERRIDE and CAP_DAC_READ_SEARCH, with which it reads data
# of other users. Landlock still decides which.
CAPABILITIES_VERSION = 0x20080522
KEPT_CAPABILITIES = 1 << 1 | 1 << 2


class NotConfined(Exception):
    """The process cannot be confined any more."""


@dataclass(frozen=True, slots=True)
class Reach:
    """What a confined process may use besides the system: files and folders to `read`, and folders
    to `write`, the first one also for temporary files. The folders `secrets` stay closed, except
    for what is named inside them."""

    read: tuple[str, ...] = ()
    write: tuple[str, ...] = ()
    secrets: tuple[str, ...] = ()


def program(module: str, reach: Reach | None = None) -> list[str]:
    """Return the command that runs a module, confined to `reach` if there is one."""
    if reach is None:
        return module_command(module)
    reach_json = json.dumps(dataclasses.asdict(reach))
    return [*module_command("learner.sandbox.confined"), reach_json, module]


def environment(reach: Reach | None = None) -> dict[str, str]:
    """Return the environment variables for such a program. A confined one gets only those that it
    needs, because others may hold secrets. Its home and temporary folder are where it can write."""
    if reach is None:
        return {**os.environ, **thread_variables()}
    own = reach.write[0]
    needed = {k: v for k, v in os.environ.items() if k in NEEDED or k.startswith(NEEDED_BY)}
    return {
        **needed,
        **thread_variables(),
        "HOME": own,
        "TMPDIR": own,
        "PYTHONPATH": os.pathsep.join(readable.search_path()),
        "PYTHONUSERBASE": site.getuserbase(),  # `pip install --user` is below the real home
    }


@contextmanager
def with_home(reach: Reach | None) -> Iterator[Reach | None]:
    """The reach with a temporary folder as its home, which is deleted after the block. Links in it
    give paths such as ~/scans their meaning. Raises OSError.

    On Windows it is None: links need special rights there, and Python needs its variables."""
    if reach is None or os.name == "nt":
        yield None
        return
    home = os.path.expanduser("~")
    with tempfile.TemporaryDirectory(prefix="gossipd-", ignore_cleanup_errors=True) as folder:
        paths = {Path(os.path.normpath(path)) for path in reach.read}
        if Path(home) in paths:
            with suppress(OSError):
                paths = {path for path in Path(home).iterdir() if path.name[0] != "."}
        for path in paths:
            if Path(home) in path.parents and paths.isdisjoint(path.parents):
                link = folder / path.relative_to(home)
                link.parent.mkdir(parents=True, exist_ok=True)
                link.symlink_to(path)
        yield dataclasses.replace(reach, write=(folder, *reach.write))


def readable_places(reach: Reach) -> list[str]:
    """What a confined process can read besides installed software, for its owner to see."""
    places = [path for path in reach.read if os.path.exists(path)]
    for entry in map(Path, readable.search_path()):
        part = "" if readable.is_for_code_alone(entry) else " (Python modules and file names only)"
        places += [f"{os.path.abspath(entry)}{part}"] if os.path.exists(entry) else []
    return list(dict.fromkeys(places))


def not_prevented() -> tuple[str, ...]:
    """List what this machine's sandbox cannot keep confined code from."""
    level = _landlock_level()
    if level < 1:  # code that can write any file can have other programs do the rest
        return FILES, NETWORK, PROCESSES
    if seccomp.is_available():
        return ()
    emptying = (EMPTYING,) if level < landlock.TRUNCATE_SINCE else ()
    return NETWORK, PROCESSES, MODES, *emptying


def unconfined_refusal(code_setting: str, config_file: object) -> Message:
    """Say why other people's code may not run on a system without a sandbox; empty if the owner may
    be asked about it. `code_setting` is learner.code."""
    if HAS_SANDBOX or code_setting == UNCONFINED:
        return NO_MESSAGE
    risk = "it could read and change all your files, and use the network"
    return Message(
        f"only Linux can confine such code. Here {risk}",
        Remedy(
            f'if you trust its author, set learner.code = "{UNCONFINED}" in {config_file}',
            page=f"if you trust its author, {ASK_OPERATOR} to allow it",
        ),
        page=f"this computer cannot restrict it: {risk}",
    )


def confine(reach: Reach) -> None:
    """Limit this process to `reach`, as far as the platform can. Raises NotConfined if it has
    several threads, OSError if the system refuses."""
    if not HAS_SANDBOX:
        return
    if len(os.listdir(THREADS)) > 1:
        raise NotConfined("a process with several threads cannot be confined")
    has_filters = seccomp.is_available()
    landlock.call("prctl", NO_NEW_RIGHTS, 1, 0, 0, 0)
    _drop_capabilities()
    if (level := _landlock_level()) > 0:
        landlock.restrict(_rights(reach), level)
    if has_filters:
        seccomp.restrict(level)


def _rights(reach: Reach) -> Iterator[tuple[str, int]]:
    yield from readable.rules(reach.read, reach.secrets)
    yield THREADS, landlock.OVERWRITE
    for name in DEVICES:
        yield from ((str(path), landlock.USE_DEVICE) for path in Path("/dev").glob(name))
    yield from ((path, landlock.WRITE) for path in reach.write)


def _drop_capabilities() -> None:
    """Without this, a process of root could set the clock or load a module into the kernel."""
    header = ctypes.create_string_buffer(struct.pack("=Ii", CAPABILITIES_VERSION, 0))
    sets = ctypes.create_string_buffer(24)  # effective, permitted, inheritable; lower words first
    landlock.call("capget", header, sets)
    kept = (word & KEPT_CAPABILITIES for word in struct.unpack_from("=3I", sets))
    if (fewer := struct.pack("=3I12x", *kept)) != sets.raw:
        landlock.call("capset", header, fewer)
