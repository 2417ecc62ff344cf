"""The users of this machine: who runs this program, and who is at the other end of a connection.

The daemon uses this to refuse other local users. Windows has no numeric user ids, so the functions
that return an id return None there.
"""

from __future__ import annotations

import os
import socket
import struct
import sys
from pathlib import Path

from gossipd.system.sockets import Socket

# Linux's tables of TCP connections, each with its prefix for an IPv4 address. A program can connect
# to 127.0.0.1 from an IPv6 socket too, as ::ffff:127.0.0.1 (RFC 4291, section 2.5.5.2).
TABLES = {Path("/proc/net/tcp"): b"", Path("/proc/net/tcp6"): bytes(10) + b"\xff\xff"}
# Columns of these tables (proc(5)).
LOCAL_FIELD = 1
REMOTE_FIELD = 2
USER_FIELD = 7
# Read the tables this many times, because the kernel may skip a line while other connections end.
READINGS = 3


def user_name(number: int | None = None) -> str:
    """Return the name of the user with this id, or the id as text if it has no name. The default is
    this process's user.
    """
    if sys.platform == "win32":
        return os.getlogin() if number is None else str(number)
    else:
        import pwd

        number = os.getuid() if number is None else number
        try:
            return pwd.getpwuid(number).pw_name
        except KeyError:
            return str(number)


def browser_user() -> int | None:
    """Return the id of the user whose browser this command opens. Under sudo, that is the user who
    called sudo.
    """
    if sys.platform == "win32":
        return None
    else:
        return int(os.environ.get("SUDO_UID", os.getuid()))


def user_at(connection: Socket) -> int | None:
    """Return the user id at the other end of a Unix socket; None on systems other than Linux.
    Raises OSError.
    """
    if sys.platform == "linux" and hasattr(socket, "SO_PEERCRED"):
        layout = struct.Struct("iII")  # process, user, group
        credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, layout.size)
        return int(layout.unpack(credentials)[1])
    return None


def user_of(client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """Return the id of the local user who has connected from `client` to `server` (IPv4 address and
    port). Returns None if the connection is not found, and on systems other than Linux.
    """
    tables = [*TABLES.items()] if sys.platform == "linux" else []
    for table, prefix in tables * READINGS:
        try:
            lines = table.read_text(encoding="utf-8").splitlines()[1:]
        except OSError:
            continue
        ends = [_entry(client, prefix), _entry(server, prefix)]
        for line in lines:
            fields = line.split()
            if [fields[LOCAL_FIELD], fields[REMOTE_FIELD]] == ends:
                return int(fields[USER_FIELD])
    return None


def _entry(address: tuple[str, int], prefix: bytes) -> str:
    """Write an address as the tables do: in words of 32 bits, each in the machine's byte order."""
    words = memoryview(prefix + socket.inet_aton(address[0])).cast("I")
    return "".join(f"{word:08X}" for word in words) + f":{address[1]:04X}"
