"""Simulates network faults: `Conditions` are the settings, and `Faults` applies them.

Churn and cuts happen in scheduled rounds. Lost messages and late peers are drawn at random from the
seed.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass

import torch

from learner import seeds
from learner.errors import LearnerError
from learner.lab.weights import Round
from learner.schema import setting

# "joins" or "leaves", and (round, peer).
Event = tuple[str, tuple[int, int]]


@dataclass(frozen=True, slots=True)
class Conditions:
    """Churn, cuts, lost messages, stragglers and slow lines. By default there are none."""

    miss: float = setting(
        0.0, "probability that a peer misses the exchange of a round", minimum=0,
        maximum=1,
    )  # fmt: skip
    loss: float = setting(
        0.0, "probability that the exchange of two neighbours fails in a round", minimum=0,
        maximum=1,
    )  # fmt: skip
    one_way_loss: float = setting(
        0.0, "probability per direction of an exchange; does not preserve the mean", minimum=0,
        maximum=1,
    )  # fmt: skip
    absent: tuple[int, ...] = setting((), "peers (from 0) that are absent at the start")
    joins: tuple[tuple[int, int], ...] = setting(
        (), "[round, peer]: the peer joins before this round"
    )
    leaves: tuple[tuple[int, int], ...] = setting(
        (), "[round, peer]: the peer leaves before this round"
    )
    cuts: tuple[tuple[int, ...], ...] = setting(
        (), "[first round, last round, peer, …]: meanwhile these peers reach each other, but no"
        " others"
    )  # fmt: skip
    slow: tuple[int, ...] = setting(
        (), "peers (from 0) on slow lines: their transfers take longer than a round"
    )
    slow_rounds: float = setting(
        5.0, "duration of a transfer over a slow line in rounds; fractions are rounded up, because"
        " models are exchanged between rounds", minimum=1,
    )  # fmt: skip
    work: tuple[float, ...] = setting(
        (),
        "async: duration of each peer's local work (default 1); with training.round_s: the seconds"
        " of each peer's step. An exchange takes no time",
    )

    @property
    def churns(self) -> bool:
        """Whether peers join or leave."""
        return bool(self.absent or self.joins or self.leaves)

    def check(self, count: int) -> None:
        """Raises LearnerError (job) for conditions that are impossible with peers 0 … count−1."""
        wrong = [
            *self._impossible_work(count),
            *self._impossible_lines(count),
            *self._impossible_cuts(count),
            *self._impossible_churn(count),
        ]
        if wrong:
            raise LearnerError("job", "conditions: " + "; ".join(wrong))

    def _impossible_work(self, count: int) -> Iterator[str]:
        if self.work and len(self.work) != count:
            yield f"work lists {len(self.work)} times for {count} peers; give one per peer"
        if not all(0 < time < math.inf for time in self.work):
            yield "work must be times above 0"

    def _impossible_lines(self, count: int) -> Iterator[str]:
        if unknown := [peer for peer in self.slow if not 0 <= peer < count]:
            yield f"slow: there is no peer {min(unknown)}: peers go from 0 to {count - 1}"
        if not self.slow_rounds >= 1:  # also refuses NaN
            yield "slow_rounds must be at least 1; a faster transfer fits into a round"

    def _impossible_cuts(self, count: int) -> Iterator[str]:
        for cut in self.cuts:
            if len(cut) < 3 or not 1 <= cut[0] <= cut[1]:
                yield "cuts list [first round, last round, peer, …], as in [[20, 40, 3]]"
            elif unknown := [peer for peer in cut[2:] if not 0 <= peer < count]:
                yield f"cuts: there is no peer {min(unknown)}: peers go from 0 to {count - 1}"

    def _impossible_churn(self, count: int) -> Iterator[str]:
        """Yield only the first mistake, because each check relies on those before it."""
        events: list[Event] = [("joins", event) for event in self.joins]
        events += [("leaves", event) for event in self.leaves]
        if any(len(event) != 2 or event[0] < 1 for _, event in events):
            yield "joins and leaves list [round, peer], as in [[20, 3]]; the first round is 1"
            return
        named = [*self.absent, *(peer for _, (_, peer) in events)]
        if unknown := sorted({peer for peer in named if not 0 <= peer < count}):
            yield f"there is no peer {unknown[0]}: peers go from 0 to {count - 1}"
            return
        if both := set(self.joins) & set(self.leaves):
            yield f"peer {min(both)[1]} joins and leaves in the same round"
            return
        yield from self._impossible_order(events, count)

    def _impossible_order(self, events: list[Event], count: int) -> Iterator[str]:
        """Replay the events in their order, and yield the first that cannot happen."""
        present = set(range(count)) - set(self.absent)
        if not present:
            yield "absent: at least one peer must be present at the start"
            return
        # Sort by round, and then "joins" before "leaves", as `Faults.churn` applies them.
        for action, (at, peer) in sorted(events, key=lambda event: (event[1][0], event[0])):
            if (peer in present) == (action == "joins"):
                hint = "; list it in absent, or let it leave before" if action == "joins" else ""
                state = "already present" if action == "joins" else "not present"
                yield f"{action}: peer {peer} is {state} in round {at}{hint}"
                return
            present ^= {peer}  # adds the peer if it joins, and removes it if it leaves
            if not present:
                yield f"leaves: no peer is left in round {at}"
                return


class Faults:
    """Applies the conditions to `count` peers, round by round."""

    def __init__(self, conditions: Conditions, count: int, seed: int) -> None:
        self._conditions = conditions
        self._count = count
        self._random = seeds.generator(seed, seeds.SHARED, "laboratory conditions")
        self.present = sorted(set(range(count)) - set(conditions.absent))

    def churn(self, round: int) -> tuple[list[int], list[int]]:
        """The peers that join and those that leave before a round. Updates `present`."""
        conditions = self._conditions
        joined = [p for at, p in conditions.joins if at == round and p not in self.present]
        left = [p for at, p in conditions.leaves if at == round and p in self.present]
        self.present = sorted((set(self.present) | set(joined)) - set(left))
        return joined, left

    def late(self) -> set[int]:
        """Draw the peers that miss an exchange."""
        if not (chance := self._conditions.miss):
            return set()
        return set(torch.nonzero(self._draw_mask(chance, self._count)).flatten().tolist())

    def sides(self, round: int) -> list[list[int]]:
        """Divide the present peers into the sides of a round, whose peers can reach each other."""
        cuts = [apart for first, last, *apart in self._conditions.cuts if first <= round <= last]
        # Two peers can reach each other if they are on the same side of every current cut.
        by_side: dict[tuple[bool, ...], list[int]] = {}
        for peer in self.present:
            by_side.setdefault(tuple(peer in apart for apart in cuts), []).append(peer)
        return list(by_side.values())

    def next_change(self, round: int) -> int | None:
        """The first later round before which a peer joins or leaves, or a cut ends."""
        conditions = self._conditions
        rounds = [at for at, _ in conditions.joins + conditions.leaves] + [
            cut[1] + 1 for cut in conditions.cuts
        ]
        return min((at for at in rounds if at > round), default=None)

    def without_failed(self, weights: Round, *, push: bool, round: int = 1) -> Round:
        """Return a round's matrix without the transfers that fail. `push` is true for push-sum."""
        return weights.without(self.failed(weights, round), push=push)

    def failed(self, weights: Round, round: int) -> set[tuple[int, int]]:
        """Draw the transfers of a round that fail, as (receiver, sender)."""
        conditions = self._conditions
        missing: set[tuple[int, int]] = set()
        # A transfer crosses a cut if exactly one of its two peers is cut off (`apart`).
        for first, last, *apart in conditions.cuts:
            if first <= round <= last:
                missing |= {pair for pair in _pairs(weights) if len({*apart} & {*pair}) == 1}
        if late := self.late():
            missing |= {pair for pair in _pairs(weights) if not late.isdisjoint(pair)}
        if conditions.loss:  # both directions fail together
            links = sorted({(min(pair), max(pair)) for pair in _pairs(weights)})
            lost = self._draw_mask(conditions.loss, len(links)).tolist()
            for (first_peer, second_peer), fails in zip(links, lost, strict=True):
                if fails:
                    missing |= {(first_peer, second_peer), (second_peer, first_peer)}
        if conditions.one_way_loss:
            links = sorted(_pairs(weights))
            lost = self._draw_mask(conditions.one_way_loss, len(links)).tolist()
            missing |= {link for link, fails in zip(links, lost, strict=True) if fails}
        return missing

    def _draw_mask(self, chance: float, count: int) -> torch.Tensor:
        return torch.rand(count, generator=self._random) < chance


def _pairs(weights: Round) -> Iterator[tuple[int, int]]:
    """Yield (receiver, sender) for each transfer of a round."""
    return ((receiver, sender) for receiver, row in enumerate(weights.rows) for sender in row)
