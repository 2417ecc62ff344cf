"""The commands `gossipd backup`, `restore` and `downgrade`, for copies of a data directory.

When an upgrade converts the data directory to a new format, a copy of the old data is kept.
`downgrade` returns to that copy.

Older data may be out of date in ways that matter for security. For example, they lack a later
revocation. So `restore` and `downgrade` tell the owner what to check.
"""

from __future__ import annotations

import argparse
import sqlite3
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from cli.arguments import add_data_dir, data_dir_of, described
from cli.printable import printable
from cli.tables import pairs, size
from cli.terminal import elapsed
from gossipd.system.shell import quote

# {0}: the data directory; {1}: the same, quoted for a shell; {2}: the table of what to check.
RESTORED = """restored into {0}

A backup does not know what has changed since it was made:
{2}

To go on as this peer: gossipd start --data-dir {1}
Its old daemon must not run any more: two peers cannot have one identity."""
RESTORED_RELAY = """restored into {0}
To go on as this relay: gossipd relay --data-dir {1}
It gets newer members and revocations from its network. Its old process must not run any more."""
# Here {1} is the folder that keeps the newer data, and {3} names the earlier releases.
DOWNGRADED = """{0} has the data from before the update again.

They do not know what has changed since:
{2}

Now install the version that you had then{3}, and start it.
The data of this version are kept in {1}"""
HAS_PERSONAL = (
    "It also contains your script's personal tensors. They may describe single records: guard the"
    " file like your data."
)
REVOKE_AGAIN = (
    "a later one is lost unless a live member knows of it, and the revoked site is a member again."
    " Check gossipctl members, and revoke again before you approve: gossipctl revoke NAME"
)
NOT_KNOWN = (
    "neighbours send newer members, jobs and models. If you have since blocked a peer, dropped a"
    " site or tightened a setting, do that again"
)

# How long `downgrade` waits for a running daemon to end. After `gossipctl stop`, the daemon needs
# some time to save.
STOPS_S = 10.0


class NothingKept(Exception):
    """There is no copy of the data from before an upgrade."""


def add_commands(commands: Any) -> None:
    """Declare the commands."""
    backup = commands.add_parser("backup", **described(
        "copy the data directory to a file, also while the daemon runs",
        "gossipd backup /mnt/backup/alice.tar",
    ))  # fmt: skip
    backup.add_argument("file", type=Path, help="the file to write; it contains private keys")
    restore = commands.add_parser("restore", **described(
        "make a data directory from such a copy",
        "gossipd restore /mnt/backup/alice.tar --data-dir /srv/gossipd",
    ))  # fmt: skip
    restore.add_argument("file", type=Path, help="a file of gossipd backup")
    downgrade = commands.add_parser("downgrade", **described(
        "after an update, let the version before use the data directory again",
        "gossipctl stop && gossipd downgrade",
    ))  # fmt: skip
    for command, run in ((backup, _back_up), (restore, _restore), (downgrade, _downgrade)):
        command.set_defaults(run=_reporting(run))
        add_data_dir(command)


def _reporting(run: Callable[[argparse.Namespace, Path], str]) -> Any:
    """Wrap a command, so that it prints its text or its error and returns an exit code."""

    def reported(arguments: argparse.Namespace) -> int:
        from daemon.storage.backup import BackupFailed
        from daemon.storage.lock import AlreadyRunning, Unusable
        from daemon.storage.store import StoreFailed

        known_errors = (BackupFailed, StoreFailed, AlreadyRunning, Unusable, NothingKept)

        data_dir = data_dir_of(arguments)
        try:
            print(run(arguments, data_dir))
        except (*known_errors, OSError, sqlite3.Error) as error:
            print(f"gossipd: {error}", file=sys.stderr)
            return 1
        return 0

    return reported


def _back_up(arguments: argparse.Namespace, data_dir: Path) -> str:
    from daemon.storage.backup import back_up, has_personal_tensors

    with elapsed("copying"):
        size_bytes = back_up(data_dir, arguments.file)
    lines = [
        f"{arguments.file}: {size(size_bytes)}. It contains this peer's private key: keep it safe."
    ]
    if has_personal_tensors(data_dir):
        lines.append(HAS_PERSONAL)
    return "\n".join(lines)


def _restore(arguments: argparse.Namespace, data_dir: Path) -> str:
    from daemon.config.remembered import forget_machine
    from daemon.storage.backup import restore

    with elapsed("unpacking"):
        restored = restore(arguments.file, data_dir)
    if restored.is_relay:
        return RESTORED_RELAY.format(data_dir, quote(str(data_dir)))
    distrusted = dict(restored.distrusted)
    if forgotten := ", ".join(forget_machine(data_dir)):
        distrusted["flags"] = f"the old machine's are forgotten ({forgotten}); give them again"
    return RESTORED.format(data_dir, quote(str(data_dir)), _listed(distrusted))


def _listed(distrusted: dict[str, str]) -> str:
    """Format a table of what the owner must check or do again. `distrusted` has a sentence for each
    subject on which the older data are not trusted.
    """
    rows = [(name, printable(sentence)) for name, sentence in distrusted.items()]
    return pairs([("revocations", REVOKE_AGAIN), *rows, ("the rest", NOT_KNOWN)])


def _downgrade(_: argparse.Namespace, data_dir: Path) -> str:
    from daemon.storage.lock import AlreadyRunning

    until = time.monotonic() + STOPS_S
    while True:
        try:
            return _go_back(data_dir)
        except AlreadyRunning:
            if time.monotonic() >= until:
                raise
        time.sleep(0.2)


def _go_back(data_dir: Path) -> str:
    """Replace the data by the copy from before the upgrade. Returns the text for the user."""
    from daemon.migration import DATA_VERSIONS
    from daemon.storage import audit
    from daemon.storage.kept import data_version, go_back, kept_copies
    from daemon.storage.lock import locked

    if not (data_dir / "state.db").exists():
        raise NothingKept(f"{data_dir} is no data directory of gossipd; name it with --data-dir")
    with locked(data_dir):
        if kept_copies(data_dir):  # otherwise `go_back` returns None, and nothing is to be audited
            audit.note(data_dir, "downgrade")
        went_back = go_back(data_dir)
        if went_back is None:
            raise NothingKept(
                f"{data_dir} has no data of an earlier version: no update has converted it, or the"
                " copy was deleted. The version that has last run in it opens it as it is. For an"
                " earlier one, use a backup of that time: gossipd restore"
            )
        folder = kept_copies(data_dir)[0].folder  # `go_back` has kept the newer data there
        version = data_version(data_dir / "state.db")
        releases = " or ".join(name for name in DATA_VERSIONS if DATA_VERSIONS[name] == version)
        named = f" ({releases})" if releases else ""
        return DOWNGRADED.format(data_dir, folder, _listed(went_back.distrusted), named)
