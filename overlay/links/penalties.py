"""How long this peer refuses another one that exceeded a limit.

Rules kept here:
- each violation costs twice the previous penalty, unless that is forgotten. Violations during a
  penalty do not extend it;
- the table is bounded; when it is full, the penalty that ends first is removed;
- a penalty's key is a peer's id, or the IP address of a client that has no id. A member's IP
  address is never a key, because a whole organisation may share that address.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class PenaltySettings:
    """The lengths of penalties.

    - `first_s`: the first penalty. It is about the time that a flooding peer needs to reconnect and
      exceed a limit again, so such a peer is connected for at most half of the time;
    - `longest_s`: the longest penalty, and so the longest wait after an operator has repaired a
      peer. A peer that keeps flooding is connected for half a second in five minutes;
    - `forgotten_s`: the time after a penalty's end until it is forgotten. It is twice the longest
      penalty, so that a peer that keeps flooding is still remembered;
    - `entries`: the most penalties that are stored. Each takes 100 bytes.
    """

    first_s: float = 1.0
    longest_s: float = 300.0
    forgotten_s: float = 600.0
    entries: int = 4096


@dataclass(frozen=True, slots=True)
class _Penalty:
    until: float
    length_s: float


class Penalties:
    """The current penalties, and past ones that are not yet forgotten."""

    def __init__(self, settings: PenaltySettings) -> None:
        self._settings = settings
        self._penalties: dict[str, _Penalty] = {}

    def punish(self, key: str, now: float) -> float:
        """Note that `key` has exceeded a limit. Returns for how many seconds it is now refused."""
        before = self._penalties.get(key)
        if before is not None and now < before.until:
            return before.until - now
        length_s = self._settings.first_s
        if before is not None and not self._is_forgotten(before, now):
            length_s = min(2 * before.length_s, self._settings.longest_s)
        self._penalties.pop(key, None)
        self._make_room(now)
        self._penalties[key] = _Penalty(now + length_s, length_s)
        return length_s

    def remaining_s(self, key: str, now: float) -> float:
        """For how many more seconds `key` is refused; 0 without a penalty."""
        penalty = self._penalties.get(key)
        return max(0.0, penalty.until - now) if penalty is not None else 0.0

    def __len__(self) -> int:
        return len(self._penalties)

    def _is_forgotten(self, penalty: _Penalty, now: float) -> bool:
        return now - penalty.until >= self._settings.forgotten_s

    def _make_room(self, now: float) -> None:
        if len(self._penalties) < self._settings.entries:
            return
        kept = {k: p for k, p in self._penalties.items() if not self._is_forgotten(p, now)}
        if len(kept) >= self._settings.entries:
            del kept[min(kept, key=lambda key: kept[key].until)]
        self._penalties = kept
