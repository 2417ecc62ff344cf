"""Stores the kept means (`keep=True`), and gives them to members that were not in the mean.

Rules kept here:
- a key has one kept mean at most. The key's next mean replaces it. If that next mean is not to be
  kept, the kept mean is dropped;
- a member gets a mean only if all members of the mean have admitted it with their `peers`, and if
  the owner's blocks and settings allow that at the moment of the request;
- a mean is given only after the request was written to the audit log. It is also entered into the
  owner's log of sent data;
- overflow rule: if all means together exceed `control.average_mb`, the oldest means are dropped.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Callable
from dataclasses import dataclass

import trio

from daemon.averaging.layout import Layout
from daemon.averaging.partners import Partners
from daemon.averaging.policy import Policy
from daemon.averaging.request import AverageFailed, Mean, Request
from daemon.storage import audit
from overlay.transfer.data_link import Blob, FetchFailed

# The stream name under which a kept mean is requested, and its name in the log of sent data.
KEPT = "kept mean"
# A member's requests for one key within this time share one entry in the audit log.
AUDIT_S = 3600.0


@dataclass(frozen=True, slots=True)
class _Kept:
    key: str  # the key as the caller has written it, and not its digest
    file: Blob  # The mean as a safetensors file. The blob's `version` is the mean's number.
    # The members that may fetch the mean; None means all members.
    audience: frozenset[str] | None
    # The owner's settings (`Policy`) may allow only masked calls, or only those that name `peers`.
    is_masked: bool
    is_named: bool


class KeptMeans:
    """The kept means. The methods' argument `key` is the digest of a key."""

    def __init__(self, partners: Partners, policy: Callable[[], Policy]) -> None:
        self._partners = partners
        self._policy = policy
        self._means: dict[str, _Kept] = {}  # the oldest comes first
        self._size_bytes = 0
        # By (member, key): until when a request needs no new entry in the audit log.
        self._audited_until: dict[tuple[str, str], float] = {}

    def __bool__(self) -> bool:
        return bool(self._means)

    async def keep(self, key: str, request: Request, layout: Layout, mean: Mean) -> None:
        """Keep a copy of a mean. The original is in memory that the next call reuses."""
        header = layout.header({"weights": json.dumps(mean.weights)})
        data = await trio.to_thread.run_sync(b"".join, [header, *mean.parts])
        self.drop(key)  # drop the old mean only now, so that a member always finds a mean
        while self._means and self._size_bytes + len(data) > self._policy().max_bytes:
            self.drop(next(iter(self._means)))
        file = Blob(version=mean.number, layout=key, weight=0, data=data)
        is_named = request.peers is not None
        self._means[key] = _Kept(request.key, file, mean.audience, request.is_masked, is_named)
        self._size_bytes += len(data)

    def drop(self, key: str) -> None:
        """Free a key's mean, if it has one."""
        if (kept := self._means.pop(key, None)) is not None:
            self._size_bytes -= len(kept.file.data)

    def own(self, key: str) -> Blob | None:
        """Return a key's mean for a program on this machine; None if no mean is kept."""
        kept = self._means.get(key)
        return None if kept is None else kept.file

    def number_for(self, peer: str, key: str) -> int:
        """Return the number of the mean that a member would get; 0 if it would get no mean."""
        file = self._file_for(peer, key)
        return 0 if file is None else file.version

    async def give(self, peer: str, key: str) -> Blob:
        """Return a key's mean for a member. Raises FetchFailed."""
        if self._file_for(peer, key) is not None:
            await self._audit(peer, self._means[key])
        # Check again, because the mean or the settings may have changed during the await.
        if (file := self._file_for(peer, key)) is None:
            raise FetchFailed("this peer keeps no mean with that key for you")
        self._partners.local.sent.add(peer, "", KEPT, round=0, size=len(file.data))
        return file

    def _file_for(self, peer: str, key: str) -> Blob | None:
        """Return a key's mean if the member may get it now; otherwise None."""
        kept = self._means.get(key)
        if kept is None or not self._partners.admitted([peer], kept.audience):
            return None
        try:
            self._policy().check_sending(is_masked=kept.is_masked, is_named=kept.is_named)
        except AverageFailed:
            return None
        return kept.file

    async def _audit(self, peer: str, kept: _Kept) -> None:
        """Write to the audit log that a member gets a mean, unless that was done recently. Raises
        FetchFailed.
        """
        now = trio.current_time()
        self._audited_until = {pair: end for pair, end in self._audited_until.items() if end > now}
        if (peer, kept.key) in self._audited_until:
            return
        name = self._partners.local.name_of(peer)
        details = {"member": name, "peer": peer, "key": kept.key, "number": kept.file.version}
        data_dir = self._policy().config.data_dir
        entry = functools.partial(
            audit.append, data_dir, audit.DAEMON, "average.given", "", details
        )
        try:
            await trio.to_thread.run_sync(entry)
        except OSError as error:
            raise FetchFailed(f"its audit log cannot be written ({error.strerror})") from None
        self._audited_until[peer, kept.key] = now + AUDIT_S
