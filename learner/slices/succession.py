"""Makes the first head of a history, and the head that follows an entry.

The next head is a pure function of the entry. So all members have the same plan without any note.

The reducers' rates say how the members' lines compare. How fast they are follows from the time that
the last exchanges took. A small change arrives in one piece, so its own time says little.

Each entry brings new reducers and bits. The span and the fragments change only between turns.

A history ends with the run, and when whole models are better: the lines have become quick, a member
wants them, or no member has a link to all others for long.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from statistics import median_high, median_low

from msgspec.structs import replace as replace_fields

from learner.job import damping
from learner.job.member_state import MemberState, credible, rate_of
from learner.job.planning import ENOUGH_BITS, Owner, Plan, Workload, last_bits
from learner.job.plans import Turn, may_stream, next_turn, plan_turn
from learner.job.sections.plan import MAX_BITS
from learner.job.settings import Job
from learner.job.streaming import MIN_WEIGHTS, Stream, stream_of
from learner.slices.assignment import SLOW_SHARE, assign
from learner.slices.history import Entry, Head, Member, Report, count_parts, digest_of
from learner.slices.training import in_parts_after


@dataclass(frozen=True, slots=True)
class Terms:
    """What all members of a run know alike."""

    job: Job
    workload: Workload
    sliced_weights: int  # the exchanged weights without buffers

    @property
    def part_count(self) -> int:
        """The number of the model's parts."""
        return count_parts(self.sliced_weights)

    @property
    def can_stream(self) -> bool:
        """Whether the job and the model allow streaming."""
        return may_stream(self.job) and self.sliced_weights >= MIN_WEIGHTS


def joined(reports: Collection[Report]) -> Report:
    """Combine several members' reports. All wait for the slowest, so its times count."""
    latency_s = _latency_s(reports, max)
    limits = (report.max_partners for report in reports if report.max_partners is not None)
    return Report(
        steps_s=max(report.steps_s for report in reports),
        work_s=max(report.work_s or report.whole_work_s for report in reports),
        whole_work_s=max(report.whole_work_s for report in reports),
        damping=damping.agreed(report.damping for report in reports),
        follows_plan=all(report.follows_plan for report in reports),
        wants_whole=any(report.wants_whole for report in reports),
        lacks_link=any(report.lacks_link for report in reports),
        # The member that ends its steps last waits for the lines alone.
        speed=max(report.speed for report in reports),
        latency_s=latency_s,
        max_partners=None if latency_s is None else min(limits, default=None),
    )


def report_in(entry: Entry) -> Report:
    """Combine the reports of all contributors. Each reducer has heard the same times, so one
    faulty reducer cannot raise their median."""
    reports = [result.header.report for result in entry.results.values()] or [Report()]
    return replace_fields(
        joined(reports),
        steps_s=median_low(report.steps_s for report in reports),
        work_s=median_low(report.work_s for report in reports),
        whole_work_s=median_low(report.whole_work_s for report in reports),
        latency_s=_latency_s(reports, median_low),
    )


def _latency_s(
    reports: Collection[Report], combine: Callable[[list[float]], float]
) -> float | None:
    """Return None unless all can stream."""
    known = [report.latency_s for report in reports if report.latency_s is not None]
    return combine(known) if len(known) == len(reports) else None


def first_head(
    terms: Terms, states: Mapping[str, MemberState], *, me: str, turn: Turn, training: int
) -> Head | None:
    """Plan a history with the members that have told their `states` for this peer's exchange.
    Return None if they send whole models. `founded` completes the head.

    `turn` is the one that has just been trained, and `training` the count of this peer's model
    before it (`learner.slices.training`).
    """
    states = {member: state for member, state in states.items() if state.round == states[me].round}
    states = credible(states)
    round = states[me].round - turn.span
    rates = {member: rate_of(member, states.values()) for member in states}
    rates = {member: rate for member, rate in rates.items() if rate < math.inf}
    report = joined([_report_of(member_state) for member_state in states.values()])
    reach = {member: len(member_state.partners) for member, member_state in states.items()}
    everyone = set(states).union(*(state.partners for state in states.values()))
    if _needs_whole(report, reach, len(everyone)):
        return None
    reducers = _assign(terms, reach, rates, before=[""] * terms.part_count)
    rounds_left = terms.job.training.rounds - states[me].round
    members = sorted(states)
    plan, _ = _plan(terms, members, reducers, rates, report, turn, rounds_left=rounds_left)
    # A streamed entry has one fragment. So if the history begins with the model of a founder that
    # is behind, another's lead would be only in its script for a turn, and a restart would lose it.
    are_level = len({state.training for state in states.values()}) == 1
    stream = None
    if plan.fragments > 1 and rounds_left and are_level:
        # The turn's steps are done, as if by the last leg.
        stream = Stream(plan.fragments, plan.fragments, drains=False, position=plan.fragments - 1)
    bits = dict(zip(members, plan.bits, strict=False))
    head = _head(terms, round, turn, stream, dict.fromkeys(members, 0), bits, reducers, rates)
    return replace_fields(head, training=training * terms.part_count) if head.is_open else None


def founded(head: Head, *, state: str) -> Head:
    """Complete a first head with the digest of its founder's joint state."""
    return _sealed(replace_fields(head, state=state), results="")


def next_head(terms: Terms, entry: Entry, *, state: str) -> Head:
    """Return the head after an entry, which has led to the joint state with the digest `state`."""
    last = entry.head
    weights: dict[str, int] = {}
    reach: dict[str, int] = {}
    measured = defaultdict(list)
    for _, result in sorted(entry.results.items()):
        for member in result.header.contributors:
            weights[member.name] = max(member.weight, weights.get(member.name, 0))
            reach[member.name] = member.reach
            if member.rate:
                measured[member.name].append(member.rate)
    # One reducer's slow line makes all senders look slow, so take the median.
    rates = {member: float(median_high(values)) for member, values in measured.items()}
    report = report_in(entry)

    members = sorted(weights)
    rounds_left = terms.job.training.rounds - last.next_round
    plan = Plan()
    reducers: list[str] = []
    turn = Turn()
    if members:
        before = [last.reducers[number] for number in last.parts]
        reducers = _assign(terms, _candidates(entry, reach), rates, before=before)
        plan, turn = _plan(
            terms, members, reducers, rates, report, last.turn, rounds_left=rounds_left
        )
    if members and _needs_whole(report, reach, len(members)):
        plan = Plan()
        turn = next_turn(terms.job, plan, overlap=last.turn.overlap, rounds_left=rounds_left)
    bits = dict(zip(members, plan.bits, strict=False))
    stream = None
    if last.stream is not None and entry.round == last.round:  # the turn goes on
        turn = last.turn
        stream = last.stream.following()
        bits = bits or dict.fromkeys(members, last.bits)
    elif not rounds_left:
        bits = {}
    elif bits and plan.fragments > 1:
        drains = turn.span == rounds_left
        stream = stream_of(plan.fragments, span=turn.span, planned_span=plan.rounds, drains=drains)
    weights = dict(sorted(weights.items()))
    head = _head(terms, entry.round, turn, stream, weights, bits, reducers, rates)
    head = replace_fields(head, parent=last.digest, state=state, training=in_parts_after(entry))
    return _sealed(head, results=entry.step.results)


def _report_of(state: MemberState) -> Report:
    return Report(
        state.times.steps_s,
        state.times.work_s,
        state.times.whole_work_s,
        follows_plan=state.follows_plan,
        wants_whole=state.wants_whole or state.lacks_kernels,
        lacks_link=state.lacks_link,
        latency_s=state.latency_s,
        max_partners=state.max_partners,
    )


def _needs_whole(report: Report, reach: Mapping[str, int], member_count: int) -> bool:
    """Without a member that reaches all others, some changes would never be counted."""
    return report.wants_whole or (report.lacks_link and max(reach.values()) < member_count - 1)


def _candidates(entry: Entry, reach: Mapping[str, int]) -> Mapping[str, int]:
    """Return the contributors that may reduce, as equally well linked: those that were members
    before too, and have not just failed as reducers. So a member that comes and goes costs no
    slice.

    If none of them is linked well enough, return all contributors, each with its own reach.
    """
    failed = {entry.head.reducers[number] for number in entry.step.skipped}
    steady = (reach.keys() & entry.head.members.keys()) - failed
    best_reach = max(reach.values())
    # Only a member that reaches as many as the best-linked one can count all changes.
    chosen = {member for member in steady if reach[member] == best_reach}
    if reach.keys() != entry.head.members.keys():
        # Some have told their reach before a member came or went, so a lower one proves nothing.
        # If it was right, the next exchange without such a change shows it.
        chosen |= steady.intersection(entry.head.reducers)
    return dict.fromkeys(chosen, best_reach) or reach


def _assign(
    terms: Terms, reach: Mapping[str, int], rates: Mapping[str, float], *, before: Sequence[str]
) -> list[str]:
    """A fixed plan gives the same model on any line, so its slices do not follow the rates."""
    return assign(reach, {} if terms.job.plan.is_fixed else rates, before=before)


def _plan(
    terms: Terms,
    members: Sequence[str],
    reducers: Sequence[str],
    rates: Mapping[str, float],
    report: Report,
    last_turn: Turn,
    *,
    rounds_left: int,
) -> tuple[Plan, Turn]:
    """Return the plan, with the bits of each member's changes; and the next turn."""
    count = len(members)
    times = Owner(report.steps_s, report.work_s, whole_work_s=report.whole_work_s)
    usual_rate = median_high(rates.values() or [math.inf])
    owners = []
    for member in members:
        # A member gets its slice from each other member, and then sends it to each. One with a
        # small slice has to send its changes and to get the results instead.
        share = max(reducers.count(member) / len(reducers), 1 / count)
        owners.append(replace(times, rate=rates.get(member, usual_rate), saving=1 / (2 * share)))
    workload = replace(
        terms.workload,
        latency_s=report.latency_s if terms.can_stream else None,
        max_partners=report.max_partners,
    )
    plan_for = partial(
        plan_turn,
        terms.job,
        workload,
        follows_plan=report.follows_plan,
        overlap=last_turn.overlap,
        rounds_left=rounds_left,
    )
    plan, turn = plan_for(owners)
    if report.speed and rates:
        # A short wait may be a burst of a limited line. It ends no history, unless the rates agree.
        finest = replace(plan, bits=(MAX_BITS,) * len(plan.bits))
        factor = report.speed / min(owner.speed(terms.workload) for owner in owners)
        plan, turn_by_speed = plan_for([replace(each, rate=factor * each.rate) for each in owners])
        if plan.bits or finest.fragments == 1:  # otherwise the fragments need the longer turn
            turn = turn_by_speed
        if not plan.bits:
            plan = finest
    return plan, turn


def _head(
    terms: Terms,
    round: int,
    turn: Turn,
    stream: Stream | None,
    weights: Mapping[str, int],
    bits: Mapping[str, float],
    reducers: Sequence[str],
    rates: Mapping[str, float],
) -> Head:
    """Build a head without its digests and its training. `reducers` has that of each part."""
    is_last = round + turn.span >= terms.job.training.rounds if stream is None else stream.is_last
    if is_last and stream is not None and not terms.job.plan.is_fixed:
        # All wait for these exchanges, so the bits that have only used idle time do not count.
        bits = {member: last_bits(min(bits[member], ENOUGH_BITS)) for member in bits}
    elif is_last:
        bits = {member: last_bits(bits[member]) for member in bits}
    # The slowest line has to carry the results too, but too few bits there would harm all owners.
    planned = list(bits.values()) or [0.0]
    result_bits = max(min(planned), min(ENOUGH_BITS, median_low(planned)))
    names = sorted(set(reducers))
    return Head(
        digest="",
        parent="",
        state="",
        round=round,
        training=0,
        members={member: Member(weights[member], bits.get(member, 0.0)) for member in weights},
        reducers=tuple(names),
        parts=tuple(map(names.index, reducers)),
        bits=result_bits,
        turn=turn,
        slowest=_slowest(rates),
        stream=stream,
    )


def _slowest(rates: Mapping[str, float]) -> str:
    """Return the member whose line is slow beside each of the others, or ''."""
    ranked = sorted(rates, key=rates.__getitem__)
    is_clear = len(ranked) > 1 and rates[ranked[0]] < SLOW_SHARE * rates[ranked[1]]
    return ranked[0] if is_clear else ""


def _sealed(head: Head, *, results: str) -> Head:
    return replace_fields(head, digest=digest_of([head, results]))
