"""Runs one simulation of the overlay, and builds its report.

A simulation starts a network in its steady state, measures the traffic, runs one scenario, and
measures the recovery. The report does not depend on the computer: the same settings always give the
same report, byte for byte.
"""

from __future__ import annotations

import base64
import hashlib
from dataclasses import asdict, dataclass
from random import Random
from typing import Any

from msgspec.structs import replace

from overlay.addresses import RELAYED
from overlay.machine.reach import RELAYS
from overlay.simulator.latency import Conditions, parse_latency
from overlay.simulator.observer import ObservedNetwork
from overlay.simulator.peer import SIGNATURE
from overlay.simulator.scenarios import AFTERMATH_S, SCENARIOS, Options, ScenarioContext
from overlay.timing import PROFILES
from overlay.topology.mixing_matrix import analyse
from overlay.wire.entries import MemberEntry

# How long the steady state is measured before the scenario starts.
QUIET_S = 10.0
CHAIN = (bytes(485),)  # stands in for a certificate chain; it has the size of a real one


@dataclass(frozen=True, slots=True)
class Settings:
    """The settings of one simulation."""

    # The number of peers at the start.
    peers: int
    seed: int
    # A key of SCENARIOS.
    scenario: str
    options: Options  # of the scenario, such as the fraction of peers that fail
    # The overlay's timeouts: a key of PROFILES.
    profile: str = "lan"
    # The distribution of the latency; `parse_latency` lists the formats.
    latency: str = "lan"
    # The probability that a packet is lost.
    loss: float = 0.0
    # The fraction of peers that are hidden.
    hidden: float = 0.0


def simulate(settings: Settings) -> dict[str, Any]:
    """Run a simulation; returns the report. Raises ValueError for an invalid latency."""
    network = ObservedNetwork(
        seed=settings.seed,
        profile=PROFILES[settings.profile],
        conditions=Conditions(parse_latency(settings.latency), settings.loss),
        network_id=_id_of(settings.seed, "network"),
    )
    entries = [make_entry(settings.seed, number) for number in range(settings.peers)]

    network.settle(_hide(entries, settings, network.hidden))
    network.run_for(PROFILES[settings.profile].heartbeat_s)  # until every link is up
    messages_before = network.messages
    bytes_before = network.bytes
    network.run_for(QUIET_S)
    steady = _rates(network, messages_before, bytes_before, QUIET_S, settings.peers)
    before = analyse(network.links())

    network.kinds.clear()  # the counts of events, such as `member.dead`
    messages_before = network.messages
    bytes_before = network.bytes
    began = network.now
    context = ScenarioContext(
        network,
        settings.options,
        Random(f"stage {settings.seed}"),
        lambda number: make_entry(settings.seed, number),
    )
    measurements = SCENARIOS[settings.scenario](context)
    took = network.now - began
    during = _rates(network, messages_before, bytes_before, took, len(network.up()))

    # Let the last suspicions end.
    network.run_for(AFTERMATH_S)
    after = analyse(network.links(context.survivors()))
    return {
        "scenario": settings.scenario,
        "peers": settings.peers,
        "seed": settings.seed,
        "profile": settings.profile,
        "latency": settings.latency,
        "loss": settings.loss,
        "hidden": settings.hidden,
        "options": asdict(settings.options),
        **{name: _round(value) for name, value in measurements.items()},
        "false_deaths": len(network.false_deaths),
        "spectral_gap": _round(after.spectral_gap),
        "spectral_gap_before": _round(before.spectral_gap),
        "degree_min": after.degree_min,
        "degree_max": after.degree_max,
        "bytes_per_peer_s": steady["bytes"],
        "messages_per_peer_s": steady["messages"],
        "bytes_per_peer_s_during": during["bytes"],
        "messages_per_peer_s_during": during["messages"],
        # The clock starts at 1000 s.
        "simulated_s": _round(network.now - 1000.0),
        "events": dict(sorted(network.kinds.items())),
    }


def table(report: dict[str, Any]) -> str:
    """Format the report as a text table."""
    lines = [
        f"{report['scenario']}: {report['peers']} peers, seed {report['seed']}, profile"
        f" {report['profile']}, latency {report['latency']}, loss {report['loss']:g},"
        f" hidden {report['hidden']:g}",
        "",
    ]
    for name, value in report.items():
        if name not in HEADER:
            lines.append(f"  {LABELS.get(name, name.replace('_', ' ')):<52} {_format(value)}")
    return "\n".join(lines)


# The report's keys that get no row in the table.
HEADER = ("scenario", "peers", "seed", "profile", "latency", "loss", "hidden", "options", "events")
# The labels of the rows, if a key does not explain itself. What the peers "know" is the scenario's
# news, such as a death.
LABELS = {
    "known_first_s": "first peer knows after (s)",
    "known_median_s": "median peer knows after (s)",
    "known_last_s": "last peer knows after (s)",
    "one_component_s": "network is connected again after (s)",
    "full_degree_s": "all links are up again after (s)",
    "healed_s": "network has recovered after (s)",
    "false_deaths": "healthy members declared dead",
    "deaths_of_the_hit": "interrupted members declared dead",
    "hit": "interrupted members",
    "spectral_gap": "spectral gap of the links at the end",
    "spectral_gap_before": "spectral gap of the links at the start",
    "bytes_per_peer_s": "bytes per peer and second, steady state",
    "messages_per_peer_s": "messages per peer and second, steady state",
    "bytes_per_peer_s_during": "bytes per peer and second, during the scenario",
    "messages_per_peer_s_during": "messages per peer and second, during the scenario",
    "simulated_s": "simulated time (s)",
}


def _rates(
    network: ObservedNetwork, messages_before: int, bytes_before: int, duration_s: float, peers: int
) -> dict[str, float]:
    """Compute the messages and bytes per peer and second over the last `duration_s` seconds."""
    peer_seconds = max(duration_s, 1e-9) * max(1, peers)
    return {
        "messages": round((network.messages - messages_before) / peer_seconds, 3),
        "bytes": round((network.bytes - bytes_before) / peer_seconds, 1),
    }


def _format(value: Any) -> str:
    if value is None:
        return "–"
    return f"{value:.3f}" if isinstance(value, float) else str(value)


def _round(value: Any) -> Any:
    return round(value, 6) if isinstance(value, float) else value


def _hide(entries: list[MemberEntry], settings: Settings, hidden: set[str]) -> list[MemberEntry]:
    """Hide a fraction of the peers: add their ids to the set `hidden`, and return all entries, with
    relays added to theirs."""
    rng = Random(f"hidden {settings.seed}")
    # At least one peer stays public, as a relay.
    count = min(round(settings.hidden * len(entries)), len(entries) - 1)
    hidden |= {entry.peer_id for entry in rng.sample(entries, count)}
    public = [entry.peer_id for entry in entries if entry.peer_id not in hidden]
    return [
        replace(entry, addresses=entry.addresses + _relays(rng, public))
        if entry.peer_id in hidden
        else entry
        for entry in entries
    ]


def _relays(rng: Random, public: list[str]) -> tuple[str, ...]:
    """Draw relays from the peers that can be dialled, and return the addresses through them."""
    return tuple(RELAYED + peer for peer in rng.sample(public, min(RELAYS, len(public))))


def make_entry(seed: int, number: int) -> MemberEntry:
    """The entry of a simulated member."""
    name = f"peer{number}"
    return MemberEntry(
        _id_of(seed, name),
        name,
        (f"wss://10.{number}:7400",),
        incarnation=1,
        learner=True,
        part=-1,
        chain=CHAIN,
        signature=SIGNATURE,
    )


def _id_of(seed: int, name: str) -> str:
    """Derive a peer's or network's id, in the form of a real one: 32 bytes in base32."""
    digest = hashlib.blake2b(f"{seed}/{name}".encode(), digest_size=32).digest()
    return base64.b32encode(digest).decode().rstrip("=").lower()
