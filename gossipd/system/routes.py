"""Finds the IPv4 address of this machine's default router in the system's routing table.

No packet is sent.
"""

from __future__ import annotations

import re
import socket
import subprocess
import sys
from pathlib import Path

LINUX_ROUTES = Path("/proc/net/route")
MACOS_COMMAND = ("/sbin/route", "-n", "get", "-inet", "default")
COMMAND_S = 1.0  # the command's timeout; it only reads a table, in some milliseconds
# Windows' struct MIB_IPFORWARDROW has 14 words of 32 bits. The constants that end in _AT are
# indices of these words.
ROW_WORDS = 14
NEXT_HOP_AT = 3
TYPE_AT = 5
INDIRECT = 4  # the type of a route through a router


def default_router() -> str:
    """Return the router's address; '' if there is none, or it is not known."""
    try:
        if sys.platform == "win32":
            import ctypes

            row = (ctypes.c_uint32 * ROW_WORDS)()
            has_failed = ctypes.windll.iphlpapi.GetBestRoute(0, 0, row)
            return "" if has_failed or row[TYPE_AT] != INDIRECT else _address(row[NEXT_HOP_AT])
        elif sys.platform == "darwin":
            run = subprocess.run(MACOS_COMMAND, capture_output=True, timeout=COMMAND_S, check=False)
            return router_of_macos(run.stdout.decode(errors="replace"))
        else:
            return router_of_linux(LINUX_ROUTES.read_text(encoding="utf-8", errors="replace"))
    except (OSError, subprocess.TimeoutExpired):
        return ""


def router_of_linux(table: str) -> str:
    """Find the router in the text of LINUX_ROUTES."""
    for line in table.splitlines()[1:]:
        destination, gateway = (int(word, 16) for word in line.split()[1:3])
        if gateway and not destination:
            return _address(gateway)
    return ""


def router_of_macos(output: str) -> str:
    """Find the router in the output of MACOS_COMMAND. A VPN's route may have no router."""
    match = re.search(r"^\s*gateway: (\d+\.\d+\.\d+\.\d+)$", output, re.MULTILINE)
    return match[1] if match else ""


def _address(word: int) -> str:
    return socket.inet_ntoa(word.to_bytes(4, sys.byteorder)) if word else ""
