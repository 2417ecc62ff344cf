import itertools
import json
import math

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from daemon.events import KEPT, EventLog, newest


def kinds(events):
    return [event.kind for event in events]


def numbers(log, events):
    """The numbers of events, counted from the log's start."""
    return [event.seq - log.start_seq for event in events]


async def take(subscription, count):
    """The next `count` events, under a deadline."""
    found = []
    with trio.fail_after(5):
        async for event in subscription:
            found.append(event)
            if len(found) == count:
                return found


def test_events_are_numbered_from_the_time_of_the_start_and_timed():
    log = EventLog(clock=lambda: 17.0)
    assert [log.add("a").seq, log.add("b").seq] == [17_000_002, 17_000_003]
    assert log.since(0)[1].to_json() == {"seq": 17_000_003, "at": 17.0, "kind": "b", "data": {}}


@pytest.mark.parametrize("now", [0.0, 1.8e9, 1e12])
def test_numbers_are_exact_in_javascript_whatever_the_clock_says(now):
    log = EventLog(clock=lambda: now)
    assert 0 < log.start_seq < log.add("a").seq < 2**53 - 2**51


@pytest.mark.parametrize("later_s", [1.0, -3600.0])
def test_a_cursor_from_before_a_restart_gets_one_gap_and_all_new_events(later_s):
    cursor = EventLog(clock=lambda: 1.8e9).add("member.joined").seq
    log = EventLog(clock=lambda: 1.8e9 + later_s)
    (gap,) = log.since(cursor, prefix="member.")
    assert (gap.kind, gap.data) == ("gap", {"lost": 0, "cause": "restart"})
    assert (gap.seq > cursor) == (later_s > 0)
    assert log.since(gap.seq) == []
    log.add("member.left")
    assert kinds(log.since(cursor)) == ["gap", "member.left"]
    assert kinds(log.since(gap.seq)) == ["member.left"]


@pytest.mark.parametrize(("limit", "expected"), [(-1, []), (0, []), (1, [4]), (9, [1, 2, 4])])
def test_a_limit_makes_no_gap_and_hides_none(limit, expected):
    log = EventLog()
    for kind in "aaba":
        log.add(kind)
    assert numbers(log, newest(log.since(log.start_seq, prefix="a"), limit)) == expected
    gap, *events = newest(log.since(log.start_seq - 1, prefix="a"), limit)
    assert (gap.data["cause"], numbers(log, events)) == ("restart", expected)


@given(
    added=st.lists(st.sampled_from(["a.x", "a.y", "b", "clear"]), max_size=20),
    prefix=st.sampled_from(["", "a.", "b"]),
    seen=st.integers(0, 20),
)
def test_there_is_a_gap_exactly_if_an_event_is_missing(added, prefix, seen):
    log = EventLog()
    events = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("daemon.events.KEPT", 3)
        for kind in added:
            if kind == "clear":
                log.clear()
            else:
                events.append(log.add(kind))
    cursor = min(log.start_seq + seen, log.newest_seq)
    wanted = [event for event in events if event.seq > cursor and event.kind.startswith(prefix)]

    answer = log.since(cursor, prefix=prefix)
    gaps = [event for event in answer if event.kind == "gap"]
    missing = [event for event in wanted if event not in answer]
    assert len(answer) - len(gaps) == len(wanted) - len(missing)
    assert [gap.seq for gap in gaps] == [event.seq for event in missing[-1:]]
    assert numbers(log, answer) == sorted(set(numbers(log, answer)))
    for gap in gaps:
        assert (1 if prefix else len(missing)) <= gap.data["lost"] <= len(missing)
        assert "gap" not in kinds(log.since(gap.seq, prefix=prefix))


def test_an_added_job_keeps_its_log_and_forgets_with_the_daemon():
    log = EventLog()
    of_job = log.of_job("second")
    of_job.add("a")
    assert kinds(log.of_job("second").since(0)) == ["a"]
    assert log.since(0) == log.of_job("third").since(0) == []
    log.clear()
    assert log.of_job("second").since(0) == []


def test_a_cursor_of_another_job_gives_a_gap():
    first = EventLog(itertools.count(1000).__next__)
    second = first.of_job("second")
    cursors = [log.add("a").seq for log in (first, second)]
    assert kinds(second.since(cursors[0])) == kinds(first.since(cursors[1])) == ["gap", "a"]


def test_only_the_newest_events_are_kept_and_numbers_continue():
    log = EventLog()
    for _ in range(KEPT + 5):
        log.add("a")
    kept = log.since(0)
    assert numbers(log, kept) == list(range(6, KEPT + 6))


def test_many_events_of_one_kind_do_not_remove_the_others():
    log = EventLog()
    log.add("member.dead")
    for _ in range(3 * KEPT):
        log.add("train.round")
    assert numbers(log, log.since(0, prefix="member.")) == [1]
    kept = numbers(log, log.since(0))
    assert kept == sorted(kept)


def test_events_are_found_by_number_prefix_and_limit():
    log = EventLog()
    for kind in ("link.up", "member.dead", "link.down", "link.up"):
        log.add(kind)
    assert kinds(log.since(log.start_seq + 1)) == ["member.dead", "link.down", "link.up"]
    assert numbers(log, log.since(0, prefix="link.")) == [1, 3, 4]
    assert numbers(log, newest(log.since(0, prefix="link."), 2)) == [3, 4]
    assert log.since(log.newest_seq) == []


def test_values_that_json_does_not_have_become_null():
    log = EventLog()
    event = log.add("round", {"loss": math.nan, "gap": -math.inf, "round": 3, "ok": 0.5})
    assert event.data == {"loss": None, "gap": None, "round": 3, "ok": 0.5}
    json.dumps(event.to_json(), allow_nan=False)


async def test_a_subscriber_gets_new_events_with_its_prefix():
    log = EventLog()
    log.add("link.up")
    with log.subscribe("link.") as subscription:
        log.add("member.dead")
        log.add("link.down")
        log.add("link.up")
        assert numbers(log, await take(subscription, 2)) == [3, 4]


async def test_a_slow_subscriber_gets_the_number_of_lost_events():
    log = EventLog()
    with log.subscribe() as slow, log.subscribe("last") as other:
        log.add("rare")
        for _ in range(KEPT + 7):
            log.add("a")
        log.add("last")
        assert kinds(await take(other, 1)) == ["last"]
        events = await take(slow, KEPT + 3)
        assert kinds(events) == ["rare", "gap", *["a"] * KEPT, "last"]
        assert events[1].data == {"lost": 7, "cause": "overflow"}
        after = log.add("after")
        assert await take(slow, 1) == [after]


def test_a_subscription_ends_with_its_block():
    log = EventLog()
    with log.subscribe():
        pass
    log.add("a")
    assert not log._subscriptions
