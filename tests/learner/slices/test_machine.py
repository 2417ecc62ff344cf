"""The machine's rules, one at a time. Member `a` is the machine, and the test plays the others."""

import struct

import pytest
from msgspec.structs import replace

from learner.job.member_state import MemberState
from learner.job.plans import Turn
from learner.slices import codec, commands, events
from learner.slices.events import CHANGE, RESULT, STATE, Fetch, JointState
from learner.slices.history import (
    MAX_ENTRIES,
    OUTSIDE,
    Change,
    ChangeHeader,
    Contributor,
    Entry,
    Report,
    Result,
    ResultHeader,
    Status,
)
from learner.slices.kept_entries import ENTRIES_FOR_ABSENT
from learner.slices.machine import GRACE_S, MAX_RESULTS_AT_ONCE, Machine, Outside
from learner.slices.neighbours import FIRST_RETRY_S, MAX_EXCHANGES_BEHIND
from learner.slices.succession import first_head, founded, next_head
from tests.learner.slices.world import terms_of

PATIENCE_S = 20.0


def result_of(names, reach=2):
    contributors = tuple(Contributor(name, 1, reach, 0) for name in names)
    return Result(ResultHeader(contributors, Report(), b""), b"mean")


def new_head(terms, names, state="first", round=1):
    states = {
        name: MemberState(round, 0, "", 0, False, {}, False, partners=frozenset(names) - {name})
        for name in names
    }
    return founded(first_head(terms, states, me=names[0], turn=Turn()), state=state)


def status_at(head, **fields):
    return Status(head.digest, True, head.next_round, head.training, **fields)


class Play:
    """It begins in the turn after a first, healthy exchange."""

    def __init__(self, names="abc", *, is_first=False):
        self.names = names
        self.terms = terms_of(len(names))
        self.machine = Machine("a", self.terms, round=0)
        self.now = 0.0
        self.fetches = set()
        self.work = None
        self.is_held = False
        self.idle = set()  # linked, but not working
        self.statuses = {}
        head = new_head(self.terms, names)
        self.tell(**dict.fromkeys(names[1:], status_at(head)))
        self.handle(events.Trained(Report(), True, 1, head))
        self.encode()
        if not is_first:
            self.finish_exchange()

    @property
    def head(self):
        return self.machine.head

    def handle(self, event):
        for effect in self.machine.handle(event, self.now):
            if isinstance(effect, Fetch):
                self.fetches.add(effect)
            elif isinstance(effect, events.Cancel):
                self.fetches.remove(effect.fetch)
            else:
                assert self.work is None
                self.work = effect

    def answer(self, kind, event=None):
        work = self.work
        assert isinstance(work, kind), work
        self.work = None
        if event is not None:
            self.handle(event)
        return work

    def tell(self, **statuses):
        """None ends a link."""
        statuses = self.statuses | statuses
        self.statuses = {name: status for name, status in statuses.items() if status is not None}
        working = frozenset(self.statuses.keys() - self.idle)
        self.handle(events.Observed(self.statuses, working, self.is_held, PATIENCE_S))

    def wait(self, seconds):
        self.now += seconds
        self.tell()

    def wanted(self, kind):
        return sorted(fetch for fetch in self.fetches if fetch.kind == kind)

    def sources(self):
        return {fetch.slice: fetch.peer for fetch in self.wanted(RESULT)}

    def deliver(self, fetch, item):
        self.fetches.remove(fetch)
        self.handle(events.Arrived(fetch, item))

    def fail(self, peer):
        for fetch in [fetch for fetch in self.fetches if fetch.peer == peer]:
            if fetch in self.fetches:
                self.fetches.remove(fetch)
                self.handle(events.Failed(fetch))

    def deliver_changes(self, senders=None):
        for fetch in self.wanted(CHANGE):
            if senders is None or fetch.peer in senders:
                self.deliver(fetch, Change(ChangeHeader(Report(), 2), b"change"))

    def deliver_results(self, contributors=None):
        while fetches := self.wanted(RESULT):
            self.deliver(fetches[0], result_of(contributors or self.names, len(self.names) - 1))

    def train(self, *, has_steps=True):
        self.answer(events.Train)
        self.handle(events.Trained(Report(), has_steps, self.head.next_round))

    def encode(self):
        self.answer(events.Encode, events.Encoded((b"change",) * len(self.head.reducers)))

    def contribute(self):
        self.train()
        self.encode()

    def reduce(self):
        work = self.answer(events.Reduce)
        self.handle(events.Reduced(result_of(work.changes, len(self.names) - 1)))
        return "".join(work.changes)

    def commit(self, **options):
        work = self.answer(events.Commit)
        self.handle(events.Applied(f"after {work.entry.head.next_round}", **options))
        return work.entry

    def finish_exchange(self, names=None):
        """Complete the exchange with these members, who then have the next head too."""
        names = names or self.names
        self.deliver_changes()
        self.wait(GRACE_S)
        self.reduce()
        self.deliver_results(names)
        self.commit()
        self.tell(**dict.fromkeys(names[1:], status_at(self.head)))
        self.handle(events.Begin())

    def ahead(self, *skipped, contributors=None):
        """The status of a neighbour that has committed the next entry."""
        slices = set(range(len(self.head.reducers))) - set(skipped)
        entry = Entry(
            self.head, {number: result_of(contributors or self.names) for number in slices}
        )
        return status_at(next_head(self.terms, entry, state="next"), steps=(entry.step,))

    def foreign(self, training):
        """A later head of another history."""
        return replace(self.head, digest="other", parent="unknown", training=training, round=7)


@pytest.fixture
def play():
    return Play()


# A healthy exchange.


def test_changes_and_results_are_requested_while_the_turn_runs(play):
    assert [fetch.peer for fetch in play.wanted(CHANGE)] == ["b", "c"]
    assert play.sources() == {1: "b", 2: "c"}
    assert not play.machine.status.has_trained


def test_a_reducer_waits_for_each_member_in_step_however_long_it_takes(play):
    play.contribute()
    play.deliver_changes("b")
    play.wait(1000)
    assert play.work is None
    play.deliver_changes()
    assert play.reduce() == "abc"
    assert not play.wanted(CHANGE)
    assert play.work is None
    play.deliver_results()
    assert len(play.commit().results) == 3


def test_a_member_at_the_head_before_is_awaited_and_so_is_one_that_is_no_member_yet(play):
    play.tell(b=Status(play.head.parent, True), d=status_at(play.head))
    assert play.machine.expected == set("bcd")


def test_a_change_is_only_for_its_reducer_and_its_head(play):
    digest = play.head.digest
    assert play.machine.change_for("b", digest) is None
    play.train()
    play.answer(events.Encode, events.Encoded((b"0", b"1", b"2")))
    assert play.machine.change_for("b", digest).payload == b"1"
    assert play.machine.change_for("b", play.head.parent) is None
    assert play.machine.change_for("d", digest) is None


def test_a_turn_without_steps_offers_empty_changes_and_still_reduces(play):
    play.train(has_steps=False)
    assert not play.machine.change_for("b", play.head.digest).payload
    play.deliver_changes()
    assert play.reduce() == "abc"


def test_an_invalid_result_is_not_counted_but_kept_for_those_that_replay(play):
    digest = play.head.digest
    play.contribute()
    play.deliver_changes()
    play.reduce()
    play.deliver_results()
    play.commit(rejected=frozenset([1]))
    assert "b" not in play.head.reducers
    assert play.machine.result(digest, 1) is not None


def test_a_speed_from_which_no_plan_follows_is_invalid():
    data = codec.pack(ChangeHeader(Report(speed=1.0), 2), b"")
    tiny = data.replace(struct.pack(">d", 1.0), struct.pack(">d", 5e-324))
    assert codec.unpack(data, ChangeHeader)[0].report.speed == 1.0
    with pytest.raises(ValueError, match="damaged"):
        codec.unpack(tiny, ChangeHeader)


# Missing members.


@pytest.mark.parametrize("how", ["lost", "stalled", "downloading", "left"])
def test_a_missing_member_gets_a_grace_and_then_its_slice_is_skipped(play, how):
    play.contribute()
    play.deliver_changes("b")
    play.idle = {"c"} if how == "stalled" else set()
    statuses = {
        "lost": None,
        "stalled": play.statuses["c"],
        "downloading": replace(play.statuses["c"], is_downloading=True),
        "left": replace(play.statuses["c"], is_open=False),
    }
    play.tell(c=statuses[how], b=status_at(play.head, unreached=frozenset([2])))
    play.deliver_results("ab")
    play.wait(GRACE_S - 0.1)
    assert play.work is None
    play.wait(0.1)
    assert play.reduce() == "ab"
    assert play.commit().step.skipped == {2}


def test_a_slice_is_not_skipped_at_once_when_its_reducer_is_lost_later(play):
    play.contribute()
    play.deliver_changes()
    play.reduce()
    play.deliver(play.wanted(RESULT)[0], result_of("abc"))
    play.wait(100)
    play.tell(c=None, b=status_at(play.head, unreached=frozenset([2])))
    assert play.work is None
    play.wait(GRACE_S)
    assert play.commit().step.skipped == {2}


def test_a_result_is_awaited_while_a_neighbour_reaches_its_reducer_and_then_comes_from_there(play):
    play.contribute()
    play.deliver_changes()
    play.reduce()
    play.tell(c=None)
    play.deliver_results()
    play.wait(1000)
    assert play.work is None
    assert play.machine.status.unreached == {2}
    play.tell(b=status_at(play.head, unreached=frozenset([2]), held=frozenset([2])))
    play.wait(1000)
    assert play.sources() == {2: "b"}
    play.deliver_results()
    assert not play.commit().step.skipped


def test_a_member_says_which_results_it_holds_only_if_another_seeks_them(play):
    play.deliver_results()
    assert not play.machine.status.held
    play.tell(b=status_at(play.head, unreached=frozenset([2])))
    assert play.machine.status.held == {2}


def test_a_held_result_is_claimed_only_for_the_members_own_head(play):
    status = status_at(play.head, held=frozenset([2]))
    assert status.has_result(play.head.digest, 2)
    assert not status.has_result(play.head.digest, 1)
    assert not status.has_result("next", 2)


def test_a_reducer_that_will_not_reduce_is_no_source(play):
    play.contribute()
    play.deliver_changes()
    play.reduce()
    without_slice = status_at(play.head, unreached=frozenset([2]))
    play.tell(b=without_slice, c=without_slice)
    assert play.sources() == {1: "b"}
    play.deliver_results()
    play.wait(GRACE_S)
    assert play.commit().step.skipped == {2}


def test_nobody_is_left_out_while_a_pause_holds_the_job(play):
    play.contribute()
    play.deliver_changes("b")
    play.is_held = True
    play.idle = {"b", "c"}
    play.tell()
    play.wait(1000)
    assert play.work is None


def test_one_failed_transfer_excludes_nobody_and_many_stop_nobody(play):
    play.contribute()
    play.deliver_changes("b")
    play.fail("c")
    assert not play.wanted(CHANGE)
    play.wait(FIRST_RETRY_S)
    assert play.wanted(CHANGE)
    for _ in range(40):
        play.fail("c")
        play.wait(0.25)
    assert play.reduce() == "ab"


@pytest.mark.parametrize("reason", ["success", "new link"])
def test_failures_are_forgotten(play, reason):
    for _ in range(30):
        play.fail("c")
        play.wait(0.25)
    play.wait(100)
    if reason == "success":
        play.deliver_changes("c")
    else:
        play.tell(c=None)
        play.tell(c=status_at(play.head))
    play.fail("c")
    play.wait(FIRST_RETRY_S)
    assert "c" in play.machine.expected


# Alone.


def test_a_member_that_is_alone_commits_nothing_and_leaves_when_its_patience_ends(play):
    play.contribute()
    play.tell(b=None, c=None)
    play.wait(PATIENCE_S - 1)
    assert play.work is None
    play.wait(1)
    play.answer(events.Left)
    assert not play.machine.status.is_open


def test_when_company_returns_the_others_get_a_grace_to_return_too(play):
    play.contribute()
    play.tell(b=None, c=None)
    play.wait(10)
    play.tell(b=status_at(play.head))
    play.deliver_changes()
    assert play.work is None


def test_a_member_leaves_at_once_if_all_others_have_left(play):
    play.contribute()
    play.idle = {"b", "c"}
    play.tell(b=OUTSIDE, c=OUTSIDE)
    play.answer(events.Left)


def test_a_member_waits_for_a_working_neighbour_that_will_join_it(play):
    play.contribute()
    play.tell(b=OUTSIDE, c=None)
    play.wait(1000)
    assert play.work is None


def test_a_member_leaves_if_the_transfers_of_its_only_partner_keep_failing():
    play = Play("ab")
    play.contribute()
    for _ in range(40):
        play.fail("b")
        play.wait(0.25)
    play.answer(events.Left)


# Catching up.


def test_a_committed_entry_is_copied_although_more_has_arrived_here(play):
    play.contribute()
    play.deliver_results()
    play.tell(b=play.ahead(0, 2))
    assert play.commit().results.keys() == {1}


def test_of_two_entries_that_of_more_neighbours_is_copied():
    for lone, usual in (0, 1), (1, 0):
        play = Play("abcd")
        play.tell(b=play.ahead(lone), c=play.ahead(usual), d=play.ahead(usual))
        play.train()
        play.deliver_results()
        assert play.commit().step.skipped == {usual}


def test_a_missed_entry_is_replayed_in_place_of_a_turn(play):
    play.contribute()
    play.deliver_changes()
    play.reduce()
    play.deliver_results()
    play.commit()
    play.tell(b=play.ahead(), c=None)
    play.handle(events.Begin())
    assert (play.work, play.wanted(CHANGE)) == (None, [])
    assert play.sources() == {0: "b", 1: "b", 2: "b"}
    play.deliver_results()
    play.commit()


def test_a_replay_does_not_wait_for_a_reducer_that_lacks_its_own_result(play):
    """It has restarted, and is at the head before."""
    play.tell(b=play.ahead(), c=Status(play.head.parent, True))
    assert play.sources() == {0: "b", 1: "b", 2: "b"}


def test_a_late_member_encodes_nothing_for_an_entry_that_exists(play):
    play.tell(b=play.ahead())
    play.train()
    assert play.work is None


def test_a_replay_asks_one_neighbour_for_few_results_at_once():
    play = Play("abcdefgh")
    play.tell(b=play.ahead(), **dict.fromkeys("cdefgh"))
    assert len(play.sources()) == MAX_RESULTS_AT_ONCE


def go_on_without_c(play, exchanges):
    for _ in range(exchanges):
        play.contribute()
        play.tell(b=status_at(play.head, unreached=frozenset([2])))
        play.deliver_changes("b")
        play.wait(GRACE_S)
        play.reduce()
        play.deliver_results("ab")
        play.commit()
        play.tell(b=status_at(play.head))
        play.handle(events.Begin())


def test_entries_are_kept_only_while_a_member_may_lack_them(play):
    play.contribute()
    play.finish_exchange()
    assert len(play.machine.status.steps) == 1
    play.tell(c=None)
    counts = []
    for _ in range(ENTRIES_FOR_ABSENT + 1):
        go_on_without_c(play, 1)
        counts.append(len(play.machine.status.steps))
    assert counts == [*range(2, ENTRIES_FOR_ABSENT + 1), 1, 1]


def test_entries_are_kept_for_a_founder_that_has_never_contributed():
    play = Play(is_first=True)
    first = play.head
    play.tell(c=None, b=status_at(first, unreached=frozenset([2])))
    play.finish_exchange("ab")
    go_on_without_c(play, 1)
    assert play.machine.result(first.digest, 0) is not None


def test_the_others_go_on_beside_a_download_and_wait_only_if_it_lasts(play):
    play.tell(c=None)
    go_on_without_c(play, ENTRIES_FOR_ABSENT + 1)
    play.tell(c=Status(is_downloading=True))
    go_on_without_c(play, MAX_EXCHANGES_BEHIND)
    assert MAX_EXCHANGES_BEHIND < len(play.machine.status.steps) <= MAX_ENTRIES
    assert "c" in play.machine.expected


# Forks and downloads.


def download(play, head):
    (fetch,) = play.wanted(STATE)
    play.deliver(fetch, JointState(head, b"state"))


def test_a_worse_history_is_not_followed(play):
    play.tell(c=status_at(play.foreign(training=1)))
    play.train()
    play.answer(events.Encode)


def test_a_group_does_not_follow_a_single_member_for_one_more_slice(play):
    play.tell(c=status_at(play.foreign(training=play.head.training + 1)))
    play.train()
    play.answer(events.Encode)


def test_a_member_that_is_alone_follows_a_history_with_one_more_slice(play):
    play.tell(b=None, c=status_at(play.foreign(training=play.head.training + 1)))
    play.train()
    assert [fetch.peer for fetch in play.wanted(STATE)] == ["c"]


def test_after_a_download_a_member_neither_contributes_nor_reduces(play):
    head = play.foreign(training=10**6)
    play.tell(b=status_at(head), c=status_at(head))
    play.train()
    assert play.machine.status.is_downloading
    assert play.machine.head_to_give is None
    download(play, head)
    assert not play.answer(events.Take, events.Taken(is_valid=True)).keeps_turn
    assert (play.work, play.wanted(CHANGE)) == (None, [])
    assert not play.machine.change_for("b", head.digest).payload
    assert (play.machine.status.unreached, play.machine.status.steps) == ({0}, ())


def test_a_half_of_a_split_network_keeps_its_share(play):
    play.tell(c=None)
    go_on_without_c(play, 3)
    head = replace(play.foreign(training=10**6), members={"c": play.head.members["b"]})
    play.tell(c=status_at(head))
    play.train()
    download(play, head)
    assert play.answer(events.Take).own_share == 3 / 6


def test_a_turn_that_a_download_has_dropped_adds_nothing_to_the_own_share(play):
    head = play.foreign(training=10**6)
    play.tell(b=status_at(head), c=status_at(head))
    play.train()
    download(play, head)
    play.answer(events.Take, events.Taken(is_valid=True))
    play.tell(b=play.ahead(0))
    play.deliver_results()
    play.commit()
    play.handle(events.Begin())
    third = replace(head, digest="third", members={"d": head.members["b"]}, training=10**7, round=9)
    play.tell(d=status_at(third))
    play.train()
    download(play, third)
    assert play.answer(events.Take).own_share == 0


def test_a_member_that_has_trained_more_rounds_than_the_others_keeps_no_more_than_its_model(play):
    play.tell(c=None)
    go_on_without_c(play, 3)
    head = replace(play.foreign(training=10**6), members={"c": play.head.members["b"]}, round=3)
    play.tell(c=status_at(head))
    play.train()
    download(play, head)
    assert play.answer(events.Take).own_share == 1


@pytest.mark.parametrize("trouble", ["invalid", "lost", "downloads"])
def test_another_donor_is_asked_if_one_gives_nothing(play, trouble):
    head = play.foreign(training=10**6)
    play.tell(b=status_at(head), c=status_at(head))
    play.train()
    (fetch,) = play.wanted(STATE)
    if trouble == "invalid":
        download(play, head)
        play.answer(events.Take, events.Taken(is_valid=False))
    else:
        status = None if trouble == "lost" else status_at(head, is_downloading=True)
        play.tell(**{fetch.peer: status})
    assert [other.peer for other in play.wanted(STATE)] == list({"b", "c"} - {fetch.peer})


def test_a_neighbour_whose_status_has_misled_is_not_followed_again(play):
    play.tell(c=Status("wrong", True, 2, outlook=10**6))
    play.train()
    download(play, play.head)
    play.encode()
    play.wait(1000)
    assert not play.wanted(STATE)


def test_a_donor_whose_state_was_invalid_is_not_followed_again(play):
    head = play.foreign(training=10**6)
    play.tell(c=status_at(head))
    play.train()
    download(play, head)
    play.answer(events.Take, events.Taken(is_valid=False))
    play.encode()
    play.wait(1000)
    assert not play.wanted(STATE)


def test_the_state_is_not_given_while_the_learner_changes_it(play):
    assert play.machine.head_to_give is play.head
    play.tell(b=play.ahead())
    play.train()
    play.deliver_results()
    assert isinstance(play.work, events.Commit)
    assert play.machine.head_to_give is None


def test_only_the_same_results_with_another_head_are_evidence(play):
    (step,) = play.machine.status.steps
    statuses = {
        "b": status_at(play.head, steps=(step,)),
        "c": Status("other", True, steps=(step,)),
        "d": Status("other", True, steps=(replace(step, results="other"),)),
    }
    digest = play.head.digest
    assert play.machine.kept.compare(statuses) == {("b", digest): True, ("c", digest): False}


# The first exchange.


def test_the_first_exchange_waits_for_a_founder_unless_its_download_fails():
    play = Play(is_first=True)
    play.deliver_changes("b")
    play.tell(c=Status(is_downloading=True))
    play.wait(1000)
    assert play.work is None
    play.tell(c=OUTSIDE)
    play.wait(GRACE_S)
    assert play.reduce() == "ab"


def test_a_founder_whose_download_has_failed_is_awaited_again_in_the_next_history():
    play = Play(is_first=True)
    play.tell(c=Status(is_downloading=True))
    play.tell(c=OUTSIDE)
    assert play.machine.expected == {"b"}
    play.handle(events.Quit())
    play.handle(events.Trained(Report(), True, 2, new_head(play.terms, "abc", round=2)))
    assert play.machine.expected == {"b", "c"}


def test_the_first_exchange_does_not_wait_for_a_founder_that_has_misled():
    play = Play(is_first=True)
    play.tell(c=Status("other", True, 1, outlook=10**6))
    download(play, play.head)
    play.wait(1000)
    assert play.machine.expected == {"b"}


@pytest.mark.parametrize(("round", "keeps_turn"), [(1, True), (2, False)])
def test_a_founder_keeps_its_turn_in_another_new_history_of_its_round(round, keeps_turn):
    play = Play(is_first=True)
    head = replace(new_head(play.terms, "abc", state="other", round=round), training=10**6)
    play.tell(b=status_at(head), c=status_at(head))
    assert play.wanted(STATE)[0].digest == "first"
    download(play, head)
    assert play.answer(events.Take).keeps_turn == keeps_turn


def test_a_member_that_returns_to_a_first_head_does_not_contribute_twice():
    play = Play(is_first=True)
    head = play.head
    play.handle(events.Quit())
    assert not play.fetches
    play.handle(events.Trained(Report(), True, 1))
    download(play, head)
    assert not play.answer(events.Take).keeps_turn


def test_a_history_that_has_ended_serves_its_entry_until_whole_models_are_mixed(play):
    digest = play.head.digest
    play.contribute()
    play.deliver_changes()
    work = play.answer(events.Reduce)
    changes = {"a": Change(ChangeHeader(Report(wants_whole=True), 2), b"change")}
    work = events.Reduce(work.head, dict(work.changes) | changes)
    reduction = commands.Reduction.of(work, play.terms.job, me="a", records_of=len)
    play.handle(events.Reduced(reduction.result(b"mean", rejected=(), rates={})))
    play.deliver_results()
    play.commit()
    assert isinstance(play.machine.phase, Outside)
    play.handle(events.MixedOutside((), 3, 1))
    assert play.machine.result(digest, 0) is not None
    play.handle(events.MixedOutside(("b",), 3, 1))
    assert play.machine.status == OUTSIDE
