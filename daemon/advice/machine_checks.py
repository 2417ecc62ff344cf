"""The doctor's checks of this machine: its clock, disk, stored data and packages."""

from __future__ import annotations

import functools
import re
import shutil
from collections.abc import Iterator
from importlib import metadata

from daemon.advice.clock_watch import SET_CLOCK, look_at_clock
from daemon.advice.finding import SEE_OPERATIONS, SEE_UPGRADING, Finding, Severity
from daemon.node import Node
from daemon.storage.kept import kept_copies
from daemon.storage.permissions import why_open
from daemon.storage.rescue import LOST, METRICS, damaged_files, missing
from gossipd.messages import ASK_OPERATOR, Message, Remedy
from gossipd.system import shell
from gossipd.system.folders import is_on_network_drive

# Less free disk space than this is a problem.
FREE_BYTES = 2_000_000_000


def examine_machine(node: Node) -> Iterator[Finding]:
    """Yield the findings in the order in which the doctor prints them."""
    yield _check_clock(node)
    yield _check_disk(node)
    yield from _network_drive(node)
    yield _check_permissions(node)
    yield from _stored(node)
    yield from _check_packages()


def _check_clock(node: Node) -> Finding:
    state = look_at_clock(node)
    if state.problem:
        return Finding("clock", "problem", Message(state.difference, SET_CLOCK))
    is_known = state.ahead_s is not None
    return Finding(
        "clock",
        "ok",
        Message("as that of the neighbours" if is_known else "nobody to compare with"),
    )


def _check_disk(node: Node) -> Finding:
    free = shutil.disk_usage(node.config.data_dir).free
    text = f"{free / 1e9:.1f} GB free for {node.config.data_dir}"
    if free >= FREE_BYTES:
        return Finding("disk", "ok", Message(text))
    remedy = Remedy(
        "checkpoints need space: free some (gossipctl model list, model delete)",
        page="checkpoints need space: free some",
    )
    return Finding("disk", "problem", Message(text, remedy))


def _network_drive(node: Node) -> Iterator[Finding]:
    data_dir = node.config.data_dir
    try:
        is_remote = is_on_network_drive(data_dir)
    except OSError as error:
        text = f"cannot tell whether {data_dir} is on a network drive: {error.strerror or error}"
        yield Finding("drive", "note", Message(text))
        return
    if is_remote:
        text = f"{data_dir} is on a network drive, where a lost connection can damage the database"
        remedy = Remedy(
            "stop gossipd, move the folder to a disk of this machine, and name it with --data-dir",
            page=ASK_OPERATOR,
        )
        yield Finding("drive", "note", Message(text, remedy))


def _check_permissions(node: Node) -> Finding:
    if problem := why_open(node.config.data_dir):
        return Finding("files", "problem", problem)
    return Finding("files", "ok", Message("closed to other users"))


def _stored(node: Node) -> Iterator[Finding]:
    """Report the files that stay until the user deletes them: damaged databases, and the copies of
    the data that were kept before an upgrade.
    """
    data_dir = node.config.data_dir
    if files := damaged_files(data_dir):
        # The tables that may have lost rows. If these hold only metrics, that is no problem.
        lost = node.store.get(LOST).split()
        state: Severity = "problem" if set(lost) - set(METRICS) else "note"
        remedy = f"then delete the damaged file: {shell.command('delete files', *files)}"
        yield Finding(
            "database", state, Message(f"was damaged; {missing(lost)}", SEE_OPERATIONS, remedy)
        )
    for copy in kept_copies(data_dir):
        size = f"{copy.size_bytes() / 1e6:.1f} MB"
        text = f"{size} are kept for another version of gossipd (data version {copy.version})"
        remedy = f"to delete them: {shell.command('delete folder', copy.folder)}"
        yield Finding("kept data", "note", Message(text, SEE_UPGRADING, remedy))


@functools.cache
def _check_packages() -> tuple[Finding, ...]:
    """Check that the installed torch is the release that torchvision requires. The result is empty
    if either is not installed.
    """
    try:
        torch = metadata.version("torch")
        vision = metadata.version("torchvision")
        requirements = " ".join(metadata.requires("torchvision") or ())
    except metadata.PackageNotFoundError:
        return ()
    # A requirement reads "torch==2.5.1" or "torch (==2.5.1)". The installed release may have a
    # suffix such as "+cpu".
    required_torch = re.search(r"\btorch *\(?==([\w.]+)", requirements)
    text = f"torch {torch}, torchvision {vision}"
    if required_torch is None or required_torch[1] == torch.partition("+")[0]:
        return (Finding("packages", "ok", Message(text)),)
    remedy = f"install them together: pip install torch=={required_torch[1]} torchvision=={vision}"
    return (Finding("packages", "problem", Message(f"{text} do not fit", remedy)),)
