"""What the machine concludes from its neighbours' statuses: whom it awaits, asks and follows."""

import pytest

from learner.slices import events
from learner.slices.events import CHANGE, STATE
from learner.slices.history import MAX_ENTRIES, OUTSIDE, Report, Status
from learner.slices.kept_entries import ENTRIES_FOR_ABSENT
from learner.slices.machine import GRACE_S
from learner.slices.neighbours import FIRST_RETRY_S, MAX_EXCHANGES_BEHIND
from tests.learner.slices.play import Play, download, go_on_without_c, new_head, status_at


@pytest.fixture
def play():
    return Play()


# Whom an exchange waits for.


def test_a_member_at_the_head_before_is_awaited_and_so_is_one_that_is_no_member_yet(play):
    play.tell(b=Status(play.head.parent, True), d=status_at(play.head))
    assert play.machine.expected == set("bcd")


def test_nobody_is_left_out_while_a_pause_holds_the_job(play):
    play.contribute()
    play.deliver_changes("b")
    play.is_held = True
    play.idle = {"b", "c"}
    play.tell()
    play.wait(1000)
    assert play.work is None


def test_the_others_go_on_beside_a_download_and_wait_only_if_it_lasts(play):
    play.tell(c=None)
    go_on_without_c(play, ENTRIES_FOR_ABSENT + 1)
    play.tell(c=Status(is_downloading=True))
    go_on_without_c(play, MAX_EXCHANGES_BEHIND)
    assert MAX_EXCHANGES_BEHIND < len(play.machine.status.steps) <= MAX_ENTRIES
    assert "c" in play.machine.expected


# Founders.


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


# Who has a result.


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


def test_of_two_entries_that_of_more_neighbours_is_copied():
    for lone, usual in (0, 1), (1, 0):
        play = Play("abcd")
        play.tell(b=play.ahead(lone), c=play.ahead(usual), d=play.ahead(usual))
        play.train()
        play.deliver_results()
        assert play.commit().step.skipped == {usual}


# Failed transfers.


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


# Which history is followed.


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
