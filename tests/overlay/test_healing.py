"""The overlay heals from any state: random histories, and the large failures one by one.

`python -m benchmarks.healing` lives through 500 histories.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from overlay.machine.redials import FIRST_DIALS
from overlay.membership.former import Absent
from overlay.membership.table import FORGET_S
from overlay.simulator.histories import live_through
from overlay.simulator.network import Stored
from overlay.wire.entries import Fate, Member, State, Vote
from overlay.wire.messages import Accusation, SyncPage
from tests.overlay.one_machine import LAN
from tests.overlay.words import witnessed


@pytest.mark.parametrize(
    ("seed", "max_members"), [*((seed, 24) for seed in range(20)), *((s, 200) for s in range(2))]
)
def test_the_overlay_heals_after_a_random_history(seed, max_members):
    outcome = live_through(seed, limit_s=300.0, max_members=max_members)
    assert outcome.healed_s is not None, outcome


def test_members_that_lack_a_relays_new_address_do_not_get_through_it():
    outcome = live_through(176, limit_s=300.0, max_members=40)
    assert outcome.events[-1] == "2 are restored"
    assert outcome.healed_s is not None, outcome


PRINT_A_HISTORY = """
from overlay.machine.machine import OverlayMachine
from overlay.simulator.histories import History

handle = OverlayMachine.handle

def print_and_handle(machine, event, now):
    print(now, machine.table.my_id, type(event).__name__)
    return handle(machine, event, now)

OverlayMachine.handle = print_and_handle
History(seed=3, max_members=24).happen()
"""


def test_the_events_of_a_history_do_not_depend_on_the_hash_seed():
    def events(hash_seed):
        return subprocess.check_output(
            [sys.executable, "-c", PRINT_A_HISTORY],
            cwd=Path(__file__).parents[2],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
        ).splitlines()

    first = events("1")
    assert len(first) > 100
    assert events("2") == first


def test_a_dead_member_is_found_by_a_peer_that_has_taken_over_its_address(make_world):
    world = make_world(seed=7).settled(30)
    stored = Stored.of(world.peers[0].machine.table, world.now)
    gone = next(p for p in world.up()[1:] if p.id not in world.peers[0].machine.graph.watched)
    world.kill(0, gone.number)
    world.run(10.0)
    world.start(0, incarnation=2, addresses=(gone.address,))
    world.peers[0].machine.remember(stored.members, world.now)
    assert world.run_until(world.converged, 30.0) is not None, world


def restart(world, number, stored):
    """Start a killed member again, without a seed."""
    incarnation = world.peers[number].machine.table.me.incarnation + 1
    world.start(number, incarnation=incarnation)
    world.peers[number].machine.remember(stored.members, world.now, former=stored.former)


@pytest.mark.quick
@pytest.mark.parametrize(("count", "left"), [(8, 1), (12, 3), (16, 2), (40, 2), (60, 6)])
@pytest.mark.parametrize("is_silent", [False, True])
def test_the_survivors_of_a_large_crash_find_each_other_and_all_dead(
    make_world, count, left, is_silent
):
    world = make_world(seed=count).settled(count)
    if is_silent:
        world.cut_off(*range(left, count))
    world.kill(*range(left, count))
    assert world.run_until(world.converged, 70.0 if is_silent else 25.0) is not None, world
    survivors = {peer.id for peer in world.up()}
    assert [s for s in world.heard("member.dead") if s.about in survivors] == []


@pytest.mark.quick
def test_survivors_that_check_signatures_find_all_dead(grown_signed):
    world = grown_signed(16)
    world.kill(*range(3, 16))
    assert world.run_until(world.converged, 25.0) is not None, world
    assert world.forgers == []


def test_a_peer_that_reaches_only_one_member_holds_no_other_dead(make_world):
    world = make_world(seed=1).settled(30)
    hub = world.peer(min(world.peers[0].machine.links))
    for number in set(range(1, 30)) - {hub.number}:
        world.cut_pair(0, number)
    world.run(120.0)
    assert {said.about for said in world.heard("member.dead")} <= {world.peers[0].id}, world
    assert world.peers[0].machine.table.live_count == 30


def test_two_members_that_report_all_dead_evict_no_member_behind_a_router(make_world, member):
    world = make_world(seed=3)
    world.hidden |= {member(number).peer_id for number in range(8, 20)}
    world.grow(20)
    world.run(30.0)
    liars = [world.peers[1], world.peers[2]]
    for _ in range(30):
        for liar in liars:
            for peer in sorted(liar.machine.links):
                world.inject(world.peer(peer).number, liar.number, all_dead(world, liars))
        world.run(1.0)
    assert world.heard("member.dead") == [], world


def all_dead(world, liars):
    """A table in which these members have signed the deaths of all others."""
    fates = []
    for record in liars[0].machine.table.live():
        if world.peer(record.peer_id) not in liars:
            votes = tuple(Vote(liar.id, record.incarnation, True, b"") for liar in liars)
            fates.append(Fate(record.peer_id, record.incarnation, State.DEAD, votes))
    return SyncPage((), tuple(fates))


@pytest.mark.parametrize("by_table", [False, True])
def test_two_members_that_accuse_everybody_evict_nobody_and_gain_no_subjects(make_world, by_table):
    world = make_world(seed=4).settled(40)
    liars = [world.peers[0], world.peers[1]]
    for _ in range(100):
        page = all_dead(world, liars)
        words = [
            Accusation(f.peer_id, f.incarnation, x.id, True) for f in page.fates for x in liars
        ]
        for liar in liars:
            for peer in sorted(liar.machine.links):
                lie = page if by_table else witnessed(*words)
                world.inject(world.peer(peer).number, liar.number, lie)
        world.run(0.2)
    assert world.heard("member.dead") == [], world
    observed_by_both = liars[0].machine.graph.watched & liars[1].machine.graph.watched
    assert {said.about for said in world.heard("member.suspect")} <= observed_by_both


@pytest.mark.parametrize("cut", [1, 2])
def test_peers_that_held_all_dead_count_them_again_without_their_refutations(make_world, cut):
    world = make_world(seed=2).settled(60)
    world.partition(range(cut, 60), range(cut))
    assert (
        world.run_until(lambda: world.peers[0].machine.table.live_count == cut, 120.0) is not None
    )
    world.heal()
    assert world.run_until(world.converged, 20.0) is not None, world
    # Only those refute that are near enough to the accusers to pass their votes on.
    assert sum(peer.machine.table.me.incarnation > 1 for peer in world.up()) < 30


def test_a_peer_with_a_new_address_soon_finds_the_one_live_member_among_many(make_world, member):
    world = make_world(seed=8)
    world.start(0)
    gone = [Member(member(number), State.LEFT) for number in range(100, 150)]
    gone.insert(25, Member(world.peers[0].machine.table.me, State.DEAD))
    world.start(1).machine.remember(gone, world.now)
    assert world.run_until(world.converged, 30.0) is not None, world


@pytest.mark.quick
def test_a_restart_with_an_old_table_brings_no_dead_member_back_at_a_survivor(make_world):
    world = make_world(seed=3).settled(16)
    stored = Stored.of(world.peers[1].machine.table, world.now)
    world.kill(*range(1, 16))
    assert world.run_until(world.converged, 25.0) is not None, world
    world.forget_what_was_said()
    restart(world, 1, stored)
    assert world.run_until(world.converged, 30.0) is not None, world
    assert [said.about for said in world.heard("member.returned")] == [world.peers[1].id]


@pytest.mark.quick
@pytest.mark.parametrize("days", [1.5, 3, 60])
@pytest.mark.parametrize("has_restart", [False, True])
def test_two_sides_meet_again_after_an_outage_of_days(make_world, days, has_restart):
    world = make_world(seed=5).settled(5)
    world.partition([0, 1], [2, 3, 4])
    world.run(30.0)
    world.skip(days * 86400.0)
    world.run(30.0)
    assert all(len(peer.machine.table.former) >= 2 for peer in world.up())
    for number in range(5) if has_restart else ():
        stored = Stored.of(world.peers[number].machine.table, world.now)
        world.kill(number)
        restart(world, number, stored)
    world.run(30.0)
    world.heal()
    assert world.run_until(world.converged, 90.0) is not None, world


def test_thousands_of_former_members_cost_few_dials_and_do_not_delay_a_reunion(make_world, member):
    world = make_world(seed=6).settled(4)
    former = [Absent(Member(member(n), State.DEAD), FORGET_S) for n in range(100, 3100)]
    for peer in world.up():
        peer.machine.remember((), world.now, former=former)
    world.partition([0, 1], [2, 3])
    world.run(30.0)
    world.skip(2 * FORGET_S)
    world.forget_what_was_said()
    world.run(120.0)
    assert len(world.dialled) <= 4 * 1.25 * (2 + FIRST_DIALS) * 120.0 / LAN.heal_s
    world.heal()
    assert world.run_until(world.converged, 60.0) is not None, world
