"""One certified member that lies, in worlds of members that sign; and what is said truly."""

import msgspec
import pytest

from overlay.machine.events import Wake
from overlay.wire.entries import Fate, State, Vote
from overlay.wire.messages import Accusation, SyncPage
from tests.overlay.one_machine import LAN
from tests.overlay.words import fated, subject_and_liar, told, witnessed


def lies(world, liar, subject):
    """Everything that a member can say in its own name against another, in its newest life."""
    life, person = subject.machine.table.me.incarnation, world.person(liar.number)
    votes = tuple(
        person.vote(subject.id, incarnation=life, refused=refused) for refused in (True, False)
    )
    dead = Fate(subject.id, life, State.DEAD, votes)
    yield witnessed(person.accusation(subject.id, incarnation=life, refused=True))
    yield witnessed(person.accusation(subject.id, incarnation=life, refused=False))
    yield fated(dead)
    yield fated(Fate(subject.id, life, State.DEAD))
    yield fated(Fate(subject.id, life, State.SUSPECT, votes))
    yield SyncPage((), (dead,))
    yield fated(Fate(subject.id, life + 5, State.DEAD, votes))


@pytest.mark.parametrize("seed", [0, 1])
def test_a_member_that_lies_for_a_minute_evicts_nobody(grown_signed, seed):
    world = grown_signed(14, seed=seed)
    subject, liar, _ = subject_and_liar(world)
    end = world.now + 60.0
    while world.now < end:
        for lie in lies(world, liar, subject):
            for peer in [p for p in world.up() if liar.id in p.machine.links]:
                world.inject(peer.number, liar.number, lie)
            world.run(0.1)
    assert world.heard("member.dead") == [], world
    assert world.forgers == []
    assert world.run_until(world.converged, 10.0) is not None, world


def accuse_everybody(world, liar, links, *, by_table=False):
    """The liar tells some of its links that all members are silent or dead."""
    records = [r for r in liar.machine.table.live() if r.peer_id != liar.id]
    votes = {r.peer_id: Vote(liar.id, r.incarnation, True, b"") for r in records}
    fates = tuple(Fate(r.peer_id, r.incarnation, State.DEAD, (votes[r.peer_id],)) for r in records)
    accusations = [Accusation(r.peer_id, r.incarnation, liar.id, True) for r in records]
    for peer in links:
        lie = SyncPage((), fates) if by_table else witnessed(*accusations)
        world.inject(world.peer(peer).number, liar.number, lie)


@pytest.mark.parametrize("by_table", [False, True])
def test_a_member_that_accuses_everybody_makes_nobody_suspect_and_nobody_answers(
    make_world, by_table
):
    """An answer is a record that floods: one liar shall not cause any."""
    world = make_world(seed=3).settled(24)
    liar = world.peers[0]
    for _ in range(150):
        accuse_everybody(world, liar, sorted(liar.machine.links), by_table=by_table)
        world.run(0.2)
    assert world.heard("member.suspect", "member.dead") == [], world
    assert {p.machine.table.me.incarnation for p in world.up() if p is not liar} == {1}
    assert world.run_until(world.converged, 5.0) is not None, world


def test_a_silent_member_is_found_while_another_accuses_everybody(make_world):
    world = make_world(seed=3).settled(24)
    liar, victim = world.peers[0], world.peers[9]
    for number in range(100):
        if number == 50:
            world.stop(victim.number)
        accuse_everybody(world, liar, sorted(liar.machine.links))
        world.run(0.2)
    assert {said.about for said in world.heard("member.dead")} == {victim.id}, world
    assert world.believed(victim.number, State.DEAD)


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("seed", [0, 1])
def test_two_or_three_observers_that_lie_for_a_minute_evict_nobody(grown_signed, count, seed):
    """They accuse their subject in each incarnation, and send its death with their signatures."""
    world = grown_signed(24, seed=seed)
    subject = world.peers[5]
    liars = [world.peer(peer) for peer in sorted(subject.machine.graph.watched)[:count]]
    end = world.now + 60.0
    while world.now < end:
        life = subject.machine.table.me.incarnation
        votes = tuple(
            world.person(liar.number).vote(subject.id, incarnation=life, refused=True)
            for liar in liars
        )
        said = [Accusation(subject.id, life, vote.observer, True, vote.signature) for vote in votes]
        lies = witnessed(*said), fated(Fate(subject.id, life, State.DEAD, votes))
        for liar in liars:
            for peer in [p for p in world.up() if liar.id in p.machine.links]:
                for lie in lies:
                    world.inject(peer.number, liar.number, lie)
        world.run(0.1)
    assert world.heard("member.dead") == [], world
    assert world.forgers == []
    answers_s = 60.0 / LAN.suspicion_shortest_s * 2
    assert subject.machine.table.me.incarnation <= 2 + answers_s
    assert world.run_until(world.converged, 10.0) is not None, world


def test_a_member_that_says_what_others_did_not_loses_its_links_and_evicts_nobody(grown_signed):
    world = grown_signed(10)
    subject, liar, listener = subject_and_liar(world)
    observers = sorted(listener.machine.graph.observers(subject.id) - {liar.id})[:2]
    signature = world.person(liar.number).signer.accusation(subject.id, 1, True)
    votes = tuple(Vote(observer, 1, True, signature) for observer in observers)
    for lie in (
        fated(Fate(subject.id, 1, State.DEAD, votes)),
        SyncPage((), (Fate(subject.id, 1, State.DEAD, votes),)),
        fated(Fate(subject.id, 1, State.LEFT, votes[:1])),
        fated(Fate(subject.id, 1, State.REVOKED)),
        witnessed(Accusation(subject.id, 1, observers[0], True, signature)),
        told(msgspec.structs.replace(subject.machine.table.me, incarnation=9)),
    ):
        world.forgers.clear()
        world.inject(listener.number, liar.number, lie)
        assert world.forgers == [liar.number], lie
        assert listener.machine.table.state(subject.id) is State.ALIVE


def test_a_death_is_believed_by_everybody_when_everything_is_signed(grown_signed):
    world = grown_signed(14)
    world.kill(4)
    assert world.run_until(lambda: world.believed(4, State.DEAD), 3.0) is not None, world
    assert world.run_until(world.converged, 10.0) is not None, world
    for peer in world.up():
        assert len(peer.machine.table.fate(world.peers[4].id).votes) >= 2
    assert world.forgers == []


def test_a_goodbye_is_believed_by_everybody_when_everything_is_signed(grown_signed):
    world = grown_signed(10)
    world.leave(4)
    assert world.run_until(lambda: world.believed(4, State.LEFT), 2.0) is not None, world
    world.run(5.0)
    assert world.forgers == []


def test_a_goodbye_is_passed_on_in_tables_with_its_word(grown_signed):
    """From an old member to a newcomer, and from that one to the next."""
    world = grown_signed(8)
    world.leave(4)
    world.run(5.0)
    world.start(20, seeds=(0,))
    world.run(5.0)
    world.start(21, seeds=(20,))
    world.run(5.0)
    assert world.forgers == []
    gone = world.peers[4].id
    for number in (20, 21):
        assert world.peers[number].machine.table.fate(gone).votes == world.person(4).goodbye().votes


def test_a_goodbye_whose_word_was_not_kept_is_told_to_nobody(grown_signed):
    """A peer that restarts remembers who left, and cannot prove it."""
    world = grown_signed(8)
    world.leave(4)
    world.run(5.0)
    table = world.peers[0].machine.table
    remembered = [row for row in table.members() if row.entry.peer_id != table.my_id]
    world.kill(0)
    world.start(0, incarnation=table.me.incarnation + 1)
    world.peers[0].machine.remember(remembered, world.now)
    world.handle(world.peers[0], Wake())
    world.run(5.0)
    world.start(20, seeds=(0,))
    world.run(10.0)
    assert world.forgers == []
    assert world.run_until(world.converged, 10.0) is not None, world
