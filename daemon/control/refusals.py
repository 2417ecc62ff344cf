"""Counts the requests that were refused because of their token, for the audit log.

Rules kept here:
- an entry has counts, reasons and addresses, and nothing that the client has sent;
- the first refusal is written at once. Later refusals are collected during a pause, and share one
  entry. The pause doubles each time, so a stranger cannot fill the disk. It becomes short again
  after MAX_PAUSE_S without a refusal;
- the remaining counts are written when the daemon stops. A crash loses the count since the last
  entry.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import trio

from daemon.control.auditing import note

REFUSED = "token.refused"
MIN_PAUSE_S = 1.0  # short, so that a person's first few attempts get an entry each
MAX_PAUSE_S = 3600.0  # so a lasting attack adds only 24 entries a day
# The most addresses in one entry. Overflow rule: further addresses are counted together as OTHERS.
MAX_ADDRESSES = 8
OTHERS = "others"


class Refusals:
    """The refusals that are not in the audit log yet."""

    def __init__(self) -> None:
        self._reasons = Counter[str]()
        self._addresses = Counter[str]()
        self._has_any = trio.Event()

    def add(self, scope: Mapping[str, Any], reason: str) -> None:
        """Count the refusal of the request with this ASGI `scope`. `reason` must be a fixed text,
        and not come from the client.
        """
        address = str(scope["client"][0]) if scope.get("client") else OTHERS
        if address not in self._addresses and len(self._addresses) >= MAX_ADDRESSES:
            address = OTHERS
        self._addresses[address] += 1
        self._reasons[reason] += 1
        self._has_any.set()

    async def keep_writing(self, data_dir: Path) -> None:
        """Write the counts to the audit log of a data directory, until cancelled."""
        pause_s = MIN_PAUSE_S
        try:
            while True:
                quiet_since = trio.current_time()
                await self._has_any.wait()
                if trio.current_time() - quiet_since > MAX_PAUSE_S:
                    pause_s = MIN_PAUSE_S
                await self._write(data_dir)
                await trio.sleep(pause_s)
                pause_s = min(2 * pause_s, MAX_PAUSE_S)
        finally:
            if self._reasons:
                # This works while cancelled, because `note` is shielded.
                await self._write(data_dir)

    async def _write(self, data_dir: Path) -> None:
        details = {
            "count": self._reasons.total(),
            "reasons": dict(self._reasons),
            "addresses": dict(self._addresses),
        }
        self._reasons.clear()
        self._addresses.clear()
        self._has_any = trio.Event()
        await note(data_dir, REFUSED, who="unknown", **details)
