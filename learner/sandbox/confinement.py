"""Confines a process before it runs code that came with a job.

A parent process, such as the daemon, starts a child with `program` and `environment`, and the child
then calls `confine`.

Landlock limits the process to the files that it needs (`readable`). A seccomp filter
blocks the network, access to other processes, and those changes of files that Landlock does not
check. Both limits hold for all threads and processes that the process starts, and cannot be undone.

Rules kept here:
- the process has only one thread when it is confined, because other threads would stay free;
- every version of Landlock gives the same protection, because the filter adds what a version lacks;
- a library that needs a further right is adapted (`gossipd.confined`), and the right is not given;
- `not_prevented` names what this machine cannot prevent, so that the owner knows it before
  approving code;
- if it names anything, as on Windows, macOS, and Linux without Landlock, the owner must first allow
  code to run without a complete sandbox (`code_refusal`).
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
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from gossipd.confined import adapt_libraries
from gossipd.cores import thread_variables
from gossipd.launch import module_command
from gossipd.messages import ASK_OPERATOR, NO_MESSAGE, Message, Remedy
from learner.sandbox import landlock, readable, seccomp, variables
from learner.sandbox.landlock import version as _landlock_level

HAS_SANDBOX = sys.platform == "linux"
UNCONFINED = "ask-unconfined"  # the value of learner.code that allows code without a sandbox
# The devices in /dev that a confined process may use. Those after "urandom" are for GPUs.
DEVICES = ("null", "zero", "full", "random", "urandom", "dri", "kfd", "dxg", "nvidia*")
# This folder has one entry for each thread. It must be writable: NVIDIA's driver names its threads
# by writing to files in it, and does not start otherwise. A child process has another such folder,
# which no rule can name in advance. All of /proc would have to be writable, with the settings of
# other processes and of the kernel. So the approval says that a child may lack the GPU.
THREADS = "/proc/self/task"
# The results of `not_prevented`. Each continues a sentence about a job's code that the owner reads:
# "This machine cannot keep it from".
FILES = "your files"
NETWORK = "the network"
PROCESSES = "your other programs"
MODES = "changing the permissions and dates of your files"
EMPTYING = "emptying your files"

NO_NEW_RIGHTS = 38  # PR_SET_NO_NEW_PRIVS of linux/prctl.h
CAPABILITIES_VERSION = 0x20080522  # _LINUX_CAPABILITY_VERSION_3 of linux/capability.h
# CAP_DAC_OVERRIDE and CAP_DAC_READ_SEARCH, with which a process of root reads the data of other
# users. Landlock still decides which files it may read.
KEPT_CAPABILITIES = 1 << 1 | 1 << 2


class NotConfined(Exception):
    """It is too late to confine the process, because it already has several threads."""


@dataclass(frozen=True, slots=True)
class Reach:
    """What a confined process may use, besides the system's software."""

    read: tuple[str, ...] = ()  # files and folders that it may read
    write: tuple[str, ...] = ()  # folders that it may write; the first also has temporary files
    # Folders that stay unreadable, even inside a readable folder. A path inside them is accessible
    # only if `read` or `write` names it.
    secrets: tuple[str, ...] = ()
    variables: tuple[str, ...] = ()  # names, besides those in `learner.sandbox.variables`


def program(module: str, reach: Reach | None = None) -> list[str]:
    """Return the command that runs a module. It is confined to `reach`, unless that is None."""
    if reach is None:
        return module_command(module)
    reach_json = json.dumps(dataclasses.asdict(reach))
    return [*module_command("learner.sandbox.confined"), reach_json, module]


def environment(reach: Reach | None = None) -> dict[str, str]:
    """Return the environment variables for a command from `program`.

    A confined program gets only the named ones, because others may hold secrets. Its home and
    its temporary folder are the first folder that it may write.
    """
    if reach is None:
        return {**os.environ, **thread_variables()}
    writable_folder = reach.write[0]
    return {
        **variables.passed_on(reach.variables),
        **thread_variables(),
        "HOME": writable_folder,
        "TMPDIR": writable_folder,
        # The pool of torch.compile's workers needs semaphores, which are files in /dev/shm.
        "TORCHINDUCTOR_COMPILE_THREADS": "1",
        "PYTHONPATH": os.pathsep.join(readable.search_path()),
        # Packages from `pip install --user` are below the real home, so Python must be told where.
        "PYTHONUSERBASE": site.getuserbase(),
    }


@contextmanager
def with_home(reach: Reach | None) -> Iterator[Reach | None]:
    """Yield `reach` with a new temporary folder as the home of the process. Raises OSError.

    The folder is deleted after the block. It has symbolic links to the readable paths in the real
    home, so that a path such as ~/scans still works.

    On Windows this yields None, so that `environment` changes no home and drops no variable. Links
    need special rights there, and Python needs its environment variables.
    """
    if reach is None or os.name == "nt":
        yield None
        return
    home = os.path.expanduser("~")
    with tempfile.TemporaryDirectory(prefix="gossipd-", ignore_cleanup_errors=True) as folder:
        paths = {Path(os.path.normpath(path)) for path in reach.read}
        # If all of the real home is readable, link its entries, except for the hidden ones.
        if Path(home) in paths:
            with suppress(OSError):
                paths = {path for path in Path(home).iterdir() if path.name[0] != "."}
        for path in paths:
            # A path inside another readable path is reached through the link to that one.
            if Path(home) in path.parents and paths.isdisjoint(path.parents):
                link = folder / path.relative_to(home)
                link.parent.mkdir(parents=True, exist_ok=True)
                link.symlink_to(path)
        yield dataclasses.replace(reach, write=(folder, *reach.write))


def readable_places(reach: Reach, python_path: Iterable[str] | None = None) -> list[str]:
    """List for the owner what a confined process can read, besides installed software: paths, and
    last the variables. `python_path` has the entries of its PYTHONPATH, if they are not this
    process's."""
    places = [path for path in reach.read if os.path.exists(path)]
    for entry in map(Path, readable.search_path() if python_path is None else python_path):
        limit = "" if readable.is_for_code_alone(entry) else " (Python modules and file names only)"
        if os.path.exists(entry):
            places.append(f"{os.path.abspath(entry)}{limit}")
    names = ", ".join(variables.passed_on(reach.variables)) or "none"
    return [*dict.fromkeys(places), f"of your environment variables: {names}"]


def not_prevented() -> tuple[str, ...]:
    """List what confined code can still do on this machine. It is empty with a complete sandbox."""
    landlock_version = _landlock_level()
    # Without Landlock, code can write any file, and so can make other programs do all the rest.
    if not HAS_SANDBOX or landlock_version < 1:
        return FILES, NETWORK, PROCESSES
    if seccomp.is_available():
        return ()
    # Without the filter only Landlock is left, whose early versions let code truncate any file.
    emptying = (EMPTYING,) if landlock_version < landlock.TRUNCATE_SINCE else ()
    return NETWORK, PROCESSES, MODES, *emptying


def code_refusal(code_setting: str, config_file: object) -> Message:
    """Say why other people's code may not run here; NO_MESSAGE if the owner may approve it.

    `code_setting` is the value of learner.code in `config_file`.
    """
    if code_setting == "refuse":
        return Message(
            f"this peer's owner refuses such code (learner.code in {config_file})",
            Remedy(
                'if you trust its author, set learner.code = "ask"',
                page=f"if you trust it, {ASK_OPERATOR} to allow it",
            ),
            page="your site refuses such programs",
        )
    gaps = not_prevented()
    if not gaps or code_setting == UNCONFINED:
        return NO_MESSAGE
    if FILES in gaps:
        risk = "it could read and change all your files, and use the network"
    else:
        risk = f"nothing keeps it from {' and '.join(gaps)}"
    return Message(
        f"only Linux can confine such code, with Landlock and seccomp. Here {risk}",
        Remedy(
            f'if you trust its author, set learner.code = "{UNCONFINED}" in {config_file}',
            page=f"if you trust its author, {ASK_OPERATOR} to allow it",
        ),
        page=f"this computer cannot restrict it: {risk}",
    )


def confine(reach: Reach, *, is_script: bool = False) -> None:
    """Limit this process to `reach`, as far as the platform can. Raises NotConfined, OSError.

    With `is_script`, changing a file's permissions or dates and leaving the process group do
    nothing, but seem to work.
    """
    if not HAS_SANDBOX:
        return
    if len(os.listdir(THREADS)) > 1:
        raise NotConfined("a process with several threads cannot be confined")
    has_filters = seccomp.is_available()
    # Landlock and seccomp both require that the process can gain no privileges, as by setuid.
    landlock.call("prctl", NO_NEW_RIGHTS, 1, 0, 0, 0)
    _drop_capabilities()
    if (landlock_version := _landlock_level()) > 0:
        landlock.restrict(_rights(reach), landlock_version)
    if has_filters:
        seccomp.restrict(landlock_version, is_script=is_script)
    adapt_libraries()


def _rights(reach: Reach) -> Iterator[tuple[str, int]]:
    """Yield each path that the process may use, with its Landlock rights."""
    yield from readable.rules(reach.read, reach.secrets)
    yield THREADS, landlock.OVERWRITE
    for name in DEVICES:
        yield from ((str(path), landlock.USE_DEVICE) for path in Path("/dev").glob(name))
    yield from ((path, landlock.WRITE) for path in reach.write)


def _drop_capabilities() -> None:
    """Give up all Linux capabilities except KEPT_CAPABILITIES. Otherwise a process of root could
    set the clock, or load a module into the kernel.
    """
    header = ctypes.create_string_buffer(struct.pack("=Ii", CAPABILITIES_VERSION, 0))
    # Three sets of 64 bits: effective, permitted and inheritable. The lower 32 bits of all three
    # come first. The upper ones follow, and are cleared ("12x").
    sets = ctypes.create_string_buffer(24)
    landlock.call("capget", header, sets)
    kept = (word & KEPT_CAPABILITIES for word in struct.unpack_from("=3I", sets))
    if (reduced_sets := struct.pack("=3I12x", *kept)) != sets.raw:
        landlock.call("capset", header, reduced_sets)
