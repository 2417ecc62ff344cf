"""The simulator's scenarios and their measurements, on small networks."""

import dataclasses
import json

import pytest

from overlay.membership.view import Report
from overlay.simulator.latency import Conditions, parse_latency
from overlay.simulator.observer import ObservedNetwork, spread
from overlay.simulator.report import LABELS, Settings, simulate, table
from overlay.simulator.scenarios import Options
from overlay.timing import PROFILES
from overlay.wire.entries import Fate, State
from overlay.wire.messages import Accusation, News

ALWAYS = {
    "known_first_s", "known_median_s", "known_last_s", "one_component_s", "full_degree_s",
    "healed_s", "false_deaths", "spectral_gap", "spectral_gap_before", "bytes_per_peer_s",
    "messages_per_peer_s", "bytes_per_peer_s_during", "messages_per_peer_s_during", "events",
    "degree_min", "degree_max", "simulated_s", "options", "scenario", "peers", "seed", "profile",
    "latency", "loss", "hidden",
}  # fmt: skip


def simulated(scenario, *, peers=24, seed=1, latency="lan", loss=0.0, **options):
    """The report of a small simulation."""
    settings = Settings(peers, seed, scenario, Options(**options), latency=latency, loss=loss)
    return simulate(settings)


# Scenarios.


@pytest.mark.parametrize(
    ("how", "latest_s"),
    # refused at once; silent at most 3.5 s, then 0.5 s to ask, 0.8 s to refute (4.8 s at most)
    [("crash", 3.0), ("blackhole", 8.0), ("stop", 8.0)],
)
@pytest.mark.parametrize(("peers", "fraction"), [(2, 0.5), (9, 0.2), (40, 0.3)])
def test_all_survivors_detect_the_killed_peers_in_time_and_no_others(
    how, latest_s, peers, fraction
):
    report = simulated("kill", peers=peers, how=how, fraction=fraction)
    assert report["false_deaths"] == 0, report
    assert report["victims"] + report["survivors"] == peers
    assert 0 < report["known_first_s"] <= report["known_median_s"] <= report["known_last_s"]
    assert report["known_last_s"] <= latest_s, report
    assert report["one_component_s"] <= report["full_degree_s"] <= 12.0, report
    assert report["healed_s"] == report["full_degree_s"]


def test_the_network_recovers_after_churn_and_knows_all_new_peers():
    report = simulated("churn", peers=40, duration_s=20.0, joins=1.0, leaves=0.5)
    assert report["false_deaths"] == 0, report
    assert report["joined"] > 5
    assert 0 <= report["known_first_s"] <= report["known_last_s"] <= 5.0, report
    assert report["healed_s"] <= 10.0, report
    assert report["events"]["member.left"] > 0


@pytest.mark.parametrize(("peers", "groups"), [(2, 2), (7, 3), (30, 2)])
def test_a_partition_is_detected_and_the_network_recovers(peers, groups):
    report = simulated("partition", peers=peers, groups=groups, duration_s=20.0)
    assert report["false_deaths"] == 0, report
    assert 0 < report["known_first_s"] <= report["known_last_s"] <= 20.0
    assert report["one_component_s"] <= report["healed_s"] <= 15.0, report
    assert report["events"]["member.returned"] >= report["events"]["member.dead"] > 0
    assert report["spectral_gap"] == pytest.approx(report["spectral_gap_before"])


def test_a_partition_may_have_more_groups_than_peers():
    report = simulated("partition", peers=3, groups=9, duration_s=20.0)
    assert report["healed_s"] <= 15.0, report


@pytest.mark.parametrize("scenario", ["slow", "flap"])
@pytest.mark.parametrize("peers", [2, 12, 40])
def test_only_interrupted_peers_are_declared_dead(scenario, peers):
    report = simulated(scenario, peers=peers, fraction=0.1, duration_s=20.0)
    assert report["false_deaths"] == 0, report
    assert report["hit"] == max(1, round(0.1 * peers))
    assert report["healed_s"] <= 15.0, report


@pytest.mark.parametrize(
    ("scenario", "seed"),
    [
        ("slow", 1),
        ("flap", 2),
        ("flap", 3),
        ("flap", 4),
    ],
)
def test_healthy_peers_stay_alive_while_half_are_interrupted(scenario, seed):
    report = simulated(scenario, peers=24, seed=seed, duration_s=20.0)
    assert report["false_deaths"] == 0, report
    assert report["healed_s"] <= 15.0, report


def test_packet_loss_causes_no_false_deaths():
    report = simulated("kill", fraction=0.1, latency="wan", loss=0.02)
    assert report["false_deaths"] == 0, report
    assert report["known_last_s"] is not None, report


# Reports.


@pytest.mark.parametrize("scenario", ["kill", "churn", "partition", "slow", "flap"])
def test_reports_are_complete_and_reproducible(scenario):
    def report(seed):
        return simulated(scenario, peers=8, seed=seed, duration_s=5.0, joins=0.5, leaves=0.2)

    one = report(1)
    assert one.keys() >= ALWAYS
    assert json.dumps(one) == json.dumps(report(1))
    assert json.dumps(one["events"]) + str(one["bytes_per_peer_s_during"]) != json.dumps(
        report(2)["events"]
    ) + str(report(2)["bytes_per_peer_s_during"])


def test_the_traffic_in_steady_state_is_as_documented():
    report = simulated("kill", fraction=0.1, peers=30)
    assert report["messages_per_peer_s"] == pytest.approx(6, rel=0.1)
    assert report["bytes_per_peer_s"] == pytest.approx(740, rel=0.1)
    assert 0 < report["spectral_gap"] < 1
    assert report["degree_max"] <= 6


def test_the_table_has_all_labels_and_a_dash_for_none():
    report = simulated("slow", peers=6, fraction=0.2, duration_s=3.0)
    text = table(report)
    for name, label in LABELS.items():
        assert label in text, name
    dashes = [line for line in text.splitlines() if line.endswith("–")]
    assert len(dashes) == 3  # this scenario has no detection times
    head = text.splitlines()[0]
    assert head == "slow: 6 peers, seed 1, profile lan, latency lan, loss 0, hidden 0"


@pytest.mark.parametrize(
    ("times", "expected"),
    [
        ([], (None, None, None)),
        ([12.0], (2.0, 2.0, 2.0)),
        ([15.0, 11.0, 12.0], (1.0, 2.0, 5.0)),
        ([11.0, 12.0], (1.0, 1.5, 2.0)),
    ],
)
def test_a_spread_is_first_median_and_last(times, expected):
    assert tuple(spread(times, 10.0).values()) == expected


# What counts as a false death.


@pytest.fixture
def observed(member):
    """An observed network of ten peers in a steady state."""
    network = ObservedNetwork(
        seed=1,
        profile=PROFILES["lan"],
        conditions=Conditions(parse_latency("lan")),
        network_id=member("network").peer_id,
    )
    network.settle([member(number) for number in range(10)])
    network.run_for(5.0)
    return network


def report_dead(network, by, about):
    network.seen(network.peers[by], Report("member.dead", {"peer": network.peers[about].id}))


def test_a_false_death_counts_once_per_incarnation(observed):
    report_dead(observed, 0, 1)
    report_dead(observed, 2, 1)
    assert observed.false_deaths == {(observed.peers[1].id, 1)}
    observed.peers[1].machine.describe_me(observed.now, name="risen")
    report_dead(observed, 3, 1)
    report_dead(observed, 3, 4)
    assert len(observed.false_deaths) == 3


def test_a_late_report_of_a_refuted_death_is_not_false(observed):
    observed.excused.add(observed.peers[1].id)
    report_dead(observed, 0, 1)
    observed.excused.clear()
    observed.peers[0].machine.table.judge(Fate(observed.peers[1].id, 1, State.DEAD), observed.now)
    observed.peers[1].machine.describe_me(observed.now, name="risen")
    report_dead(observed, 0, 1)
    assert observed.false_deaths == set()
    report_dead(observed, 2, 1)  # in the table of peer 2, this is the current incarnation
    assert observed.false_deaths == {(observed.peers[1].id, 2)}


def test_a_death_caused_by_forged_accusations_is_counted(observed):
    listener = observed.peers[0]
    victim = next(
        peer
        for peer in observed.up()
        if peer is not listener and peer.id not in listener.machine.links
    )
    source = observed.peer(min(listener.machine.links))
    observers = listener.machine.graph.observers(victim.id)
    lie = News((), (), tuple(Accusation(victim.id, 1, observer, True) for observer in observers))
    observed.inject(listener.number, source.number, lie)
    observed.run_for(5.0)
    assert observed.false_deaths == {(victim.id, 1)}
    assert observed.kinds["member.dead"] >= 1
    assert listener.machine.table.state(victim.id) is State.ALIVE  # it refuted


@pytest.mark.parametrize("trouble", ["killed", "stopped", "cut off", "excused", "other side"])
def test_the_death_of_an_interrupted_peer_is_not_false(observed, trouble):
    match trouble:
        case "killed":
            observed.kill(1)
        case "stopped":
            observed.stop(1)
        case "cut off":
            observed.cut_off(1)
        case "excused":
            observed.excused.add(observed.peers[1].id)
        case "other side":
            observed.partition([0, 2], [1, 3])
    report_dead(observed, 0, 1)
    assert observed.false_deaths == set()
    if trouble == "other side":
        report_dead(observed, 3, 1)
        assert len(observed.false_deaths) == 1


def test_deaths_reported_by_a_cut_off_peer_are_not_false(observed):
    observed.cut_off(0)
    report_dead(observed, 0, 1)
    assert observed.false_deaths == set()
    observed.restore(0)
    report_dead(observed, 0, 1)
    assert observed.false_deaths == {(observed.peers[1].id, 1)}


# What counts as whole.


def test_a_network_with_a_missing_link_has_not_recovered(observed):
    wanted = observed.neighbours_of_all(observed.up())
    assert observed.is_whole(wanted) == (True, True)
    peer = observed.peers[0]
    peer.connections.pop(min(peer.connections))
    assert observed.is_whole(wanted) == (True, False)
    peer.connections.clear()
    assert observed.is_whole(wanted) == (False, False)


def test_the_expected_neighbours_equal_those_of_the_machines(observed):
    wanted = observed.neighbours_of_all(observed.up())
    assert wanted == {peer.id: peer.machine.graph.wanted for peer in observed.up()}


def test_options_have_the_documented_defaults():
    assert dataclasses.asdict(Options()) == {
        "fraction": 0.5, "how": "crash", "duration_s": 60.0, "joins": 1.0, "leaves": 1.0,
        "groups": 2, "down_s": 3.0, "up_s": 10.0, "limit_s": 120.0,
    }  # fmt: skip
