"""The invariants of the trial of eight sites, on made-up records, and the choice of its events."""

import itertools

from benchmarks.weeks.events import plan
from benchmarks.weeks.invariants import Event, Record, Round, back_after_s, broken, growth_mb

NAMES = "abcd"
CALM = [0.9] * 100


def site(name, *, mbit=30.0, accuracies=None):
    """A site that completes a round every ten seconds with all others, of 90 % if not told."""
    others = frozenset(f"id-{other}" for other in NAMES if other != name)
    record = Record(name, mbit, f"id-{name}")
    for number, at in enumerate(range(10, 401, 10), 1):
        accuracy = (accuracies or {}).get(at, 0.9)
        record.rounds.append(Round(at, number, accuracy, others))
    return record


def event(name, *, kind="cut", began=100.0, ended=200.0, away=True):
    return Event(kind, (name,), began, ended, away)


def without(records, name, until):
    """The same rounds, but nobody mixes this site's model between 100 and `until`."""
    for record in records:
        for index, seen in enumerate(record.rounds):
            if 100 < seen.at < until and record.name != name:
                partners = seen.partners - {f"id-{name}"}
                record.rounds[index] = Round(seen.at, seen.number, seen.accuracy, partners)
    return records


def test_a_site_that_returns_with_its_accuracy_breaks_nothing():
    records = without([site(name) for name in NAMES], "a", 215)
    assert broken(records, [event("a")], CALM, 400.0) == []


def test_whoever_loses_accuracy_after_a_return_is_named_with_the_event():
    bad = {at: 0.18 for at in range(210, 300, 10)}
    records = [site("a"), site("b", accuracies=bad)]
    (sentence,) = broken(records, [event("a")], CALM, 400.0)
    assert sentence == "b fell from 90.0% to 18.0% within 180 s after the end of: cut at a"


def test_a_site_that_is_in_trouble_itself_may_lose_accuracy():
    bad = {at: 0.5 for at in range(230, 300, 10)}
    records = [site("a"), site("b", accuracies=bad)]
    own = event("b", began=220.0, ended=300.0)
    assert broken(records, [event("a"), own], CALM, 400.0) == []


def test_one_bad_round_is_no_loss():
    records = [site("a"), site("b", accuracies={210: 0.18})]
    assert broken(records, [event("a")], CALM, 400.0) == []


def test_a_late_return_is_named_and_a_slow_line_has_the_time_of_one_transfer():
    for mbit, until, is_late in ((30.0, 240, True), (3.5, 235, False), (3.5, 245, True)):
        records = without([site(name, mbit=mbit) for name in NAMES], "a", until)
        assert bool(broken(records, [event("a")], CALM, 400.0)) == is_late


def test_a_site_that_never_returns_would_need_a_command():
    records = without([site(name) for name in NAMES], "a", 1e9)
    (sentence,) = broken(records, [event("a")], CALM, 400.0)
    assert "a command would be needed" in sentence


def test_the_accuracy_at_the_end_is_compared_at_the_same_round():
    records = [site(name) for name in NAMES]
    better_later = [0.9] * 40 + [0.99] * 60
    assert broken(records, [], better_later, 400.0) == []
    (sentence,) = broken(records, [], [0.95] * 40, 400.0)
    assert "90.0%" in sentence
    assert "95.0%" in sentence


def test_memory_counts_from_the_eleventh_minute_of_each_process():
    record = Record("a", 30.0)
    for pid, minute in itertools.product((1, 2), range(30)):
        grown = 5 * min(minute, 10) + (minute if pid == 2 else 0)
        record.memory.append((60.0 * minute + 1800 * pid, pid, 60 + grown))
    assert growth_mb(record) == 17
    record.memory.append((60.0 * 90, 3, 500.0))  # too short to tell
    assert growth_mb(record) == 17


def test_the_seed_chooses_the_sites_and_each_event_hits_one_that_can_bear_it():
    for seed in range(20):
        events, disk, clock = plan(8, seed)
        sites = {event.kind: event.sites for event in events}
        assert sites["full disk"] == (disk,)
        assert sites["wrong clock"] == (clock,)
        assert sites["visit of a stranger"] == (8,)
        assert len(sites["cut into halves"]) == 4
        single = [event.sites for event in events if len(event.sites) == 1]
        assert len(set(single)) == len(single)
    assert plan(8, 1) != plan(8, 2)


def test_a_message_from_before_a_crash_is_no_return():
    records = without([site(name) for name in NAMES], "a", 300)
    records[0].rounds = [one for one in records[0].rounds if not 99 < one.at < 290]
    assert back_after_s(records, event("a", began=99.0, ended=99.0, away=False)) == 201
