import itertools
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from overlay.addresses import NOWHERE
from overlay.machine.dialer import MAX_CHECKS, Dialler
from overlay.machine.events import Dial
from overlay.membership.table import Membership
from overlay.timing import PROFILES
from overlay.wire.entries import Fate, State

LAN = PROFILES["lan"]
SEED = "ws://seed:1"


class Setup:
    """A dialler with its table and four other members, two with lower and two with higher ids."""

    def __init__(self, member, seed=0, now=0.0):
        five = sorted((member(n) for n in range(5)), key=lambda record: record.peer_id)
        self.low, self.lower, self.me, self.high, self.higher = five
        self.table = Membership(self.me)
        for record in five:
            self.table.merge(record, 0.0)
        self.dialler = Dialler(self.table, LAN, random.Random(seed), now)

    def judge(self, record, state):
        self.table.merge(record, 0.0)
        self.table.judge(Fate(record.peer_id, record.incarnation, state), 0.0)

    def due(self, *missing, alone=False, now):
        dials = self.dialler.due([m.peer_id for m in missing], alone=alone, now=now)
        assert self.dialler.wake_at() > now
        assert len({dial.target for dial in dials}) == len(dials)
        return [dial.target for dial in dials]

    def fail_all(self, now, duration_s):
        """Let every dial fail for a while; returns their times and targets."""
        end, dials = now + duration_s, []
        while now < end:
            for target in self.due(now=now):
                dials.append((now, target))
                self.dialler.failed(target, now)
            now = self.dialler.wake_at()
        return dials

    def lose(self, *records):
        """These members die after this peer has reached them."""
        for record in records:
            self.dialler.linked(record.peer_id, record.peer_id)
            self.judge(record, State.DEAD)


@pytest.fixture
def setup(member):
    return Setup(member)


def test_a_neighbour_with_a_higher_id_is_dialled_at_once_and_one_with_a_lower_id_after_a_wait(
    setup,
):
    assert setup.due(setup.high, setup.low, now=0.0) == [setup.high.peer_id]
    wait = setup.dialler.wake_at()
    assert 0.5 * LAN.courtesy_s <= wait <= 1.5 * LAN.courtesy_s
    assert setup.due(setup.high, setup.low, now=wait) == [setup.low.peer_id]


def test_a_dial_has_the_member_id_and_all_its_addresses(setup):
    (dial,) = setup.dialler.due([setup.high.peer_id], alone=False, now=0.0)
    assert dial == Dial(setup.high.peer_id, setup.high.addresses, LAN.dial_timeout_s)


def test_there_is_one_dial_per_target_at_a_time(setup):
    setup.due(setup.high, now=0.0)
    assert setup.due(setup.high, now=0.1) == []
    assert setup.due(setup.high, now=0.9) == []


def test_failures_back_off_exponentially_within_the_jitter_up_to_a_limit(setup):
    now, waits = 0.0, []
    target = setup.high.peer_id
    for _ in range(9):
        assert target in setup.due(setup.high, now=now)
        setup.dialler.failed(target, now)
        attempt = setup.dialler._attempts[target]
        waits.append(attempt.at - now)
        assert setup.due(setup.high, now=attempt.at - 1e-3) == []
        now = attempt.at
    plain = [min(LAN.redial_first_s * 2**n, LAN.redial_last_s) for n in range(9)]
    assert all(0.5 * p <= w <= 1.5 * p for w, p in zip(waits, plain, strict=True))
    assert len({w / p for w, p in zip(waits, plain, strict=True)}) == 9


def test_a_link_resets_the_back_off(setup):
    target = setup.high.peer_id
    for now in (0.0, 10.0, 20.0):
        setup.due(setup.high, now=now)
        setup.dialler.failed(target, now)
    setup.dialler.linked(target, "")
    assert setup.due(setup.high, now=20.1) == [target]


def test_a_lost_link_is_redialled_at_once_whichever_id_is_lower(setup):
    setup.dialler.lost(setup.low.peer_id, 5.0)
    assert setup.due(setup.low, now=5.0) == [setup.low.peer_id]


def test_attempts_for_former_neighbours_are_removed(setup):
    setup.due(setup.low, now=0.0)
    setup.due(now=0.1)
    assert setup.dialler._attempts == {}


def test_a_member_without_addresses_is_never_dialled(setup, member):
    mute = member(99, addresses=())
    setup.table.merge(mute, 0.0)
    setup.dialler.lost(mute.peer_id, 0.0)
    for now in (0.0, 1.0, 20.0):
        assert setup.due(mute, now=now) == []
    setup.judge(mute, State.DEAD)
    assert setup.due(mute, now=60.0) == []


def test_seeds_are_dialled_while_alone_with_back_off(setup):
    setup.dialler.ask(SEED, 0.0)
    assert setup.due(alone=True, now=0.0) == [SEED]
    assert setup.due(alone=True, now=2.0) == []  # still under way
    setup.dialler.failed(SEED, 2.0)
    assert setup.due(alone=True, now=2.0 + 0.4 * LAN.redial_first_s) == []
    assert setup.due(alone=True, now=2.0 + 1.5 * LAN.redial_first_s) == [SEED]


def test_a_seed_whose_member_is_live_is_dialled_once_per_request(setup):
    setup.dialler.ask(SEED, 0.0)
    assert setup.due(alone=False, now=0.0) == [SEED]
    setup.dialler.linked(setup.high.peer_id, SEED)
    assert all(setup.due(alone=False, now=float(now)) == [] for now in range(1, 100))
    setup.dialler.ask(SEED, 100.0)
    assert setup.due(alone=False, now=100.0) == [SEED]


@pytest.mark.parametrize("has_answered", [False, True])
def test_a_seed_without_a_live_member_is_dialled_ever_more_rarely(setup, member, has_answered):
    setup.dialler.ask(SEED, 0.0)
    setup.due(now=0.0)
    if has_answered:
        setup.dialler.linked(member(100).peer_id, SEED)
    else:
        setup.dialler.failed(SEED, 0.0)
    times = [at for at, _ in setup.fail_all(0.0, 7200.0)]
    assert setup.dialler.is_retry(SEED)
    assert sum(at < 600 for at in times) > 1.3 * sum(at > 6600 for at in times) > 30


def test_a_peer_that_lost_all_links_dials_its_seeds_again(setup):
    setup.dialler.ask(SEED, 0.0)
    setup.due(alone=True, now=0.0)
    setup.dialler.linked(setup.high.peer_id, SEED)
    assert setup.due(alone=False, now=50.0) == []
    assert setup.due(alone=True, now=50.0 + LAN.heal_s) == [SEED]


def test_a_dead_member_is_dialled_ever_more_rarely_for_months(setup, member):
    setup.lose(member(100))
    counts = []
    for day in (0, 3, 60):
        setup.table.forget(day * 86400.0)
        counts.append(len(setup.fail_all(day * 86400.0, 600.0)))
    assert member(100).peer_id in setup.table.former
    assert counts[0] > 80 > counts[1] > counts[2] >= 8


@pytest.mark.parametrize("state", [State.DEAD, State.LEFT])
def test_the_members_share_the_dials_of_one_that_this_peer_never_reached(member, state):
    """Its record may name the address of a stranger, and every member dials it."""
    reached, shared = Setup(member), Setup(member)
    reached.lose(member(100))
    shared.judge(member(100), state)
    own_pace, shared_pace = (len(s.fail_all(0.0, 4000.0)) for s in (reached, shared))
    assert 0 < shared_pace < own_pace / 4


def test_each_of_many_dead_members_has_its_turn_and_the_last_one_comes_first(setup, member):
    dead = [member(number) for number in range(100, 200)]
    setup.lose(*dead)
    dials = setup.fail_all(0.0, 120 * LAN.heal_s)
    assert {target for _, target in dials} == {record.peer_id for record in dead}
    assert dead[-1].peer_id in [target for _, target in dials[:2]]
    times = sorted({at for at, _ in dials})
    assert len(dials) <= 2 * len(times)
    assert all(b - a >= 0.5 * LAN.heal_s for a, b in itertools.pairwise(times))


def test_a_dead_member_is_not_dialled_if_a_live_one_has_its_address(setup, member):
    setup.judge(member(100, addresses=setup.high.addresses), State.DEAD)
    assert all(setup.due(now=float(now)) == [] for now in range(100))


def test_a_link_that_ended_right_after_opening_is_redialled_after_a_wait(setup):
    setup.dialler.broken(setup.high.peer_id, 5.0)
    wait = setup.dialler._attempts[setup.high.peer_id].at - 5.0
    assert 0.5 * LAN.redial_first_s <= wait <= 1.5 * LAN.redial_first_s
    assert setup.due(setup.high, now=5.0) == []
    assert setup.due(setup.high, now=5.0 + wait) == [setup.high.peer_id]


def test_a_member_that_left_is_not_dialled_if_it_has_no_port(setup, member):
    setup.judge(member(100, addresses=(NOWHERE,)), State.LEFT)
    assert all(setup.due(now=float(now)) == [] for now in range(100))


def test_a_dial_counts_as_recent_for_half_of_its_timeout(setup):
    assert not setup.dialler.has_just_dialled(setup.high.peer_id, 0.0)
    setup.due(setup.high, now=5.0)
    assert setup.dialler.has_just_dialled(setup.high.peer_id, 5.0)
    assert setup.dialler.has_just_dialled(setup.high.peer_id, 5.0 + 0.99 * LAN.dial_timeout_s / 2)
    assert not setup.dialler.has_just_dialled(setup.high.peer_id, 5.0 + LAN.dial_timeout_s / 2)


@pytest.mark.parametrize("end", ["failed", "linked"])
def test_a_dial_that_ended_does_not_count_as_recent(setup, end):
    setup.due(setup.high, now=5.0)
    target = setup.high.peer_id
    if end == "failed":
        setup.dialler.failed(target, 5.0)
    else:
        setup.dialler.linked(target, target)
    assert not setup.dialler.has_just_dialled(target, 5.0)


def test_the_first_dial_after_a_lost_link_has_a_short_timeout_and_is_repeated_at_once(setup):
    peer = setup.high.peer_id
    setup.dialler.lost(peer, 5.0)
    (quick,) = setup.dialler.due([peer], alone=False, now=5.0)
    assert quick == Dial(peer, setup.high.addresses, LAN.quick_dial_s)
    assert setup.dialler.failed(peer, 5.3)  # its short timeout proves nothing
    assert setup.dialler.due([peer], alone=False, now=5.3 + 0.99 * LAN.flush_s) == []
    (second,) = setup.dialler.due([peer], alone=False, now=5.3 + LAN.flush_s)
    assert second == Dial(peer, setup.high.addresses, LAN.dial_timeout_s)
    assert not setup.dialler.failed(peer, 8.0)  # this one counts
    wait = setup.dialler._attempts[peer].at - 8.0
    assert 0.5 * LAN.redial_first_s <= wait <= 1.5 * LAN.redial_first_s


def test_only_the_first_dial_after_a_lost_link_counts_as_quick(setup, id_of):
    assert not setup.dialler.failed(id_of(77), 0.0)
    assert not setup.dialler.failed("ws://stranger:1", 0.0)
    setup.dialler.ask(SEED, 0.0)
    setup.due(now=0.0)
    assert not setup.dialler.failed(SEED, 0.1)


def test_a_seed_without_a_network_resets_the_back_off(setup):
    setup.dialler.ask(SEED, 0.0)
    now = 0.0
    for _ in range(6):
        assert setup.due(alone=True, now=now) == [SEED]
        setup.dialler.failed(SEED, now)
        now += 1.5 * LAN.redial_last_s
    assert setup.due(alone=True, now=now) == [SEED]
    setup.dialler.homeless(SEED, now)
    assert setup.due(alone=True, now=now + 0.49 * LAN.redial_first_s) == []
    assert setup.due(alone=True, now=now + 1.5 * LAN.redial_first_s) == [SEED]


def test_an_unknown_address_without_a_network_is_not_a_seed(setup):
    setup.dialler.homeless("ws://stranger:1", 0.0)
    assert setup.due(alone=True, now=1.0) == []


def test_a_dead_member_is_not_dialled_again_during_a_dial(setup, member):
    setup.judge(member(100), State.DEAD)
    found = [setup.due(now=float(now)) for now in range(100)]
    assert sum(map(len, found)) == 1


@given(
    seed=st.integers(0, 999),
    steps=st.lists(
        st.tuples(
            st.sampled_from(
                [
                    "wait",
                    "due",
                    "alone",
                    "lost",
                    "broken",
                    "fail",
                    "link",
                    "ask",
                    "home",
                    "mute",
                    "die",
                ]
            ),
            st.integers(0, 4),
            st.floats(0.0, 3.0),
        ),
        max_size=30,
    ),
)
def test_the_next_wake_time_is_always_in_the_future(member, seed, steps):
    setup, now = Setup(member, seed), 0.0
    others = [setup.low, setup.lower, setup.high, setup.higher, member(7, addresses=())]
    setup.table.merge(others[-1], 0.0)
    for word, number, seconds in steps:
        who = others[number].peer_id
        now += seconds
        match word:
            case "lost":
                setup.dialler.lost(who, now)
            case "broken":
                setup.dialler.broken(who, now)
            case "home":
                setup.dialler.homeless(SEED, now)
            case "fail":
                setup.dialler.failed(who, now)
                setup.dialler.failed(SEED, now)
            case "link":
                setup.dialler.linked(who, who)
            case "ask":
                setup.dialler.ask(SEED, now)
            case "mute":
                setup.table.merge(member(0, incarnation=9, addresses=()), now)
            case "die":
                setup.judge(member(number), State.DEAD)
            case "wait":
                now = max(now, setup.dialler.wake_at())
        setup.due(*others[: number + 1], alone=word == "alone", now=now)


# Verifying members that others call dead.


def test_members_to_verify_are_dialled_one_after_the_other(setup):
    for one in (setup.high, setup.low, setup.high):
        setup.dialler.look(one.peer_id)
    assert setup.due(now=0.0) == [setup.high.peer_id]
    assert setup.dialler.wake_at() == LAN.redial_first_s
    assert not setup.dialler.failed(setup.high.peer_id, 0.1)  # this failure is accusations
    assert setup.due(now=0.2) == []
    assert setup.due(now=LAN.redial_first_s) == [setup.low.peer_id]
    setup.dialler.linked(setup.low.peer_id, setup.low.peer_id)
    assert setup.due(now=1.0) == []
    assert setup.dialler.wake_at() > 1.0


def test_the_number_of_parallel_checks_is_limited(member):
    setup = Setup(member)
    others = [member(number) for number in range(5, 5 + MAX_CHECKS + 2)]
    for number, one in enumerate(others):
        setup.table.merge(one, 0.0)
        setup.dialler.look(one.peer_id)
        assert len(setup.due(now=0.31 * number)) == (number < MAX_CHECKS)
    setup.dialler.failed(others[0].peer_id, 3.4)
    assert setup.dialler.wake_at() <= 3.4
    assert setup.due(now=3.5) == [others[MAX_CHECKS].peer_id]


def test_a_member_that_connects_is_not_verified(setup):
    setup.dialler.look(setup.high.peer_id)
    setup.dialler.linked(setup.high.peer_id, "")
    assert setup.due(now=0.0) == []


def test_a_running_dial_replaces_the_check(setup):
    assert setup.due(setup.high, now=0.0) == [setup.high.peer_id]
    for one in (setup.high, setup.low):
        setup.dialler.look(one.peer_id)
    assert setup.due(setup.high, now=0.1) == [setup.low.peer_id]
    assert setup.due(setup.high, now=0.5) == []
