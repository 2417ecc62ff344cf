"""What the machine concludes from its neighbours' statuses: whom it awaits, asks and follows."""

import pytest
from msgspec.structs import replace

from learner.slices import events
from learner.slices.events import CHANGE, RESULT, STATE
from learner.slices.history import MAX_ENTRIES, OUTSIDE, Report, Status
from learner.slices.kept_entries import ENTRIES_FOR_ABSENT
from learner.slices.machine import GRACE_S
from learner.slices.neighbours import FIRST_RETRY_S, MAX_EXCHANGES_BEHIND, MAX_RETRY_S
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


def test_a_pause_lets_a_reducer_finish_with_the_changes_of_all(play):
    play.is_held = True
    play.tell()
    play.contribute()
    play.deliver_changes()
    assert play.reduce() == "abc"


def test_the_others_go_on_beside_a_download_and_wait_only_if_it_lasts(play):
    play.tell(c=None)
    go_on_without_c(play, ENTRIES_FOR_ABSENT + 1)
    play.tell(c=Status(is_downloading=True))
    go_on_without_c(play, MAX_EXCHANGES_BEHIND)
    assert MAX_EXCHANGES_BEHIND < len(play.machine.status.steps) <= MAX_ENTRIES
    assert "c" in play.machine.expected


def test_the_others_go_on_beside_a_replay_and_wait_only_if_it_lasts(play):
    behind = play.statuses["c"]
    play.tell(c=None)
    go_on_without_c(play, 2)
    play.tell(c=behind)
    go_on_without_c(play, MAX_EXCHANGES_BEHIND)
    assert "c" in play.machine.expected


@pytest.mark.parametrize("how", ["stalled", "left", "in a fork"])
def test_a_neighbour_that_does_not_catch_up_is_not_awaited_and_gets_no_more_entries(play, how):
    statuses = {
        "stalled": Status(is_downloading=True),
        "left": Status(play.head.digest),
        "in a fork": status_at(play.foreign(training=1)),
    }
    play.idle = {"c"} if how == "stalled" else set()
    play.tell(c=statuses[how])
    go_on_without_c(play, ENTRIES_FOR_ABSENT + 1)
    assert play.machine.expected == {"b"}
    assert len(play.machine.status.steps) == 1


def test_a_download_that_has_lasted_in_one_history_does_not_stop_the_next_at_once(play):
    play.tell(c=Status(is_downloading=True))
    go_on_without_c(play, MAX_EXCHANGES_BEHIND)
    assert "c" in play.machine.expected
    head = play.foreign(training=10**6)
    play.tell(b=status_at(head))
    play.train()
    download(play, head)
    play.answer(events.Take, events.Taken(is_valid=True))
    assert play.machine.expected == {"b"}


@pytest.mark.parametrize(("b", "awaited"), [("in step", []), ("gone", ["c"])])
def test_a_download_is_named_only_while_it_holds_up_the_exchange(play, b, awaited):
    play.tell(b=play.statuses["b"] if b == "in step" else None, c=Status(is_downloading=True))
    assert not play.machine.awaited_downloads
    play.contribute()
    assert play.machine.awaited_downloads == awaited


# Founders.


def test_the_download_of_a_founder_is_named():
    play = Play(is_first=True)
    play.tell(c=Status(is_downloading=True))
    assert play.machine.awaited_downloads == ["c"]


def test_the_first_exchange_waits_for_a_founder_unless_its_download_fails():
    play = Play(is_first=True)
    play.deliver_changes("b")
    play.tell(c=Status(is_downloading=True))
    play.wait(1000)
    assert play.work is None
    play.tell(c=OUTSIDE)
    play.wait(GRACE_S)
    assert play.reduce() == "ab"


def test_a_founder_is_awaited_before_and_during_its_download_and_after_a_restart():
    play = Play(is_first=True)
    downloading = Status(is_downloading=True)
    for status in OUTSIDE, downloading, downloading, status_at(play.head), OUTSIDE:
        play.tell(c=status)
        assert play.machine.expected == {"b", "c"}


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


def test_a_member_claims_the_results_of_the_entries_that_it_keeps(play):
    status = play.ahead()
    assert status.has_result(play.head.digest, 1)
    assert not status.has_result(status.head, 1)


def test_a_result_that_is_held_for_another_head_is_not_requested(play):
    play.tell(c=None, b=Status(play.head.parent, True, held=frozenset([2])))
    assert play.sources() == {1: "b"}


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


@pytest.mark.parametrize("how", ["held", "committed"])
def test_a_result_comes_from_another_neighbour_after_a_failed_transfer(how):
    play = Play("abcd")
    status = status_at(play.head, held=frozenset([3])) if how == "held" else play.ahead()
    play.tell(b=status, c=status, d=None)
    failing = play.sources()[3]
    play.fail(failing)
    assert {fetch.peer for fetch in play.wanted(RESULT)} == {"b", "c"} - {failing}
    assert 3 in play.sources()


def test_a_neighbour_whose_transfers_kept_failing_is_company_again_after_its_wait(play):
    for _ in range(40):
        play.fail("c")
        play.wait(0.25)
    play.tell(b=None, c=OUTSIDE)
    play.contribute()
    play.wait(1000)
    assert play.work is None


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


@pytest.mark.parametrize(("best", "better"), ["bc", "cb"])
def test_the_best_of_several_better_histories_is_followed(play, best, better):
    play.tell(
        **{
            best: status_at(replace(play.foreign(training=10**7), digest="best")),
            better: status_at(play.foreign(training=10**6)),
        }
    )
    play.train()
    assert [fetch.peer for fetch in play.wanted(STATE)] == [best]


def test_a_history_that_has_ended_is_not_followed_whatever_outlook_it_claims(play):
    play.tell(c=Status("other", is_open=False, outlook=10**6))
    play.train()
    play.answer(events.Encode)


def test_the_head_before_a_downloaded_one_is_no_other_history(play):
    """Its outlook can be higher, because it counts members that the entry has left out."""
    head = play.foreign(training=10**6)
    play.tell(b=status_at(head))
    play.train()
    download(play, head)
    play.answer(events.Take, events.Taken(is_valid=True))
    play.tell(c=Status(head.parent, True, head.round, outlook=head.training + 100))
    assert not play.wanted(STATE)


def test_a_history_is_joined_only_for_a_round_that_is_still_to_come(play):
    to_join = play.machine.neighbours.to_join
    assert to_join(after_round=play.head.round) in {"b", "c"}
    assert not to_join(after_round=play.head.next_round)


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


def test_a_member_that_all_neighbours_have_misled_leaves_the_history(play):
    head = play.foreign(training=10**6)
    play.tell(b=status_at(head), c=status_at(head))
    play.train()
    for _ in "bc":
        play.wait(2 * MAX_RETRY_S)  # a download outlasts the pause after the one before
        download(play, head)
        play.answer(events.Take, events.Taken(is_valid=False))
    play.encode()
    play.answer(events.Left)


def test_a_member_without_a_history_does_not_join_a_neighbour_that_has_misled(play):
    play.tell(b=None, c=Status("wrong", True, 2, outlook=10**6))
    play.train()
    download(play, play.head)
    play.wait(2 * MAX_RETRY_S)
    assert not play.machine.neighbours.to_join(after_round=0)


@pytest.mark.parametrize("reason", ["in step", "no history", "new link"])
def test_a_neighbour_that_has_misled_gets_another_chance(play, reason):
    better = status_at(play.foreign(training=10**6))
    play.tell(c=better)
    play.train()
    download(play, play.head)
    play.encode()
    play.wait(MAX_RETRY_S)
    play.tell(c={"in step": status_at(play.head), "no history": Status(), "new link": None}[reason])
    play.tell(c=better)
    assert [fetch.peer for fetch in play.wanted(STATE)] == ["c"]
