"""The machine's rules, one at a time. Member `a` is the machine, and the test plays the others."""

import struct
import weakref

import pytest
from msgspec.structs import replace

from learner.slices import codec, commands, events
from learner.slices.events import CHANGE, RESULT, STATE
from learner.slices.history import OUTSIDE, Change, ChangeHeader, Report, Status
from learner.slices.kept_entries import ENTRIES_FOR_ABSENT
from learner.slices.machine import GRACE_S, MAX_RESULTS_AT_ONCE, Machine
from learner.slices.phases import Outside
from tests.learner.slices.play import (
    PATIENCE_S,
    Play,
    download,
    go_on_without_c,
    new_head,
    result_of,
    status_at,
)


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


def test_a_reducer_waits_for_a_newcomer_in_step_too(play):
    play.tell(d=status_at(play.head))
    play.contribute()
    play.deliver_changes("bc")
    assert play.work is None
    play.deliver_changes()
    assert play.reduce() == "abcd"


def test_a_newcomer_is_not_asked_for_its_change_once_the_reduction_runs(play):
    play.contribute()
    play.deliver_changes()
    play.tell(d=status_at(play.head))
    assert not play.wanted(CHANGE)


def test_a_reducer_frees_the_changes_when_it_has_its_result(play):
    play.contribute()
    payload = memoryview(b"change")
    reference = weakref.ref(payload)
    play.deliver(play.wanted(CHANGE)[0], Change(ChangeHeader(Report(), 2), payload))
    del payload
    play.deliver_changes()
    play.reduce()
    assert reference() is None


def test_a_turn_begins_again_if_its_script_was_lost(play):
    turn = play.answer(events.Train).turn
    play.handle(events.Begin())
    assert play.answer(events.Train).turn == turn


def test_a_change_is_only_for_its_reducer_and_its_head(play):
    digest = play.head.digest
    assert play.machine.change_for("b", digest) is None
    play.train()
    play.answer(events.Encode, events.Encoded((b"0", b"1", b"2")))
    assert play.machine.change_for("b", digest).payload == b"1"
    assert play.machine.change_for("b", play.head.parent) is None
    assert play.machine.change_for("d", digest) is None


def test_all_own_changes_can_be_judged_after_the_commit_but_only_for_their_head(play):
    digest = play.head.digest
    play.train()
    play.answer(events.Encode, events.Encoded((b"0", b"1", b"2")))
    play.finish_exchange()
    assert [change.payload for change in play.machine.own_changes(digest)] == [b"0", b"1", b"2"]
    assert not play.machine.own_changes(play.head.digest)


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


def test_the_grace_of_a_member_begins_when_it_is_lost_and_not_with_the_exchange(play):
    play.contribute()
    play.deliver_changes("b")
    play.wait(100)
    play.tell(c=None)
    assert play.work is None
    play.wait(GRACE_S)
    assert play.reduce() == "ab"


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


@pytest.mark.parametrize(
    ("other", "wait_s"), [("outside", GRACE_S), ("leaves", GRACE_S), ("comes", PATIENCE_S)]
)
def test_a_download_delays_the_end_of_a_history_but_not_for_ever(play, other, wait_s):
    head = play.foreign(training=10**6)
    play.tell(b=status_at(head))
    play.train()
    download(play, head)
    play.answer(events.Take, events.Taken(is_valid=True))  # so `a` cannot reduce its slice
    statuses = {
        "outside": OUTSIDE,
        "leaves": status_at(head, is_downloading=True),
        "comes": Status(is_downloading=True),
    }
    play.tell(b=status_at(head, unreached=frozenset(range(3))), c=statuses[other])
    play.wait(wait_s - 0.1)
    assert play.work is None
    play.wait(0.1)
    assert not play.commit().results


# Alone.


def test_a_member_that_is_alone_commits_nothing_and_leaves_when_its_patience_ends(play):
    play.contribute()
    play.tell(b=None, c=None)
    play.wait(PATIENCE_S - 1)
    assert play.work is None
    play.wait(1)
    play.answer(events.Left)
    assert not play.machine.status.is_open
    assert not play.machine.expected


def test_a_member_without_working_neighbours_still_commits_a_complete_entry(play):
    play.contribute()
    play.deliver_changes()
    play.reduce()
    play.idle = {"b", "c"}
    play.tell(b=status_at(play.head, held=frozenset([1, 2])))
    play.deliver_results()
    assert not play.commit().step.skipped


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


def test_a_missed_entry_is_replayed_in_place_of_a_turn(play):
    play.contribute()
    play.deliver_changes()
    play.reduce()
    play.deliver_results()
    play.commit()
    play.tell(b=play.ahead(), c=None)
    play.handle(events.Begin())
    assert (play.work, play.wanted(CHANGE)) == (None, [])
    assert not play.machine.status.has_trained
    assert play.sources() == {0: "b", 1: "b", 2: "b"}
    play.deliver_results()
    play.commit()


def test_a_replay_fetches_only_the_results_that_the_entry_has(play):
    play.tell(b=play.ahead(2))
    assert not play.wanted(CHANGE)
    assert play.sources().keys() == {0, 1}


def test_a_replay_asks_each_reducer_for_its_own_result(play):
    play.tell(b=None, c=None)
    play.tell(b=play.ahead(), c=play.ahead())
    sources = play.sources()
    assert (sources[1], sources[2]) == ("b", "c")


def test_nothing_is_fetched_while_the_learner_applies_an_entry(play):
    play.tell(b=play.ahead(2))
    play.train()
    play.deliver_results()
    assert isinstance(play.work, events.Commit)
    play.tell(b=None)
    assert not play.fetches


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


# Forks and downloads.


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


def test_a_download_lasts_until_the_learner_has_taken_the_state(play):
    head = play.foreign(training=10**6)
    play.tell(c=status_at(head))
    play.train()
    download(play, head)
    assert isinstance(play.work, events.Take)
    assert play.machine.status.is_downloading
    assert play.machine.head_to_give is None


def test_a_turn_is_dropped_in_a_fork_of_the_same_round(play):
    head = replace(play.foreign(training=10**6), round=play.head.round)
    play.tell(c=status_at(head))
    play.train()
    download(play, head)
    assert not play.answer(events.Take).keeps_turn


def test_a_state_that_is_worse_than_its_donors_status_is_not_taken(play):
    """The first download gives `a` a long history, with which a short one cannot catch up."""
    head = replace(play.foreign(training=10**6), digest="better")
    play.tell(c=status_at(head))
    play.train()
    download(play, head)
    play.answer(events.Take, events.Taken(is_valid=True))
    play.tell(b=status_at(play.foreign(training=10**7)))
    download(play, play.foreign(training=1))
    assert play.work is None


def test_a_half_of_a_split_network_keeps_its_share(play):
    play.tell(c=None)
    go_on_without_c(play, 3)
    head = replace(play.foreign(training=10**6), members={"c": play.head.members["b"]})
    play.tell(c=status_at(head))
    play.train()
    download(play, head)
    assert play.answer(events.Take).own_share == 3 / 6


def test_turns_without_steps_add_nothing_to_the_own_share(play):
    play.tell(c=None)
    go_on_without_c(play, 3, has_steps=False)
    head = replace(play.foreign(training=10**6), members={"c": play.head.members["b"]})
    play.tell(c=status_at(head))
    play.train()
    download(play, head)
    assert play.answer(events.Take).own_share == 0


def test_the_own_share_depends_only_on_the_other_members_of_a_fork(play):
    """The fork has counted all three, while `a` and `b` have gone on without `c`."""
    head = replace(play.foreign(training=10**6), round=play.head.next_round)
    play.tell(c=None)
    go_on_without_c(play, 1)
    play.tell(c=status_at(head))
    play.train()
    download(play, head)
    assert play.answer(events.Take).own_share == 1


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


@pytest.mark.parametrize("trouble", ["invalid", "lost", "downloads", "left"])
def test_another_donor_is_asked_if_one_gives_nothing(play, trouble):
    head = play.foreign(training=10**6)
    play.tell(b=status_at(head), c=status_at(head))
    play.train()
    (fetch,) = play.wanted(STATE)
    if trouble == "invalid":
        download(play, head)
        play.answer(events.Take, events.Taken(is_valid=False))
    else:
        statuses = {
            "lost": None,
            "downloads": status_at(head, is_downloading=True),
            "left": Status(head.digest),
        }
        play.tell(**{fetch.peer: statuses[trouble]})
    assert [other.peer for other in play.wanted(STATE)] == list({"b", "c"} - {fetch.peer})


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


# Joining.


def restart(play):
    """Replace the machine by one without a history, and return the head of a later round."""
    head = replace(play.foreign(training=10**6), round=6)
    play.answer(events.Train)
    play.handle(events.Quit())
    play.machine = Machine("a", play.terms, round=0)
    play.tell(b=status_at(head), c=status_at(head))
    return head


def test_a_newcomer_tells_that_it_downloads(play):
    restart(play)
    assert play.machine.status == OUTSIDE
    play.handle(events.Trained(Report(), True, 1))
    assert play.machine.status.is_downloading


def test_a_newcomer_tries_each_donor_and_then_trains_by_itself(play):
    restart(play)
    play.handle(events.Trained(Report(), True, 1))
    donors = set()
    for _ in range(2):
        (fetch,) = play.wanted(STATE)
        donors.add(fetch.peer)
        play.fail(fetch.peer)
    assert donors == {"b", "c"}
    play.answer(events.Left)
    assert play.machine.status == OUTSIDE


@pytest.mark.parametrize(("span", "donors"), [(1, []), (3, ["c"])])
def test_a_newcomer_whose_donor_fails_does_not_go_back_to_an_earlier_round(play, span, donors):
    head = restart(play)
    play.tell(c=status_at(replace(head, digest="stale", round=4, training=10)))
    play.handle(events.Trained(Report(), True, 7, span=span))
    play.fail("b")
    assert [fetch.peer for fetch in play.wanted(STATE)] == donors
    assert isinstance(play.work, events.Left) == (not donors)


def test_a_newcomer_keeps_a_share_for_the_rounds_that_it_has_trained_by_itself(play):
    head = restart(play)
    for round in 1, 2, 3:
        play.handle(events.MixedOutside((), round, trained_rounds=1))
    play.handle(events.Trained(Report(), True, 4))
    download(play, head)
    assert play.answer(events.Take).own_share == 3 / 6


# The first exchange.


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


def test_a_turn_that_a_download_has_dropped_is_not_sent_after_the_next_download():
    play = Play(is_first=True)
    head = play.head
    play.handle(events.Quit())
    play.handle(events.Trained(Report(), True, 1))
    download(play, head)
    play.answer(events.Take, events.Taken(is_valid=True))
    other = replace(new_head(play.terms, "abc", state="other"), training=10**6)
    play.tell(b=status_at(other), c=status_at(other))
    download(play, other)
    play.answer(events.Take, events.Taken(is_valid=True))
    assert play.work is None
    assert [len(change.payload) for change in play.machine.own_changes(other.digest)] == [0] * 3


def test_a_member_that_replays_its_way_back_to_a_head_does_not_contribute_twice(play):
    parent = play.head
    play.contribute()
    play.deliver_changes()
    play.reduce()
    play.deliver_results()
    entry = play.commit()
    head = play.head
    play.tell(**dict.fromkeys("bc", status_at(head, steps=(entry.step,))))
    play.handle(events.Begin())
    play.contribute()
    play.handle(events.Quit())
    play.handle(events.Trained(Report(), True, head.next_round))
    download(play, parent)
    play.answer(events.Take, events.Taken(is_valid=True))
    play.deliver_results()
    play.commit()
    assert play.head == head
    play.handle(events.Begin())
    play.train()
    assert play.work is None
    assert not play.wanted(CHANGE)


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
    assert play.machine.own_changes(digest)
    play.handle(events.MixedOutside(("b",), 3, 1))
    assert not play.machine.own_changes(digest)
    assert play.machine.status == OUTSIDE
