"""The arithmetic of a sliced exchange, command by command."""

import msgspec
import numpy
import pytest
import torch

from learner.exchange.sliced.reducer import Reducer
from learner.exchange.sliced.slice_code import _Encoded
from learner.lab import build
from learner.protocol.rounds import Contribution, Mix
from learner.protocol.slices import (
    EncodeSlices,
    EntryLayout,
    FoundHistory,
    GiveJointState,
    ReduceSlice,
    TakeJointState,
)
from learner.slices.commands import encoded_event
from tests.learner.lab import test_planned
from tests.learner.lab.test_planned import after_steps

pytestmark = pytest.mark.quick
planned = test_planned.planned
PARTS = (0, 1)
BITS = 8.0


class Members:
    """Three members after their first turn, with their changes of two slices."""

    def __init__(self, job, prepare=lambda members: None):
        self.algorithms = build(job).peer_batches[:3]
        self.start = self.algorithms[0].x.clone()
        self.exchanges = [after_steps(algorithm) for algorithm in self.algorithms]
        self.trained = torch.cat([algorithm.x for algorithm in self.algorithms])
        prepare(self)
        command = EncodeSlices(PARTS, BITS, is_last=False)
        answers = [exchange.sliced.answer(command, ()) for exchange in self.exchanges]
        self.changes = [list(encoded_event(*answer).payloads) for answer in answers]

    def reduce(self, number, senders=(0, 1, 2), weights=None, absent_weight=0):
        changes = tuple(self.changes[sender][number] for sender in senders)
        weights = weights or (1,) * len(senders)
        sizes = tuple(map(len, changes))
        command = ReduceSlice(PARTS, number, BITS, sizes, weights, absent_weight)
        return self.exchanges[number].sliced.answer(command, changes)

    def apply(self, member, results, counted=(0, 1), judged=()):
        layout = EntryLayout(PARTS, tuple(results), counted, tuple(map(len, judged)), 1 / 3)
        others = tuple(Contribution(str(n), 0, size_bytes=len(results[n])) for n in results)
        command = Mix(1, Contribution("", 0), others, entry=layout)
        return self.exchanges[member].apply(command, (*results.values(), *judged))

    def move(self, member):
        return (self.algorithms[member].x - self.start)[0]

    def remainder(self, member):
        return self.algorithms[member].memory["remainder"][0]

    @property
    def steps(self):
        return self.trained - self.start


def is_near(first, second):
    return (first - second).norm() < 0.05 * second.norm()


@pytest.fixture
def members(planned):
    return Members(planned(algorithm={"name": "scaffold"}))


def test_each_change_gets_its_senders_weight(members):
    results = {number: members.reduce(number, weights=(1, 3, 6))[1] for number in PARTS}
    completed = members.apply(0, results)
    assert is_near(members.move(0), torch.tensor([0.1, 0.3, 0.6]) @ members.steps)
    mean = members.trained.mean(0)
    distance = (members.trained - mean).square().sum(1).mean().sqrt() / mean.norm()
    assert completed.distance == pytest.approx(float(distance), rel=0.05)


def test_a_change_that_is_not_counted_stays_whole_and_keeps_its_weight(members):
    results = {number: members.reduce(number, (0, 1), absent_weight=1)[1] for number in PARTS}
    members.apply(2, results, counted=())
    assert is_near(members.move(2), members.steps[:2].sum(0) / 3)
    torch.testing.assert_close(members.remainder(2), members.steps[2])


def test_a_skipped_slice_stays_as_it_was_at_all_members(members):
    results = {1: members.reduce(1)[1]}
    members.reduce(0)
    for member in range(3):
        members.apply(member, results, counted=(1,))
        half = len(members.move(member)) // 2
        assert not members.move(member)[:half].any()
        assert members.move(member).equal(members.move(0))
        torch.testing.assert_close(members.remainder(member)[:half], members.steps[member, :half])
    assert not members.exchanges[0].sliced._whole.reducer._of_changes
    assert members.exchanges[1].sliced._whole.reducer._of_changes


def test_shrunk_remainders_take_half_the_memory_and_are_still_sent(planned):
    def remainders_after_two_results(between):
        members = Members(planned(algorithm={"name": "scaffold"}))
        reducer = members.exchanges[0].sliced._whole.reducer
        members.reduce(0)
        between(reducer)
        kept = [*reducer._of_changes.values(), *reducer._of_trackers.values()]
        members.reduce(0)
        after = [*reducer._of_changes.values(), *reducer._of_trackers.values()]
        return sum(values.nbytes for values in kept), numpy.concatenate(after)

    exact_bytes, exact = remainders_after_two_results(lambda reducer: None)
    shrunk_bytes, shrunk = remainders_after_two_results(Reducer.shrink)
    _, forgotten = remainders_after_two_results(Reducer.forget)
    assert 2 * shrunk_bytes == exact_bytes > 0
    # The median, because a rounded value may get the next level.
    assert numpy.median(abs(shrunk - exact)) < numpy.median(abs(forgotten - exact)) / 20


def changed(payload, **fields):
    encoded = msgspec.msgpack.decode(payload, type=_Encoded)
    fields = {name: change(getattr(encoded, name)) for name, change in fields.items()}
    return msgspec.msgpack.encode(msgspec.structs.replace(encoded, **fields))


def with_nan(coded):
    units = numpy.full(len(coded.units) // 4, numpy.nan, "f4").tobytes()
    return msgspec.structs.replace(coded, units=units)


def with_summary(**fields):
    return lambda payload: changed(
        payload, summary=lambda old: msgspec.structs.replace(old, **fields)
    )


def with_huge_factors(tracker):
    factors, rest = tracker
    return numpy.full(len(factors) // 4, 1e9, "f4").tobytes(), rest


DAMAGES = [
    lambda payload: changed(payload, tracker=with_huge_factors),
    lambda payload: payload[:-9],
    lambda payload: changed(payload, changes=with_nan),
    lambda payload: changed(payload, bounds=lambda bounds: bounds[:-4]),
    lambda payload: b"\x96" + bytes(payload[1:]) + b"\x91" * 12_000 + b"\x00",
    with_summary(has_tracker=1e6),
    with_summary(log_norm=1000.0),
    with_summary(spread=float("nan")),
]


@pytest.mark.parametrize("damage", [*DAMAGES, with_summary(log_norm=-80.0)])
def test_a_reducer_leaves_out_an_invalid_change(members, damage):
    members.changes[1][0] = damage(members.changes[1][0])
    reply, result = members.reduce(0)
    assert reply.rejected == (1,)
    members.apply(0, {0: result})
    half = len(members.move(0)) // 2
    assert is_near(members.move(0)[:half], members.steps[[0, 2], :half].mean(0))


@pytest.mark.parametrize("damage", DAMAGES)
def test_an_invalid_result_counts_as_skipped(members, damage):
    results = {number: members.reduce(number)[1] for number in PARTS}
    assert members.apply(0, results | {0: damage(results[0])}).rejected == ("0",)
    members.apply(1, {1: results[1]}, counted=(1,))
    assert members.exchanges[0].joint.digest == members.exchanges[1].joint.digest
    half = len(members.move(0)) // 2
    torch.testing.assert_close(members.remainder(0)[:half], members.steps[0, :half])


def test_a_judged_partners_changes_give_its_model(members):
    results = {number: members.reduce(number)[1] for number in PARTS}
    judged = members.apply(0, results, judged=members.changes[2]).judged
    assert is_near(judged.message - members.start[0], members.steps[2])


@pytest.mark.parametrize("own_share", [0.0, 0.5])
def test_a_download_drops_the_turn_except_for_the_own_share(members, own_share):
    results = {number: members.reduce(number)[1] for number in PARTS}
    members.apply(0, results)
    digest = members.exchanges[0].joint.digest
    _, state = members.exchanges[0].sliced.answer(GiveJointState(digest), ())
    members.exchanges[2].sliced.answer(TakeJointState(digest, False, own_share), state)
    members.apply(2, {}, counted=())
    assert members.move(2).equal(members.move(0))
    expected = own_share * (members.steps[2] - members.move(0))
    torch.testing.assert_close(members.remainder(2), expected)


def found_with(members, model):
    """Return the digests of the members' joint states."""
    payload = bytearray(model.numpy().tobytes())
    answers = [exchange.sliced.answer(FoundHistory(), payload) for exchange in members.exchanges]
    return {reply.digest for reply, _ in answers}


@pytest.mark.parametrize("takes_head", [False, True])
def test_a_history_that_begins_with_an_earlier_model_has_the_same_mean_and_no_momentum(
    planned, takes_head
):
    def found(members):
        (digest,) = found_with(members, 0.99 * members.start)
        if takes_head:
            for exchange in members.exchanges:
                exchange.sliced.answer(TakeJointState(digest, True, 0.0), bytearray())

    members = Members(planned(algorithm={"name": "scaffold"}), found)
    members.apply(0, {number: members.reduce(number)[1] for number in PARTS})
    assert is_near(members.move(0), members.steps.mean(0))
    assert not members.algorithms[0].memory["momentum"].any()


@pytest.mark.parametrize("model", ["the same", "not finite", "too short"])
def test_a_history_begins_as_usual_if_the_earlier_model_is_of_no_use(members, planned, model):
    models = {
        "the same": members.start,
        "not finite": members.start / 0,
        "too short": members.start[:, :-1],
    }
    job = planned(algorithm={"name": "scaffold"})
    founders = Members(job, lambda founders: found_with(founders, models[model]))
    assert founders.changes == members.changes


def test_a_reducer_names_the_changes_that_are_zeros(members, planned):
    """They are equal at all members, but no sign of the same training."""
    resting = Members(planned(algorithm={"name": "dpsgd"}, optimizer={"lr": 0.0}))
    assert resting.changes[0] == resting.changes[1]
    assert resting.reduce(0)[0].unchanged == (0, 1, 2)
    assert members.reduce(0)[0].unchanged == ()
