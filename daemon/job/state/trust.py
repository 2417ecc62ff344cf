"""Counts the problems with each neighbour's messages, and keeps the peers that the owner blocks.

A message is *refused* if it is malformed, and *rejected* if the robust rule leaves it out.

Rules kept here:
- refusals and rejections are counted and reported, but they do not block a peer. Only the owner
  blocks peers;
- a blocked peer receives nothing from this peer's training and its messages are not used. The links
  to it stay, because membership does not depend on a single owner.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any

import trio

from daemon.storage.job_store import JobStore
from gossipd.api.training import TrustCounts
from learner.job.byzantine.tolerance import advice

Report = Callable[[str, dict[str, Any]], None]

# The causes for which a message is refused before it is averaged in.
NOT_FINITE = "not finite"
LAYOUT = "layout"
SIZE = "size"
WRONG_ROUND = "wrong round"
DUPLICATE = "duplicate"
# A peer that the robust rule rejects in this many successive rounds is reported, and again after
# ten times as many. If the rule rejects b of k neighbours at random, such a series has the
# probability (b/k)^20, so it is hardly chance.
SUSPICIOUS_ROUNDS = 20
# Overflow rule: with more peers than this, the oldest entry is deleted.
KEPT_PEERS = 10_000
# The robust rule needs a minimum number of neighbours. A shortage is reported only after this many
# successive rounds, because peers start and finish at different times.
SHORT_ROUNDS = 5
BLOCKED = "blocked"  # the store's key for the blocked peers


class Trust:
    """The counts and blocks of this peer. `report` publishes an event, with its kind and data."""

    def __init__(self, store: JobStore, report: Report) -> None:
        self._store = store
        self._report = report
        # By peer: the number of refused messages for each cause.
        self._refused: dict[str, dict[str, int]] = {}
        # By peer: in how many successive rounds its message was rejected.
        self._rejected_rounds: dict[str, int] = {}
        self._blocked: set[str] = set()
        self._block_lock = trio.Lock()
        self._shortage_rounds = 0

    # Counts.

    def refuse(self, peer: str, cause: str, detail: str = "") -> None:
        """Count a refused message. The 1st, 10th, 100th … refusal per cause is reported."""
        counts = self._refused.setdefault(peer, {})
        counts[cause] = counts.get(cause, 0) + 1
        if len(self._refused) > KEPT_PEERS:
            del self._refused[next(iter(self._refused))]
        if _is_power_of_ten(counts[cause]):
            data = {"peer": peer, "cause": cause, "count": counts[cause], "detail": detail}
            self._report("peer.refused", data)

    def check_tolerance(self, neighbours: int, max_byzantine: int) -> None:
        """Report a lasting shortage of `neighbours` for tolerating `max_byzantine` peers."""
        problem = advice(max_byzantine, neighbours)  # a warning, or '' if there are enough
        self._shortage_rounds = self._shortage_rounds + 1 if problem else 0
        if self._shortage_rounds == SHORT_ROUNDS:
            data = {"neighbours": neighbours, "liars": max_byzantine, "reason": problem}
            self._report("robust.too_small", data)

    def add_round(self, intended: Mapping[str, float], used: Mapping[str, float]) -> None:
        """Count the neighbours that the robust rule rejected in a round.

        `intended` has each neighbour's mixing weight before the rule, and `used` its weight after
        the rule. If the rule rejected all neighbours, it had too few models, and the round is
        ignored.
        """
        if not any(used.get(peer, 0.0) > 0 for peer in intended):
            return
        for peer, weight in intended.items():
            if used.get(peer, 0.0) > 0 or weight == 0:
                self._rejected_rounds.pop(peer, None)
                continue
            rounds = self._rejected_rounds.get(peer, 0) + 1
            self._rejected_rounds[peer] = rounds
            if len(self._rejected_rounds) > KEPT_PEERS:
                del self._rejected_rounds[next(iter(self._rejected_rounds))]
            if rounds % SUSPICIOUS_ROUNDS == 0 and _is_power_of_ten(rounds // SUSPICIOUS_ROUNDS):
                self._report(
                    "peer.suspicious",
                    {
                        "peer": peer,
                        "rounds": rounds,
                        "reason": "the mixing rule drops its model round after round: it is"
                        " malicious, broken, or has very different data",
                        "advice": f"gossipctl block {peer} excludes it permanently",
                    },
                )

    def forget_run(self) -> None:
        """Reset the counts of successive rounds. Refusals and blocks outlast a run."""
        self._rejected_rounds.clear()
        self._shortage_rounds = 0

    def to_json(self) -> TrustCounts:
        """The counts and blocks as returned by the control API."""
        suspicious = {
            peer: rounds
            for peer, rounds in self._rejected_rounds.items()
            if rounds >= SUSPICIOUS_ROUNDS
        }
        return {
            "refused": {peer: dict(counts) for peer, counts in self._refused.items()},
            "suspicious": suspicious,
            "blocked": list(self.blocked),
        }

    # Blocks.

    @property
    def blocked(self) -> tuple[str, ...]:
        return tuple(sorted(self._blocked))

    def blocks(self, peer: str) -> bool:
        return peer in self._blocked

    async def block(self, peer: str, blocked: bool) -> None:
        """Block or unblock a peer, and store this for later starts. Raises StoreFailed."""
        async with self._block_lock:
            wanted = self._blocked | {peer} if blocked else self._blocked - {peer}
            stored = {BLOCKED: json.dumps(sorted(wanted))}
            await self._store.in_thread(self._store.put, stored)
            if wanted != self._blocked:
                self._blocked = wanted
                self._rejected_rounds.pop(peer, None)
                self._report("peer.blocked" if blocked else "peer.unblocked", {"peer": peer})

    async def restore(self) -> None:
        """Load the stored blocks."""
        self._blocked = set(json.loads(await self._store.in_thread(self._store.get, BLOCKED, "[]")))


def _is_power_of_ten(count: int) -> bool:
    return count > 0 and count == 10 ** (len(str(count)) - 1)
