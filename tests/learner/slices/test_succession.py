"""The plan that follows from an entry, and the results that make an entry."""

import dataclasses
from collections import Counter
from functools import partial

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from learner.job.member_state import MemberState
from learner.job.planning import Owner
from learner.job.plans import MAX_OWNERS, Turn, workload_of
from learner.job.reading import job_from_table
from learner.slices import codec, commands, events
from learner.slices.assignment import assign
from learner.slices.history import (
    MAX_PARTS,
    Change,
    ChangeHeader,
    Contributor,
    Entry,
    Head,
    Report,
    Result,
    ResultHeader,
    encode,
)
from learner.slices.neighbours import outlook_of
from learner.slices.succession import Terms, first_head, founded, joined, next_head

WEIGHTS = 10**7
JOB = job_from_table({"model": {"name": "script"}, "training": {"rounds": 1000}}, source="test")
TERMS = Terms(JOB, workload_of(JOB, WEIGHTS, 5 * WEIGHTS), WEIGHTS)
LINE = 12_500_000  # bytes a second
REPORT = Report(steps_s=1.0, follows_plan=True)
NEW = [""] * MAX_PARTS


def states_of(names, line=LINE, **fields):
    rates = dict.fromkeys(names, line / (len(names) - 1))
    usual = {"times": Owner(1.0, 0.0), "rates": rates} | fields
    return {
        name: MemberState(1, 0, "", 0, True, {}, False, partners=frozenset(names) - {name}, **usual)
        for name in names
    }


def head_of(names):
    return founded(
        first_head(TERMS, states_of(names), me=names[0], turn=Turn(), training=0), state="first"
    )


def entry_of(head, names=None, *, lines=(), reach=(), report=REPORT, skipped=()):
    names = names or list(head.members)
    others = len(names) - 1
    lines = dict.fromkeys(names, LINE) | dict(lines)
    reach = dict.fromkeys(names, others) | dict(reach)
    contributors = tuple(Contributor(name, 1, reach[name], lines[name] // others) for name in names)
    result = Result(ResultHeader(contributors, report, b""), b"mean")
    return Entry(head, dict.fromkeys(range(len(head.reducers)), result)).without(skipped)


def after(entry, state="next"):
    return next_head(TERMS, entry, state=state)


@pytest.mark.parametrize("me", "ab")
@pytest.mark.parametrize("lead", [0, 1])
def test_a_first_entry_is_streamed_only_if_no_founder_has_a_lead(me, lead):
    states = states_of("ab", latency_s=0.0, training=5)
    states["a"] = dataclasses.replace(states["a"], training=5 + lead)
    head = first_head(TERMS, states, me=me, turn=Turn(), training=states[me].training)
    assert head.is_open
    assert (head.stream is None) == bool(lead)


def test_a_report_without_streaming_has_only_the_fields_of_protocol_25():
    short_of_memory = Report(latency_s=0.0, max_partners=0)
    assert joined([short_of_memory, Report(latency_s=0.0)]).max_partners == 0
    assert len(msgpack.decode(encode(joined([short_of_memory, Report()])))) == 8


def test_the_digest_covers_the_parent_the_results_and_the_state():
    head = head_of("abc")
    entry = entry_of(head)
    header = replace(entry.results[0].header, sha256=b"other")
    heads = [
        after(entry),
        after(entry, state="other"),
        after(entry_of(replace(head, digest="other"))),
        after(Entry(head, entry.results | {0: Result(header, b"other")})),
    ]
    assert len({head.digest for head in heads}) == 4
    assert after(entry) == after(Entry(head, dict(reversed(entry.results.items()))))


def test_training_counts_each_contribution_to_each_part():
    head = head_of("abc")
    assert after(entry_of(head)).training == head.training + 3 * MAX_PARTS
    assert after(entry_of(head, "ab", skipped=[2])).training == head.training + 2 * 64


def test_a_new_history_has_the_training_of_its_model_whatever_its_round_and_founders():
    for names in ("ab", "abcd"):
        head = first_head(TERMS, states_of(names), me="a", turn=Turn(), training=123)
        assert head.training == 123 * MAX_PARTS


def test_of_two_equally_trained_new_histories_that_with_more_founders_wins():
    assert outlook_of(head_of("abcd"), partners=0) > outlook_of(head_of("abc"), partners=0)


def test_a_member_with_nothing_to_add_adds_no_training():
    head = head_of("abc")
    header = entry_of(head).results[0].header
    a, b, c = header.contributors
    result = Result(replace(header, contributors=(a, b, replace(c, weight=0))), b"mean")
    entry = Entry(head, dict.fromkeys(range(3), result))
    assert after(entry).training == head.training + 2 * MAX_PARTS


def test_32_owners_have_the_plan_of_4_or_a_slightly_longer_one():
    few, many = (after(entry_of(head_of([f"{n:02}" for n in range(count)]))) for count in (4, 32))
    assert (few.bits, few.turn.span, many.bits, many.turn.span) == (3.0, 1, 3.0, 2)
    assert Counter(many.parts) == dict.fromkeys(range(32), 3)


@pytest.mark.parametrize(
    ("options", "reducers"),
    [
        ({}, "abcd"),
        ({"lines": {"d": LINE // 5}}, "abc"),
        ({"reach": {"a": 2, "d": 2}}, "bc"),
        ({"skipped": [1]}, "acd"),
        ({"names": "abcde"}, "abcd"),
        ({"names": "abc"}, "abc"),
    ],
)
def test_slow_badly_linked_failed_and_new_members_reduce_nothing(options, reducers):
    head = after(entry_of(head_of("abcd"), **options))
    assert head.reducers == tuple(reducers)
    assert head.slowest == ("d" if "lines" in options else "")


def test_a_new_member_reduces_after_its_second_exchange_if_only_it_reaches_all_others():
    reach = dict.fromkeys("abcd", 3)
    head = after(entry_of(head_of("abcd"), "abcde", reach=reach))
    assert after(entry_of(head, reach=reach)).reducers == ("e",)


@pytest.mark.parametrize("early", ["a", "ab", "abc", "abcd"])
def test_the_reducers_stay_whoever_has_told_its_reach_before_a_latecomer_came(early):
    entry = entry_of(head_of("abc"), "abcd", reach=dict.fromkeys(early, 2))
    assert after(entry).reducers == tuple("abc")


@pytest.mark.parametrize(("skipped", "reducers"), [([3], "abc"), ([0, 3], "bc")])
def test_the_reducers_stay_whoever_has_told_its_reach_before_a_member_left(skipped, reducers):
    entry = entry_of(head_of("abcd"), "abc", reach={"a": 3}, skipped=skipped)
    assert after(entry).reducers == tuple(reducers)


def test_all_reduce_again_as_soon_as_they_reach_a_joiner_that_one_had_seen_first():
    head = after(entry_of(head_of("abc"), reach={"a": 3}))
    assert head.reducers == ("a",)
    assert after(entry_of(head, "abcd")).reducers == tuple("abc")


def test_a_slow_member_reduces_if_only_it_reaches_a_joiner_that_is_not_counted_yet():
    head = after(entry_of(head_of("abc"), lines={"c": LINE // 5}))
    assert head.reducers == ("a", "b")
    assert after(entry_of(head, lines={"c": LINE // 5}, reach={"c": 3})).reducers == ("c",)


def test_a_founder_whose_line_is_not_measured_gets_the_usual_slice_and_bits():
    states = states_of("abc", rates=dict.fromkeys("ab", LINE / 2))
    head = first_head(TERMS, states, me="a", turn=Turn(), training=0)
    assert Counter(head.parts) == dict.fromkeys(range(3), MAX_PARTS // 3)
    assert head.bits_of("c") == head.bits_of("a")


def test_a_fast_member_sends_more_bits_and_a_newcomer_as_many_as_a_result_has():
    head = after(entry_of(head_of("abcd"), lines={"d": LINE // 20}))
    assert head.bits_of("a") > head.bits == head.bits_of("new")


def test_founders_that_lack_a_link_reduce_nothing():
    states = states_of("abcd")
    for name in "ad":
        states[name] = dataclasses.replace(states[name], partners=frozenset("bc"))
    assert first_head(TERMS, states, me="a", turn=Turn(), training=0).reducers == ("b", "c")


@pytest.mark.parametrize("round", [1, 3])
def test_a_member_at_another_round_is_no_founder(round):
    states = {name: dataclasses.replace(state, round=2) for name, state in states_of("abc").items()}
    states["c"] = dataclasses.replace(states["c"], round=round)
    assert first_head(TERMS, states, me="a", turn=Turn(), training=0).members.keys() == {"a", "b"}


def test_a_head_with_too_many_members_has_no_more_slices_than_others_accept():
    head = head_of([f"{n:02}" for n in range(MAX_OWNERS + 1)])
    assert codec.unpack(codec.pack(head, b""), Head)[0] == head


def test_slices_follow_the_lines_but_not_their_noise():
    reach = dict.fromkeys("abc", 2)
    equal = assign(reach, {}, before=NEW)
    assert equal[:6] == list("abcabc")
    assert assign(reach, {"a": 1.1, "b": 1.0, "c": 0.9}, before=equal) == equal
    assert assign(reach, {"a": 1.5, "b": 1.0, "c": 0.65}, before=NEW) == equal
    unequal = assign(reach, {"a": 2.0, "b": 1.0, "c": 1.0}, before=equal)
    assert Counter(unequal) == {"a": 48, "b": 24, "c": 24}
    assert sum(old != new for old, new in zip(equal, unequal, strict=True)) == 16


def test_one_line_of_eight_that_seems_fast_gets_no_double_slice():
    reach = dict.fromkeys("abcdefgh", 7)
    rates = dict.fromkeys(reach, 1.0) | {"a": 2.5}
    assert Counter(assign(reach, rates, before=NEW)) == dict.fromkeys(reach, 12)
    assert Counter(assign(reach, rates | {"b": 2.5}, before=NEW))["a"] > 18


@pytest.mark.parametrize(("fast", "count"), [(2, 18), (2, 22), (6, 32)])
def test_a_few_lines_that_seem_fast_among_many_get_no_double_slices(fast, count):
    reach = {f"{number:02}": count - 1 for number in range(count)}
    rates = {member: 2.0 if int(member) < fast else 1.0 for member in reach}
    assert assign(reach, rates, before=NEW) == assign(reach, {}, before=NEW)


def test_a_double_slice_stays_when_its_line_measures_a_little_slower():
    reach = dict.fromkeys("abc", 2)
    unequal = assign(reach, {"a": 2.1, "b": 1.0, "c": 1.0}, before=NEW)
    assert assign(reach, {"a": 1.9, "b": 1.0, "c": 1.0}, before=unequal) == unequal


def test_the_slices_of_a_fixed_plan_do_not_follow_the_lines():
    job = job_from_table({"model": {"name": "script"}, "plan": {"bits": 3.0}}, source="test")
    head = head_of("abcd")
    entry = entry_of(head, lines={"d": LINE // 5})
    assert next_head(dataclasses.replace(TERMS, job=job), entry, state="next").parts == head.parts


@pytest.mark.parametrize(
    ("options", "is_open"),
    [
        ({"report": replace(REPORT, wants_whole=True)}, False),
        ({"lines": dict.fromkeys("abcd", 1000 * LINE)}, False),
        ({"skipped": range(4)}, False),
        ({"reach": dict.fromkeys("abcd", 2)}, True),
        ({"reach": dict.fromkeys("abcd", 2), "report": replace(REPORT, lacks_link=True)}, False),
        ({"reach": dict.fromkeys("ab", 2), "report": replace(REPORT, lacks_link=True)}, True),
    ],
)
def test_a_history_ends_when_whole_models_are_better(options, is_open):
    assert after(entry_of(head_of("abcd"), **options)).is_open == is_open


@pytest.mark.parametrize("line", [LINE // 100, LINE, 1000 * LINE])
@pytest.mark.parametrize(("wait_s", "span"), [(0.4, 1), (1.4, 3)])
def test_the_measured_wait_decides_the_turn_whatever_the_single_changes_showed(line, wait_s, span):
    report = replace(REPORT, speed=3.0 / wait_s)
    head = after(entry_of(head_of("abcd"), lines=dict.fromkeys("abcd", line), report=report))
    assert (head.bits, head.turn.span) == (3.0, span)


@pytest.mark.parametrize(("line", "bits"), [(LINE, 8.0), (1000 * LINE, 0.0)])
def test_a_short_wait_ends_a_history_only_if_the_rates_agree(line, bits):
    report = replace(REPORT, speed=1e4)
    head = after(entry_of(head_of("abcd"), lines=dict.fromkeys("abcd", line), report=report))
    assert head.bits == bits


def test_a_measured_wait_changes_no_plan_while_no_line_is_measured():
    entry = partial(entry_of, head_of("abc"), lines=dict.fromkeys("abc", 0))
    plain = after(entry())
    waited = after(entry(report=replace(REPORT, speed=3.0)))
    assert (waited.bits, waited.turn) == (plain.bits, plain.turn)


@pytest.mark.parametrize(("work_s", "planned_s"), [(0.0, 2.0), (0.5, 0.5)])
def test_the_work_for_whole_models_stands_in_until_a_member_has_compressed(work_s, planned_s):
    reports = [Report(work_s=0.1), Report(work_s=work_s, whole_work_s=2.0)]
    assert joined(reports).work_s == planned_s


def test_the_member_that_has_waited_least_shows_the_speed_of_the_lines():
    assert joined([Report(speed=2.0), Report(speed=6.0), Report()]).speed == 6.0


def test_the_last_exchange_has_more_bits_and_ends_the_history():
    last = after(entry_of(replace(head_of("abc"), round=998)))
    assert (last.next_round, last.bits) == (1000, 6.0)
    assert not after(entry_of(last)).is_open


def test_one_reducer_cannot_invent_a_slowness():
    entry = entry_of(head_of("abc"))
    header = replace(entry.results[0].header, report=replace(REPORT, steps_s=1e6))
    spoilt = Entry(entry.head, entry.results | {0: Result(header, b"mean")})
    assert after(spoilt).bits == after(entry).bits > 0


@pytest.mark.parametrize(
    "fields", [{"line": 1000 * LINE}, {"wants_whole": True}, {"lacks_kernels": True}]
)
def test_no_history_is_founded_if_whole_models_are_better(fields):
    assert first_head(TERMS, states_of("abc", **fields), me="a", turn=Turn(), training=0) is None


def test_a_result_names_who_has_contributed_and_keeps_a_missing_members_weight():
    head = after(entry_of(head_of("abcd")))
    header = ChangeHeader(REPORT, 3)
    changes = {"a": Change(header, b"a"), "b": Change(header, b""), "c": Change(header, b"nan")}
    reduction = commands.Reduction.of(events.Reduce(head, changes), JOB, me="a", records_of=len)
    assert (reduction.command.weights, reduction.command.absent_weight) == ((1, 1), 1)
    result = reduction.result(b"mean", rejected=[1], rates={})
    entry = Entry(head, {0: result, 1: entry_of(head).results[1]})
    assert entry.shares() == {"a": 0.625, "b": 0.125, "c": 0.125, "d": 0.125}
    assert [entry.slices_counting(name) for name in "abc"] == [(0, 1), (1,), (1,)]


def test_a_larger_slice_counts_more_in_the_shares():
    head = replace(head_of("ab"), parts=(0, 0, 0, 1))
    entry = Entry(head, {0: entry_of(head, "ab").results[0], 1: entry_of(head, "bc").results[1]})
    assert entry.shares() == {"a": 0.375, "b": 0.5, "c": 0.125}


def test_no_member_has_a_share_in_an_entry_to_which_none_has_added():
    result = Result(ResultHeader((Contributor("a", 0, 1, 0),), REPORT, b""), b"")
    assert Entry(head_of("ab"), {0: result}).shares() == {"a": 0.0}


@pytest.mark.parametrize("cut", [slice(0, 3), slice(8, None), slice(0, -1)])
def test_a_damaged_blob_is_refused(cut):
    header = ChangeHeader(REPORT, 3)
    blob = codec.pack(header, b"change")
    assert codec.unpack(blob, ChangeHeader) == (header, b"change")
    with pytest.raises(ValueError, match="header"):
        codec.unpack(blob[cut], ChangeHeader)
