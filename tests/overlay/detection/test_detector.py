"""The detector of one peer among twenty: `subject` is a member that it observes, `others` are the
subject's other observers."""

import pytest

from overlay.detection.detector import Detector
from overlay.membership.neighbours import Neighbourhood
from overlay.membership.table import Membership
from overlay.membership.view import Knowledge
from overlay.timing import PROFILES
from overlay.wire.entries import Fate, State, Vote
from overlay.wire.messages import Accusation

LAN = PROFILES["lan"]
NETWORK = "n" * 52
NOW = 100.0


class Peer:
    def __init__(self, member, count=20):
        table = Membership(member(0))
        self.member = member
        self.known = Knowledge(table, Neighbourhood(NETWORK, table), LAN)
        self.linked = set()
        self.now = NOW
        self.detector = Detector(self.known, LAN, NOW, is_linked=self.linked.__contains__)
        for number in range(1, count):
            self.known.learn(member(number), "", NOW)
        self.numbers = {member(number).peer_id: number for number in range(count)}
        self.me = table.my_id
        self.told()
        self.subject = min(self.known.graph.watched)
        self.others = sorted(self.known.graph.observers(self.subject) - {self.me})
        nearby = self.known.graph.nearby(self.subject, 3)
        self.strangers = sorted(set(self.numbers) - nearby - {self.subject})

    def against(self, observer, subject=None, *, refused=False, incarnation=1):
        return Accusation(subject or self.subject, incarnation, observer, refused)

    def hear(self, *accusations, now=NOW):
        self.state(now)
        return self.detector.hear(accusations, "link", now)

    def told(self, link="elsewhere"):
        """The accusations that wait for a link."""
        return [a for _, news in self.known.outbox.flush([link], NOW) for a in news.accusations]

    def state(self, now, subject=None):
        """The subject's state at a time until which neighbours were heard every second."""
        while self.now < now:
            self.now = min(now, self.now + 1)
            self.detector.listen(self.now)
            self.detector.run(self.now)
        return self.known.table.state(subject or self.subject)

    def answers(self, incarnation=2):
        """The subject has a new incarnation."""
        number = self.numbers[self.subject]
        self.known.learn(self.member(number, incarnation=incarnation), "", NOW)


@pytest.fixture
def peer(member):
    return Peer(member)


@pytest.mark.parametrize("refused", [True, False])
def test_an_observer_tells_all_neighbours_what_it_found(peer, refused):
    peer.detector.accuse(peer.subject, refused=refused, now=NOW)
    assert peer.told() == [peer.against(peer.me, refused=refused)]
    assert peer.state(NOW) is State.ALIVE


def test_a_peer_whose_certificate_is_over_accuses_nobody(peer, monkeypatch):
    """All others refuse its links: that says nothing about them."""
    monkeypatch.setattr(Membership, "has_expired", lambda table, record: record is table.me)
    peer.detector.accuse(peer.subject, refused=False, now=NOW)
    assert peer.told() == []


def test_a_peer_accuses_no_member_that_it_does_not_observe(peer, id_of):
    for other in (peer.strangers[0], id_of(77), peer.me):
        peer.detector.accuse(other, refused=True, now=NOW)
    assert peer.told() == []


def test_an_accusation_is_passed_on_once_and_asks_the_observers_to_look(peer):
    accusation = peer.against(peer.others[0])
    assert peer.hear(accusation) == [peer.subject]
    assert peer.told("link") == []
    assert peer.hear(accusation) == []
    assert peer.told() == []


def test_accusations_by_members_far_from_the_subject_are_ignored(member):
    peer = Peer(member, count=60)
    accusations = [peer.against(stranger, refused=True) for stranger in peer.strangers]
    assert len(accusations) > 10
    assert peer.hear(*accusations) == []
    assert peer.told() == []
    assert peer.state(NOW + 60) is State.ALIVE


def test_accusations_against_strangers_dead_members_and_other_incarnations_are_ignored(peer, id_of):
    observer = peer.others[0]
    peer.answers(incarnation=5)
    gone = peer.others[1]
    peer.known.judge([Fate(gone, 1, State.LEFT)], "", NOW)
    peer.told()
    peer.hear(
        peer.against(observer, id_of(77)),
        peer.against(observer, gone),
        peer.against(observer, incarnation=4),
        peer.against(observer, incarnation=6),
    )
    assert peer.told() == []


def test_refusals_of_a_majority_of_the_observers_are_a_death_at_once(peer):
    refusals = [peer.against(other, refused=True) for other in peer.others]
    majority = (len(peer.others) + 1) // 2 + 1
    peer.hear(*refusals[: majority - 1])
    assert peer.state(NOW) is State.ALIVE
    peer.hear(refusals[majority - 1])
    assert peer.state(NOW) is State.DEAD


def test_observers_that_are_accused_themselves_do_not_raise_the_majority(peer):
    first, second, *silent = peer.others
    assert len(silent) >= 2
    peer.hear(peer.against(first, refused=True), peer.against(second, refused=True))
    assert peer.state(NOW) is State.ALIVE
    for one in silent:
        peer.hear(peer.against(min(peer.known.graph.observers(one)), one))
    peer.detector.run(NOW)
    assert peer.state(NOW) is State.DEAD


def test_two_observers_make_a_suspect_that_is_dead_after_the_time_to_answer(peer):
    peer.hear(peer.against(peer.others[0]))
    assert peer.state(NOW) is State.ALIVE
    peer.hear(peer.against(peer.others[1]))
    assert peer.state(NOW) is State.SUSPECT
    assert peer.state(NOW + LAN.suspicion_shortest_s) is State.SUSPECT
    assert peer.state(NOW + LAN.suspicion_longest_s) is State.DEAD


def test_the_more_observers_agree_the_sooner_a_suspect_is_dead(peer):
    peer.hear(*[peer.against(other) for other in peer.others[:4]])
    assert peer.state(NOW + LAN.suspicion_shortest_s + 0.01) is State.DEAD


def test_a_suspect_that_answers_is_alive_and_old_accusations_are_void(peer):
    peer.hear(*[peer.against(other) for other in peer.others[:2]])
    peer.answers()
    assert peer.state(NOW + 60) is State.ALIVE
    peer.hear(*[peer.against(other) for other in peer.others])
    assert peer.state(NOW + 120) is State.ALIVE


def test_a_live_link_contradicts_a_death_until_it_ends(peer):
    peer.linked.add(peer.subject)
    peer.hear(*[peer.against(other, refused=True) for other in peer.others])
    assert peer.state(NOW + 60) is not State.DEAD
    peer.linked.clear()
    peer.detector.lost(peer.subject, NOW + 60)
    assert peer.state(NOW + 60) is State.DEAD


def test_an_accusation_that_no_other_observer_shares_is_forgotten(peer):
    accusation = peer.against(peer.others[0])
    peer.hear(accusation)
    peer.told()
    peer.detector.beat(NOW + LAN.suspicion_longest_s + 0.1)
    peer.hear(peer.against(peer.others[1]), now=NOW + 6)
    assert peer.state(NOW + 60) is State.ALIVE
    peer.hear(accusation, now=NOW + 61)
    assert accusation in peer.told()


def test_this_peer_answers_when_two_observers_accuse_it(peer):
    mine = sorted(peer.known.graph.watched)
    assert peer.hear(peer.against(mine[0], peer.me)) == [peer.me]
    assert peer.known.table.me.incarnation == 1
    peer.detector.beat(NOW + 60)  # its own accusers are not forgotten
    peer.hear(peer.against(mine[1], peer.me), now=NOW + 61)
    assert peer.known.table.me.incarnation == 2
    assert peer.detector.health.score == 0
    peer.detector.beat(NOW + 62)
    assert peer.detector.health.score == 1


@pytest.fixture
def timeout_s(peer):
    """The subject's suspicion timeout, after two observers have accused it at NOW."""
    peer.hear(*[peer.against(other) for other in peer.others[:2]])
    return peer.detector.wake_at() - NOW


def test_time_in_which_this_peer_heard_nobody_does_not_count(peer, timeout_s):
    assert peer.state(NOW + timeout_s - 0.5) is State.SUSPECT
    peer.now = back_at = peer.now + 20
    peer.detector.listen(back_at)
    assert peer.state(back_at + 0.4) is State.SUSPECT
    assert peer.state(back_at + 0.6) is State.DEAD


def test_time_in_which_this_peer_did_not_run_does_not_count(peer, timeout_s):
    peer.detector.excuse(60.0, NOW + 61)
    peer.detector.run(NOW + 61)
    stretched_s = peer.detector.health.patience * timeout_s
    assert peer.detector.wake_at() == pytest.approx(NOW + 60 + stretched_s)


def test_a_stall_that_also_counts_as_silence_at_most_restarts_a_suspicion(peer, timeout_s):
    peer.now = back_at = NOW + 3600
    peer.detector.excuse(3600.0, back_at)
    peer.detector.listen(back_at)
    stretched_s = peer.detector.health.patience * timeout_s
    assert peer.state(back_at + stretched_s - 0.1) is State.SUSPECT
    assert peer.state(back_at + stretched_s + 0.1) is State.DEAD


def test_a_suspicion_from_the_end_of_an_outage_is_not_extended_by_the_whole_outage(peer):
    peer.now = back_at = NOW + 3600
    peer.detector.hear([peer.against(other) for other in peer.others[:2]], "", back_at)
    dead_at = peer.detector.wake_at()
    peer.detector.listen(back_at)
    assert peer.state(dead_at - 0.1) is State.SUSPECT
    assert peer.state(dead_at + 0.1) is State.DEAD


def dead(peer, *observers, incarnation=1, refused=True):
    votes = tuple(Vote(observer, incarnation, refused, b"") for observer in observers)
    return Fate(peer.subject, incarnation, State.DEAD, votes)


def test_a_refusal_that_was_read_in_a_table_counts_as_silence(peer):
    peer.detector.read([dead(peer, *peer.others)], "link", NOW)
    assert peer.state(NOW) is State.SUSPECT
    assert peer.state(NOW + LAN.suspicion_longest_s) is State.DEAD


def test_a_death_elsewhere_whose_accusers_do_not_count_here_is_checked_by_a_dial(peer):
    fate = dead(peer, *peer.strangers[:2])
    late = NOW + LAN.suspicion_longest_s + 1
    peer.detector.read([fate], "link", NOW)
    assert peer.detector.disputes.take_looks() == []
    peer.detector.read([fate], "link", late)
    assert peer.detector.disputes.take_looks() == [peer.subject]
    assert peer.state(late) is State.ALIVE
    peer.detector.disputes.not_found(peer.subject, late)
    assert peer.state(late) is State.DEAD


def test_one_members_word_of_a_death_and_a_failed_dial_are_no_death(peer):
    late = NOW + LAN.suspicion_longest_s + 1
    for now in (NOW, late):
        peer.detector.read([dead(peer, peer.strangers[0])], "link", now)
    assert peer.detector.disputes.take_looks() == []
    peer.detector.disputes.not_found(peer.subject, late)
    assert peer.state(late) is State.ALIVE
    peer.detector.read([dead(peer, peer.strangers[1])], "another link", late)
    peer.detector.disputes.not_found(peer.subject, late)
    assert peer.state(late) is State.ALIVE  # it has had no time to refute
    later = late + LAN.suspicion_longest_s + 1
    peer.detector.disputes.not_found(peer.subject, later)
    assert peer.state(later) is State.DEAD


def test_a_member_that_links_up_hears_what_is_held_against_it(peer):
    peer.detector.accuse(peer.subject, refused=False, now=NOW)
    peer.hear(peer.against(peer.others[0]))
    assert peer.state(NOW) is State.SUSPECT
    fates, accusations = peer.detector.meet(peer.subject, NOW)
    assert [fate.state for fate in fates] == [State.SUSPECT]
    assert accusations == ()
    assert peer.state(NOW + 60) is State.ALIVE  # this peer takes its own accusation back


def test_a_member_that_links_up_hears_this_peers_other_accusations(peer):
    peer.detector.accuse(peer.subject, refused=False, now=NOW)
    other = next(p for p in sorted(peer.known.graph.watched) if p != peer.subject)
    assert peer.detector.meet(other, NOW) == ((), (peer.against(peer.me),))


def test_a_peer_that_finds_no_observer_either_decides_alone(member):
    peer = Peer(member, count=3)
    peer.detector.accuse(peer.subject, refused=True, now=NOW)
    assert peer.state(NOW) is State.ALIVE
    peer.detector.accuse(peer.others[0], refused=True, now=NOW)
    peer.detector.run(NOW)
    assert peer.state(NOW + LAN.suspicion_longest_s) is State.DEAD
    assert peer.state(NOW + LAN.suspicion_longest_s, peer.others[0]) is State.DEAD


def test_a_linked_member_hears_again_what_it_has_not_answered(peer):
    """The accusations may have been lost on their way to it."""
    peer.linked.add(peer.subject)
    peer.hear(*map(peer.against, peer.others[:3]))
    for minutes in (1, 2):
        assert peer.state(NOW + 60 * minutes) is State.SUSPECT
        (fate, *_) = peer.detector.take_unheard()
        assert (fate.peer_id, fate.state, len(fate.votes)) == (peer.subject, State.SUSPECT, 3)
    peer.answers()
    assert peer.state(NOW + 300) is State.ALIVE
    peer.detector.take_unheard()
    assert peer.state(NOW + 400) is State.ALIVE
    assert peer.detector.take_unheard() == []
