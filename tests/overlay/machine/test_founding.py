import itertools
import math
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from overlay.machine.founding import GONE_AFTER, HOP_FRACTION, Founding
from overlay.timing import PROFILES
from overlay.wire.messages import MAX_SAID_S, Candidacy

LAN = PROFILES["lan"]
WAIT_S = LAN.founding_s
HOP_S = HOP_FRACTION * WAIT_S
GONE_S = GONE_AFTER * WAIT_S
SEED = "ws://seed:1"
LOW, ME, HIGH = "a" * 52, "m" * 52, "z" * 52


@pytest.fixture
def founding():
    return Founding(ME, WAIT_S)


class Candidates:
    """Peers without a network that exchange candidacies as often as the dialler repeats its dials;
    a message takes `trip_s`."""

    def __init__(self, count, *, seed=0, trip_s=0.0):
        self._rng = random.Random(seed)
        self._trip_s = trip_s
        self.now = 100.0
        self.ids = [chr(ord("a") + number) * 52 for number in range(count)]
        self.peers = {peer: Founding(peer, WAIT_S) for peer in self.ids}
        self.founders = []
        self._asks_at = {
            pair: self.now + self._wait() for pair in itertools.permutations(self.ids, 2)
        }
        self._under_way = []  # (arrival time, receiver, candidacy, peer that expects an answer)

    def _wait(self):
        return LAN.redial_first_s * self._rng.uniform(0.5, 1.5)

    def run_for(self, duration_s, step_s=0.01):
        for _ in range(round(duration_s / step_s)):
            self.now += step_s
            self._hear()
            for (asker, asked), at in self._asks_at.items():
                if at <= self.now and {asker, asked} <= self.peers.keys():
                    self._asks_at[asker, asked] = self.now + self._wait()
                    self._say(asker, asked, answer=True)
            self._hear()
            for peer, founding in self.peers.items():
                if founding.take(self.now):
                    self.founders.append((self.now, peer))

    def _say(self, speaker, to, *, answer):
        said = self.peers[speaker].says(self.now)
        self._under_way.append((self.now + self._trip_s, to, said, speaker if answer else None))

    def _hear(self):
        while due := [said for said in self._under_way if said[0] <= self.now]:
            self._under_way = [said for said in self._under_way if said[0] > self.now]
            for _, to, said, answer_to in due:
                if to in self.peers:
                    self.peers[to].meet(said, self.now)
                    if answer_to is not None:
                        self._say(to, answer_to, answer=False)

    def first_founder(self, within_s):
        begin = self.now
        while not self.founders and self.now < begin + within_s:
            self.run_for(0.1)
        return self.founders[0] if self.founders else None


# One peer.


def test_a_peer_without_contact_to_others_never_founds_a_network(founding):
    assert founding.due_at() == math.inf
    assert not founding.take(1e9)
    assert founding.says(5.0) == Candidacy(ME, 0.0, 0.0)


def test_the_lowest_id_founds_a_network_after_the_wait(founding):
    founding.meet(Candidacy(HIGH, 0.0, 0.0), 10.0)
    assert founding.due_at() == 10.0 + WAIT_S
    founding.meet(Candidacy(HIGH, 0.0, 0.0), 12.0)  # the wait starts at the first contact
    assert not founding.take(9.999 + WAIT_S)
    assert founding.take(10.0 + WAIT_S)


def test_a_peer_that_lost_contact_does_not_found_a_network(founding):
    founding.meet(Candidacy(HIGH, 0.0, 2 * GONE_S), 10.0)
    assert founding.due_at() == math.inf
    assert not founding.take(10.0 + 3 * GONE_S)
    founding.meet(Candidacy(HIGH, 0.0, 0.0), 10.0 + 3 * GONE_S)
    assert founding.take(10.0 + 3 * GONE_S)


def test_a_peer_that_knows_a_lower_id_forwards_it_and_does_not_found(founding):
    founding.meet(Candidacy(LOW, 0.0, 0.0), 10.0)
    assert not founding.take(10.0 + WAIT_S)
    said = founding.says(10.0 + WAIT_S)
    assert said.lowest == LOW
    assert said.age_s == pytest.approx(WAIT_S + HOP_S)  # the time here, plus one hop


def test_a_lower_id_is_kept_while_its_owner_sends(founding):
    for second in range(10, 40, 3):
        founding.meet(Candidacy(LOW, 0.5, 0.0), float(second))
        founding.meet(Candidacy(LOW, GONE_S - 1.0, 0.0), float(second))  # older information
        assert founding.due_at() == pytest.approx(second - 0.5 - HOP_S + GONE_S)
        assert not founding.take(second + 2.9)
    assert founding.says(40.0).lowest == LOW


def test_a_lower_id_is_forgotten_when_its_owner_is_silent(founding):
    founding.meet(Candidacy(LOW, 0.0, 0.0), 10.0)
    gone = 10.0 - HOP_S + GONE_S
    assert founding.says(gone - 0.01).lowest == LOW
    assert not founding.take(gone + 0.01)
    assert founding.says(gone + 0.01).lowest == ME
    founding.meet(Candidacy(HIGH, 0.0, 0.0), gone + 1.0)
    assert not founding.take(gone - 0.01 + WAIT_S)  # the wait starts again
    assert founding.take(gone + 0.02 + WAIT_S)


def test_outdated_information_about_a_lower_id_is_ignored(founding):
    founding.meet(Candidacy(LOW, GONE_S - HOP_S + 0.01, 0.0), 10.0)
    assert founding.says(10.0).lowest == ME
    founding.meet(Candidacy(LOW, GONE_S - HOP_S - 0.01, 0.0), 10.0)
    assert founding.says(10.0).lowest == LOW


def test_an_unreachable_seed_stops_the_founding_here_and_at_others(founding):
    founding.meet(Candidacy(HIGH, 0.0, 0.0), 10.0)
    founding.missed(SEED)
    assert founding.due_at() == math.inf
    assert not founding.take(11.0 + WAIT_S)
    assert founding.says(50.0) == Candidacy(ME, 0.0, WAIT_S)
    founding.meet(Candidacy(HIGH, 0.0, 0.0), 51.0)
    assert founding.due_at() == math.inf
    founding.reached(SEED)
    assert founding.due_at() == 50.0 + WAIT_S  # the others wait until then
    assert not founding.take(49.9 + WAIT_S)
    assert founding.take(50.0 + WAIT_S)


def test_all_unreachable_seeds_must_answer(founding):
    founding.meet(Candidacy(HIGH, 0.0, 0.0), 10.0)
    founding.missed(SEED)
    founding.missed("ws://other:1")
    founding.missed(SEED)
    founding.reached(SEED)
    assert founding.due_at() == math.inf
    founding.reached("ws://other:1")
    founding.reached("ws://never-missed:1")
    assert founding.due_at() == 10.0 + WAIT_S


def test_the_remaining_hold_time_is_forwarded_and_reduced(founding):
    founding.meet(Candidacy(HIGH, 0.0, 2.0), 10.0)
    assert founding.says(10.5).hold_s == pytest.approx(1.5 - HOP_S)
    founding.meet(Candidacy(HIGH, 0.0, 0.5), 10.5)  # ends earlier than the known hold
    assert founding.says(11.0).hold_s == pytest.approx(1.0 - HOP_S)
    assert founding.says(13.0).hold_s == 0.0


def test_a_hold_time_longer_than_the_wait_is_respected(founding):
    founding.meet(Candidacy(HIGH, 0.0, WAIT_S + 1.0 + HOP_S), 10.0)
    assert founding.due_at() == pytest.approx(11.0 + WAIT_S)
    assert not founding.take(10.9 + WAIT_S)
    assert founding.take(11.1 + WAIT_S)


def test_candidacies_always_have_valid_values(founding):
    slow = Founding(ME, 2 * MAX_SAID_S)
    slow.missed(SEED)
    assert slow.says(1.0).hold_s == MAX_SAID_S
    slow.meet(Candidacy(LOW, MAX_SAID_S, 0.0), 2.0)
    assert slow.says(3.0).age_s == MAX_SAID_S
    founding.meet(Candidacy(LOW, 0.0, MAX_SAID_S), 10.0)
    assert founding.says(9.0).age_s == 0.0  # the clock went back


# Several.


@pytest.mark.parametrize("trip_s", [0.0, 0.02, LAN.trip_s / 2])
@pytest.mark.parametrize("count", [2, 3, 7])
def test_of_peers_that_join_each_other_only_the_lowest_id_founds(count, trip_s):
    candidates = Candidates(count, seed=count, trip_s=trip_s)
    at, founder = candidates.first_founder(3 * WAIT_S)
    assert founder == candidates.ids[0]
    assert at >= 100.0 + WAIT_S
    candidates.run_for(2.0)  # enough time for all others to learn of the network
    assert {peer for _, peer in candidates.founders} == {founder}


def test_the_lowest_id_spreads_along_a_chain():
    candidates = Candidates(6)
    order = [5, 0, 4, 2, 3, 1]
    near = {frozenset((candidates.ids[a], candidates.ids[b])) for a, b in itertools.pairwise(order)}
    candidates._asks_at = {p: at for p, at in candidates._asks_at.items() if frozenset(p) in near}
    _, founder = candidates.first_founder(3 * WAIT_S)
    assert founder == candidates.ids[0]
    candidates.run_for(2.0)
    assert {peer for _, peer in candidates.founders} == {founder}


@pytest.mark.parametrize("who", [0, 1, 3])
def test_no_peer_founds_while_any_seed_is_unreachable(who):
    candidates = Candidates(4, trip_s=0.02)
    candidates.peers[candidates.ids[who]].missed(SEED)
    candidates.run_for(6 * WAIT_S, step_s=0.02)
    assert candidates.founders == []


@pytest.mark.parametrize("count", [2, 5, 8])
@pytest.mark.parametrize("trip_s", [0.0, 0.02, LAN.trip_s / 2])
def test_a_hold_ends_after_the_seed_answers(count, trip_s):
    candidates = Candidates(count, seed=count, trip_s=trip_s)
    candidates.peers[candidates.ids[-1]].missed(SEED)
    candidates.run_for(2 * WAIT_S, step_s=0.02)
    candidates.peers[candidates.ids[-1]].reached(SEED)
    at, founder = candidates.first_founder(4 * WAIT_S)
    assert founder == candidates.ids[0]
    assert at >= 100.0 + 2 * WAIT_S


def test_a_hold_ends_if_the_peer_that_caused_it_dies():
    candidates = Candidates(5, trip_s=0.02)
    candidates.peers[candidates.ids[-1]].missed(SEED)
    candidates.run_for(WAIT_S)
    del candidates.peers[candidates.ids[-1]]
    _, founder = candidates.first_founder(4 * WAIT_S)
    assert founder == candidates.ids[0]


@given(
    steps=st.lists(
        st.tuples(st.integers(0, 3), st.integers(0, 3), st.floats(0.0, 0.5)), max_size=60
    )
)
def test_exchanging_messages_never_extends_a_hold(steps):
    """Messages without latency, in any order."""
    peers = [Founding(letter * 52, WAIT_S) for letter in "abcd"]
    now = 100.0
    peers[3].missed(SEED)
    peers[2].meet(peers[3].says(now), now)
    peers[3].reached(SEED)
    for speaker, hearer, wait_s in steps:
        now += wait_s
        peers[hearer].meet(peers[speaker].says(now), now)
        assert all(now + peer.says(now).hold_s <= max(now, 100.0 + WAIT_S) + 1e-6 for peer in peers)


@pytest.mark.parametrize("count", [3, 4, 6])
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_the_next_id_founds_if_the_lowest_peer_dies(count, seed):
    """It is no seed of the others, so they do not notice its death by a failed dial."""
    candidates = Candidates(count, seed=seed, trip_s=0.02)
    candidates.run_for(1.0)
    gone = candidates.ids[0]
    assert {peer.says(candidates.now).lowest for peer in candidates.peers.values()} == {gone}
    del candidates.peers[gone]
    found = candidates.first_founder(20 * WAIT_S)
    assert found is not None, "all peers still wait for a dead peer"
    assert found[1] == candidates.ids[1]
