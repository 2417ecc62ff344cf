"""The simulator's scenarios: each causes failures and measures the network's recovery.

A scenario gets a network in its steady state, and returns measurements in simulated seconds, counts
and rates. A network is *whole* if all running peers are connected and have the links to all their
neighbours. `healed_s` is the time from the last failure until it is whole again.

`known_first_s`, `known_median_s` and `known_last_s` say how soon the first, the median and the last
peer learnt the scenario's news, such as a death. They are None if they do not apply.

The docstrings of the functions in SCENARIOS are shown in the command's help.
"""

from __future__ import annotations

from array import array
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Any

from overlay.simulator.observer import ObservedNetwork, spread
from overlay.simulator.peer import SimulatedPeer
from overlay.wire.entries import MemberEntry, State

CHECK_EVERY_S = 0.1
# The time after a failure in which every suspicion is confirmed or refuted.
AFTERMATH_S = 10.0

Measurements = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Options:
    """The options of all scenarios; each scenario uses some of them."""

    fraction: float = 0.5  # the fraction of peers that fail; at least one does
    # How peers fail in `kill` and `relays`: "crash" (links are reset), "blackhole" (packets are
    # dropped) or "stop" (SIGSTOP).
    how: str = "crash"
    duration_s: float = 60.0  # how long the failures continue
    joins: float = 1.0  # new peers per second, in `churn`
    leaves: float = 1.0  # departures per second, in `churn`; half of them are crashes
    groups: int = 2  # into how many groups `partition` splits the network
    down_s: float = 3.0  # the mean length of an interruption, in `slow` and `flap`
    up_s: float = 10.0  # the mean time between two interruptions
    limit_s: float = 120.0  # how long to wait for the recovery


@dataclass(slots=True)
class ScenarioContext:
    network: ObservedNetwork
    options: Options
    rng: Random
    # Makes the table entry of a new peer from its number.
    make_entry: Callable[[int], MemberEntry]
    measurements: Measurements = field(default_factory=dict)

    def choose_affected(self, *, only_dialable: bool = False) -> list[int]:
        """Draw the numbers of the peers that will fail. With `only_dialable`, draw only from the
        peers that others can dial, which serve as relays for the rest.
        """
        hidden = self.network.hidden if only_dialable else ()
        numbers = sorted(n for n, peer in self.network.peers.items() if peer.id not in hidden)
        count = max(1, round(self.options.fraction * len(numbers)))
        # At least one of the candidates is spared.
        return sorted(self.rng.sample(numbers, min(count, len(numbers) - 1)))

    def wait_until_whole(self, since: float, *, also: Callable[[], bool] = lambda: True) -> None:
        """Run the simulation until the network is whole and `also()` is true, or until the time
        limit.

        Adds to `measurements` how long after the time `since` the survivors were connected
        (`one_component_s`), had all their links (`full_degree_s`), and were whole (`healed_s`). A
        stage that is not reached in time is None.
        """
        network = self.network
        wanted = network.neighbours_of_all(self.survivors())
        measured: Measurements = {"one_component_s": None, "full_degree_s": None, "healed_s": None}
        while network.now - since < self.options.limit_s:
            is_connected, has_all_links = network.is_whole(wanted)
            took = network.now - since
            for name, holds in (
                ("one_component_s", is_connected),
                ("full_degree_s", has_all_links),
            ):
                if holds and measured[name] is None:
                    measured[name] = took
            if is_connected and has_all_links and measured["healed_s"] is None:
                measured["healed_s"] = took
            if measured["healed_s"] is not None and also():
                break
            network.run_for(CHECK_EVERY_S)
        self.measurements |= measured

    def survivors(self) -> list[SimulatedPeer]:
        """The running peers that are not cut off."""
        cut = self.network.cut_ids()
        return [peer for peer in self.network.up() if peer.id not in cut]


def kill(context: ScenarioContext) -> Measurements:
    """Some peers fail at the same time."""
    return _kill(context, context.choose_affected())


def relays(context: ScenarioContext) -> Measurements:
    """Some of the peers fail that others can dial; see --hidden."""
    return _kill(context, context.choose_affected(only_dialable=True))


def _kill(context: ScenarioContext, victims: list[int]) -> Measurements:
    """Let the victims fail at once, and measure how soon the survivors detect it and recover."""
    network = context.network
    # The network fills these arrays with the times at which its `survivors` learn of each death.
    network.learned = {network.peers[number].id: array("d") for number in victims}
    began = network.now
    match context.options.how:
        case "crash":
            network.kill(*victims)
            network.free_machines(*victims)
        case "blackhole":
            network.cut_off(*victims)
        case _:  # "stop"
            for number in victims:
                network.stop(number)
    network.survivors = {peer.id for peer in context.survivors()}
    survivor_count = len(network.survivors)
    # Also wait until every survivor has learned of every death.
    context.wait_until_whole(
        began, also=lambda: all(len(times) >= survivor_count for times in network.learned.values())
    )
    return context.measurements | _detection_times(
        list(network.learned.values()), began, survivor_count
    )


def _detection_times(
    learned: list[array[float]], began: float, survivor_count: int
) -> Measurements:
    """Summarize how many seconds after `began` the survivors learned of the failures.

    `learned` has an array of times for each victim, and `spread` gives its first, median and last.
    Over all victims, the result has the median of the first and of the median times, and the
    maximum of the last times. That maximum is None if some survivor has not learned of some death.
    """
    spreads = [spread(times, began) for times in learned]
    firsts = sorted(s["first"] for s in spreads if s["first"] is not None)
    medians = sorted(s["median"] for s in spreads if s["median"] is not None)
    complete = all(len(times) >= survivor_count for times in learned)
    return {
        "victims": len(learned),
        "survivors": survivor_count,
        "known_first_s": firsts[len(firsts) // 2] if firsts else None,
        "known_median_s": medians[len(medians) // 2] if medians else None,
        "known_last_s": max(s["last"] or 0.0 for s in spreads) if complete else None,
    }


def churn(context: ScenarioContext) -> Measurements:
    """Peers join through random members, and random members leave or crash."""
    network = context.network
    options = context.options
    rng = context.rng
    began = network.now
    joined = []
    number = max(network.peers) + 1
    # The times of the next join and the next departure, in seconds after `began`.
    next_join, next_leave = (_draw_wait_s(rng, rate) for rate in (options.joins, options.leaves))
    # Start times of new peers that not all others know yet.
    pending: dict[str, float] = {}
    # For each new peer, the seconds until all others knew it.
    waits: list[float] = []
    while (elapsed := network.now - began) < options.duration_s:
        while next_join <= elapsed:
            through = rng.choice(network.up())
            entry = context.make_entry(number)
            peer = network.start(number, entry, [through.address], has_network=False)
            pending[peer.id] = network.now
            joined.append(peer.id)
            number += 1
            next_join += _draw_wait_s(rng, options.joins)
        while next_leave <= elapsed and len(network.up()) > 2:
            leaver = rng.choice(network.up())
            pending.pop(leaver.id, None)
            if rng.random() < 0.5:
                network.leave(leaver.number)
            else:
                network.kill(leaver.number)
            next_leave += _draw_wait_s(rng, options.leaves)
        network.run_for(CHECK_EVERY_S)
        waits += _remove_known(network, pending)
    ended = network.now
    context.wait_until_whole(ended, also=lambda: _tables_agree(network))
    waits += _remove_known(network, pending)
    known = spread(waits, 0.0)
    return context.measurements | {
        "joined": len(joined),
        "known_first_s": known["first"],
        "known_median_s": known["median"],
        "known_last_s": known["last"] if not pending else None,
    }


def _remove_known(network: ObservedNetwork, pending: dict[str, float]) -> list[float]:
    """Remove the new peers that all others know by now; returns how long this took for each.
    `pending` has their start times."""
    known = [
        peer for peer in pending if all(other.machine.table.is_live(peer) for other in network.up())
    ]
    return [network.now - pending.pop(peer) for peer in known]


def partition(context: ScenarioContext) -> Measurements:
    """The network is split into groups for a while."""
    network = context.network
    options = context.options
    numbers = sorted(network.peers)
    context.rng.shuffle(numbers)
    began = network.now
    network.partition(*(sorted(numbers[g :: options.groups]) for g in range(options.groups)))
    network.run_for(options.duration_s)
    # Each group declares the other groups' members dead. `deaths_said` has the time of each report.
    known = spread(network.deaths_said, began)
    ended = network.now
    network.heal()
    context.wait_until_whole(ended, also=lambda: _tables_agree(network))
    # After a partition, the network counts as healed only when all tables agree again too.
    agreed = network.now - ended if _tables_agree(network) else None
    return {
        **context.measurements,
        "healed_s": agreed,
        "known_first_s": known["first"],
        "known_median_s": known["median"],
        "known_last_s": known["last"],
    }


def slow(context: ScenarioContext) -> Measurements:
    """The event loops of some peers stop repeatedly."""
    return _interrupt_repeatedly(context, context.network.stop, context.network.resume)


def flap(context: ScenarioContext) -> Measurements:
    """The connections of some peers are interrupted repeatedly."""
    return _interrupt_repeatedly(context, context.network.cut_off, context.network.restore)


def _interrupt_repeatedly(
    context: ScenarioContext, interrupt: Callable[[int], None], restore: Callable[[int], None]
) -> Measurements:
    """Interrupt and restore the affected peers independently, at exponentially distributed times
    with the means `down_s` and `up_s`.

    A peer is *excused* during an interruption, and for AFTERMATH_S after it. If others declare it
    dead then, the network does not count that as a false death.
    """
    network = context.network
    options = context.options
    rng = context.rng
    ends_at = network.now + options.duration_s
    # For each peer, how often an interruption has begun or ended.
    changes: Counter[int] = Counter()

    def start_interruption(number: int) -> None:
        if network.now < ends_at:
            network.excused.add(network.peers[number].id)
            interrupt(number)
            changes[number] += 1
            network.later(rng.expovariate(1 / options.down_s), end_interruption, number)

    def end_interruption(number: int) -> None:
        restore(number)
        changes[number] += 1
        network.later(AFTERMATH_S, end_excuse, number, changes[number])
        network.later(rng.expovariate(1 / options.up_s), start_interruption, number)

    def end_excuse(number: int, changes_before: int) -> None:
        """From now on, a death of this peer is false, unless it was interrupted again."""
        if changes[number] == changes_before and network.peers[number].is_up:
            network.excused.discard(network.peers[number].id)

    affected = context.choose_affected()
    for number in affected:
        network.later(rng.expovariate(1 / options.up_s), start_interruption, number)
    network.run_for(options.duration_s)
    for number in affected:
        restore(number)
    context.wait_until_whole(network.now, also=lambda: _tables_agree(network))
    return {
        **context.measurements,
        # The number of affected peers, and of the deaths that were not false.
        "hit": len(affected),
        "deaths_of_the_hit": len(network.true_deaths),
        "known_first_s": None,
        "known_median_s": None,
        "known_last_s": None,
    }


def _draw_wait_s(rng: Random, rate: float) -> float:
    """Draw the seconds until the next event of a Poisson process with `rate` events per second."""
    return rng.expovariate(rate) if rate > 0 else float("inf")


def _tables_agree(network: ObservedNetwork) -> bool:
    """Return whether all running peers have the same table, in which exactly the running peers are
    alive and no member is suspect.
    """
    up = network.up()
    first = up[0].machine.table
    return (
        first.live_count == len(up)
        and all(first.state(peer.id) is State.ALIVE for peer in up)
        and all(peer.machine.table.digest == first.digest for peer in up)
        # A live fate is a suspicion.
        and not any(f.is_live for peer in up for f in peer.machine.table.fates.values())
    )


SCENARIOS: dict[str, Callable[[ScenarioContext], Measurements]] = {
    "kill": kill,
    "relays": relays,
    "churn": churn,
    "partition": partition,
    "slow": slow,
    "flap": flap,
}
