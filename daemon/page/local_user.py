"""Whose program is at the other end of a connection on this machine."""

from __future__ import annotations

import socket
from pathlib import Path

# The kernel's tables, with what stands before an IPv4 address in each: a program can also connect
# to 127.0.0.1 from an IPv6 socket (RFC 4291, section 2.5.5.2).
TABLES = {Path("/proc/net/tcp"): b"", Path("/proc/net/tcp6"): bytes(10) + b"\xff\xff"}
REMOTE_FIELD, LOCAL_FIELD, USER_FIELD = 2, 1, 7  # proc(5), /proc/net/tcp
READINGS = 3  # the kernel may skip a line while other connections end


def user_of(client: tuple[str, int], server: tuple[str, int]) -> int | None:
    """The number of the user whose program connected from `client` to `server` (IPv4); None where
    the system does not say."""
    for table, prefix in [*TABLES.items()] * READINGS:
        try:
            lines = table.read_text().splitlines()[1:]
        except OSError:
            continue
        ends = [_entry(client, prefix), _entry(server, prefix)]
        for line in lines:
            fields = line.split()
            if [fields[LOCAL_FIELD], fields[REMOTE_FIELD]] == ends:
                return int(fields[USER_FIELD])
    return None


def _entry(address: tuple[str, int], prefix: bytes) -> str:
    """An address as the tables have it: in words of 32 bits, each in the machine's byte order."""
    words = memoryview(prefix + socket.inet_aton(address[0])).cast("I")
    return "".join(f"{word:08X}" for word in words) + f":{address[1]:04X}"
