"""Runs `gossipd check-system`, which tests whether this machine does what gossipd relies on.

Each function in CHECKS checks one service of `gossipd.system`, such as file locks or private
folders, and raises an exception if that fails.

Rules kept here:
- all checks run, even if one fails;
- the checks use a temporary folder and loopback, and none of the owner's data or settings;
- the user sends the report to gossipd's developers, so it has neither the machine's name nor the
  path of the user's home.
"""

from __future__ import annotations

import locale
import os
import platform
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from importlib import metadata
from pathlib import Path

from cli.local.daemons import LocalPeer, interrupt_on_sigterm, is_finished, local_peer, wait_until
from cli.printable import printable_lines
from cli.tables import size
from daemon.job.life import State
from daemon.version import VERSION
from gossipd.client import data_dir_of
from gossipd.system import channels, files, folders, local_connections, machine, private, processes
from gossipd.system.locks import locked
from learner.protocol.libraries import NO_TORCH, lacks_torch

PACKAGES = ("torch", "trio", "cryptography", "psutil", "pywin32")
WAIT_S = 60.0
TRAINING_S = 300.0  # long, because a virus scanner may read all of PyTorch at its first start
TEXT = "Größe und Maße\n".encode()
JOB = """
model.name = "linear"
partition.parts = 2
training = {rounds = 3, min_peers = 2}
"""


class CheckFailed(Exception):
    """The system has not done what gossipd relies on."""


def check_system(parent: Path | None) -> int:
    """Run all checks in a new folder within `parent`, and print the report. Returns an exit code.

    Without `parent`, the data directory is used, or else its nearest parent folder that exists.
    """
    if parent is None:
        data_dir = data_dir_of(None).absolute()
        parent = next(filter(os.path.isdir, (data_dir, *data_dir.parents)), data_dir)
    try:
        files.check_writable(parent)
        folder = Path(tempfile.mkdtemp(dir=parent)).absolute()
    except OSError as error:
        sys.exit(f"gossipd: cannot write in {parent}: {error.strerror}; name another --folder")
    # The daemons of the checks must not inherit the owner's settings.
    for name in [name for name in os.environ if name.startswith("GOSSIPD_")]:
        del os.environ[name]
    interrupt_on_sigterm()
    try:
        _describe_machine()
        passed = [_passes(name, check, folder) for name, check in CHECKS.items()]
    except KeyboardInterrupt:
        return 130
    finally:
        files.remove_tree(folder, ignore_errors=True)
    print("All trials passed." if all(passed) else "gossipd may not work here, or not safely.")
    print("Please send this report to gossipd's developers. None of your data were read.")
    return 0 if all(passed) else 1


def _describe_machine() -> None:
    print(f"gossipd {VERSION}, Python {platform.python_version()}, {platform.platform()}")
    memory = size(machine.usable_memory_bytes())
    print(f"{machine.usable_cores()} cores, {memory}, encoding {locale.getencoding()}")
    versions = {
        name: package.version for name in PACKAGES for package in metadata.distributions(name=name)
    }
    print(", ".join(f"{name} {version}" for name, version in versions.items()), flush=True)


def _passes(name: str, check: Callable[[Path], None], folder: Path) -> bool:
    began = time.monotonic()
    try:
        check(folder)
    except Exception as error:  # the report exists to show unforeseen errors too
        reason = str(error)
        if not isinstance(error, CheckFailed):
            reason = f"{type(error).__name__}: {reason}"
        # Hide the user's home folder. An error may quote it as `repr` does, with doubled
        # backslashes.
        home = os.path.expanduser("~").rstrip("/") or "~"
        reason = reason.replace(home, "~").replace(repr(home)[1:-1], "~")
        print(f"FAILED  {name}: {printable_lines(reason)}", flush=True)
        return False
    print(f"ok      {name} ({time.monotonic() - began:.1f} s)", flush=True)
    return True


def _local_drive(folder: Path) -> None:
    if folders.is_on_network_drive(folder):
        raise CheckFailed("this is a network drive; keep the data directory on a local one")


def _private_folder(folder: Path) -> None:
    key = folder / "private" / "key"
    private.make_private_folder(key.parent)
    files.write_whole(key, TEXT, private=True)
    if not (private.is_private(key.parent) and private.is_private(key)):
        raise CheckFailed("other users could read it; keep the data directory on another drive")


def _whole_write(folder: Path) -> None:
    """Test that a file can be replaced, with a name and contents that are not ASCII."""
    file = folder / "Zürich.txt"
    files.write_whole(file, b"earlier")
    files.write_whole(file, TEXT)
    if file.read_bytes() != TEXT:
        raise CheckFailed("a file does not have the bytes that were written last")
    files.remove(file)


def _lock(folder: Path) -> None:
    with (folder / "lock").open("a+b") as first, (folder / "lock").open("a+b") as second:
        try:
            with locked(first.fileno()), locked(second.fileno(), wait=False):
                raise CheckFailed("it was given twice, so two daemons could share a directory")
        except BlockingIOError:  # as expected, the second lock was refused
            with locked(second.fileno(), wait=False):  # now it must be free
                pass


def _local_connection(folder: Path) -> None:
    address = folder / "trial.sock"
    with (
        closing(local_connections.listen(address)) as listener,
        local_connections.connect(address, WAIT_S) as client,
    ):
        client.sendall(b"?")
        channels.wait_readable([listener], WAIT_S)
        with listener.accept() as server:
            server.settimeout(WAIT_S)
            if server.recv(1) != b"?":
                raise CheckFailed("what was sent has not arrived")
        if not private.is_private(address):
            raise CheckFailed("other users could use it")


def _two_daemons(folder: Path) -> None:
    """Let two daemons train together, kill one, and start it again."""
    if lacks_torch():
        raise CheckFailed(NO_TORCH)
    # The daemons must not ask the router to open a port.
    settings = folder / "gossipd.toml"
    settings.write_bytes(b"overlay.map_port = false\n")
    flags = ["--config", str(settings)]
    with ExitStack() as stack:
        first = stack.enter_context(local_peer("first", folder / "a", flags))
        flags += ["--join", first.ticket]
        second = stack.enter_context(local_peer("second", folder / "b", flags))
        first.call("job.submit", toml=JOB)
        wait_until(lambda: _has_finished(first) and _has_finished(second), TRAINING_S, "training")
        if not any(row["mixed"] for row in second.call("metrics.get")["history"]):
            raise CheckFailed("they have trained, but exchanged no model")
        learner = second.call("train.status")["learner_pid"]
        second.kill()
        wait_until(lambda: bool(first.events("member.dead")), WAIT_S, "a crash is noticed")
        wait_until(
            lambda: not processes.is_alive(learner), WAIT_S, "a learner ends with its daemon"
        )

        # Restart on the same port, to test that it is free at once. Windows may keep a port taken
        # while its old connections linger.
        flags += ["--no-learner", "--listen", second.address.removeprefix("wss://")]
        second = stack.enter_context(local_peer("second", folder / "b", flags))
        wait_until(lambda: bool(second.call("node.status")["neighbours"]), WAIT_S, "a new link")


def _has_finished(peer: LocalPeer) -> bool:
    status = peer.call("train.status")
    if status["state"] == State.FAILED:
        raise CheckFailed(status["reason"])
    return is_finished(status)


CHECKS = {
    "a local drive": _local_drive,
    "a private folder": _private_folder,
    "a file is replaced whole": _whole_write,
    "a lock": _lock,
    "a local connection": _local_connection,
    "two daemons train, and one is killed and returns": _two_daemons,
}
