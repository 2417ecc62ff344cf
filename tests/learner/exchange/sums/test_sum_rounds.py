"""Rounds of learners with secure aggregation."""

import dataclasses

import pytest
import torch
from torch import nn

from learner.exchange.sums.repeats import longest_fresh_span, why_repeated
from learner.job.plans import Turn
from learner.protocol import messages, sums
from learner.session import background_files
from learner.session.pauses import Pauses
from tests.learner.exchange.sums.members import add_up, but, ordinary, run_round, secure_job
from tests.learner.test_fine_tuning import case, job_of  # noqa: F401
from tests.tiny_bases import own_caches  # noqa: F401

ALGORITHMS = ["dpsgd", "qg-dsgdm", "gossip-nesterov"]
WHOLE = {"local_steps": 1, "batch_size": 1000}  # every step takes all records


def normed(input_shape, classes):
    layers = nn.Linear(64, 8), nn.BatchNorm1d(8), nn.ReLU(), nn.Linear(8, classes)
    return nn.Sequential(nn.Flatten(), *layers)


def pretrained(input_shape, classes):
    """Its weights do not follow the job's seed."""
    with torch.random.fork_rng():
        torch.manual_seed(0)
        return nn.Sequential(nn.Flatten(), nn.Linear(64, 16), nn.ReLU(), nn.Linear(16, classes))


NORMED = {"name": f"{__name__}:normed"}


def cosine(a, b):
    return float(torch.cosine_similarity(a, b, 0))


@pytest.mark.parametrize("name", ALGORITHMS)
def test_the_joint_model_is_that_of_unmasked_averaging(members, name):
    job = secure_job(algorithm={"name": name}, training=WHOLE, model=NORMED)
    secure, plain, weights = members(job), members(ordinary(job), run="plain"), [1, 2, 5]
    for round in range(1, 5):
        run_round(secure, round, weights)
        sent = [member.call(messages.RunLocal(round))[1] for member in plain]
        for at, member in enumerate(plain):
            others = tuple(weight / 8 for weight in but(weights, at))
            member.ask(messages.Mix.of_whole(round, weights[at] / 8, others), *but(sent, at))
        assert all(torch.equal(member.x, secure[0].x) for member in secure)
        torch.testing.assert_close(secure[0].x, plain[0].x, atol=1e-5, rtol=1e-4)


@pytest.mark.parametrize("wire", ["fp32", "bf16"])
@pytest.mark.parametrize("name", [*ALGORITHMS, "scaffold"])
def test_a_member_that_joins_late_without_momentum_has_the_same_bits(members, name, wire):
    job = secure_job(algorithm={"name": name}, gossip={"wire": wire}, model=NORMED)
    *first, late = everybody = members(job, 4)
    for round in (1, 2):
        run_round(first, round)
    late.train(1)  # its open update goes with its model
    late.ask(messages.Bootstrap(2, (1.0,)), first[0].snapshot().numpy().tobytes())
    assert late.digest() == first[0].digest()
    for round in (3, 4):
        before = late.digest()
        run_round(everybody, round)
        assert len({member.x.numpy().tobytes() for member in everybody}) == 1
        assert {member.digest() for member in everybody} == {late.digest()} != {before}


@pytest.mark.parametrize("trained", ["head", "adapters"])
def test_frozen_weights_stay_as_they_are(members, trained):
    group = members(secure_job(model={"name": f"{__name__}:pretrained", "trained": trained}))
    layout, before = group[0].trainer.layout, group[0].x
    run_round(group, 1)
    sent = layout.dimension - layout.fixed
    assert len(group[0].snapshot(1)) == sent < layout.dimension
    assert torch.equal(group[1].x[sent:], before[sent:])
    assert torch.equal(group[1].x, group[0].x)
    assert not torch.equal(group[0].x, before)


@pytest.mark.parametrize("trained", ["head", "adapters", "all"])
@pytest.mark.parametrize("case", ["pictures"], indirect=True)
def test_a_pretrained_base_gives_features_or_is_fine_tuned(members, case, trained):  # noqa: F811
    job = job_of(case, trained, privacy={"secure_aggregation": True})
    group = members(job)
    start = group[0].x
    run_round(group, 1)
    group[0].train(2)
    group[0].ask(messages.SaveCheckpoint())
    group[0] = group[0].restarted()
    run_round(group, 2)
    assert len({member.x.numpy().tobytes() for member in group}) == 1
    assert not torch.equal(group[0].x, start)


def test_outer_momentum_has_no_members_own_updates(members):
    group = members(secure_job(algorithm={"name": "gossip-nesterov"}))
    for round in (1, 2, 3):
        run_round(group, round)
    first, *others = (member.algorithm.memory["momentum"] for member in group)
    assert first.any()
    assert all(torch.equal(first, other) for other in others)


def test_private_steps_are_summed_and_never_repeat(members):
    privacy = {"mechanism": "records", "epsilon": 8.0}
    group = members(secure_job(privacy=privacy, training=WHOLE | {"rounds": 5}))
    for member in group:
        member.ask(messages.ScheduleNoise(1, (), 0.0, 1e-5))
    run_round(group, 1)
    assert [(member.offer.counts, member.offer.repeats) for member in group] == [(True, "")] * 3
    assert torch.equal(group[0].x, group[2].x)


def test_rounds_by_the_clock_are_summed_also_after_a_discarded_one(members, monkeypatch):
    monkeypatch.setattr(Pauses, "worked_s", 1.0)  # the first step takes the whole round
    job = secure_job()
    group = members(
        dataclasses.replace(job, training=dataclasses.replace(job.training, round_s=1.0))
    )
    start = group[0].x
    group[0].train(1, effective_steps=3)
    group[0].discard(1)
    run_round(group, 1, effective_steps=3)
    assert [(member.done.steps, member.done.effective_steps) for member in group] == [(1, 3)] * 3
    assert torch.equal(group[0].x, group[1].x)
    assert not torch.equal(group[0].x, start)


def test_a_resting_member_adds_zeros_and_does_not_count(members):
    group = members(secure_job())
    terms = [group[0].train(1, rests=True), *(member.train(1) for member in group[1:])]
    assert [member.offer.counts for member in group] == [False, True, True]
    mean = torch.stack([member.x for member in group]).mean(0)
    add_up(group, 1, terms)
    torch.testing.assert_close(group[0].x, mean)


# An update is masked once.


def test_an_update_is_masked_once(members):
    group = members(secure_job(), 4)
    terms = [member.train(1) for member in group]
    assert group[0].ask(sums.OfferSum(1)).key == terms[0].key
    group[0].mask(1, terms)
    for again in (terms, terms[:3]):
        reply, sent = group[0].call(sums.Mask(1, "run", tuple(again)))
        assert (reply.problem, sent) == ("this update has been masked before", b"")
    assert group[0].train(1).key != terms[0].key


@pytest.mark.parametrize("way", ["discard", "next RunLocal", "restore"])
@pytest.mark.parametrize("name", ALGORITHMS)
def test_after_a_failed_sum_nothing_of_the_own_steps_is_repeated(members, name, way):
    optimizer = {"momentum": 0.9} if name != "gossip-nesterov" else {"name": "adam", "lr": 0.01}
    group = members(secure_job(algorithm={"name": name}, optimizer=optimizer, model=NORMED))
    run_round(group, 1)
    member, joint, memory = group[0], group[0].x, dict(group[0].algorithm.memory)
    member.train(2)
    first = member.x - joint
    if way == "discard":
        member.discard(2)
    elif way == "restore":
        member.ask(messages.SaveCheckpoint())
        member = member.restarted()
        assert member.ready.round == 1
    if way != "next RunLocal":
        assert torch.equal(member.x, joint)
        torch.testing.assert_close(member.algorithm.memory, memory, atol=0, rtol=0)
        assert not [key for key in member.trainer.state() if key.startswith("optimizer.")]
    member.train(2)
    assert (member.done.steps, member.offer.digest) == (2, group[1].digest())
    assert (member.x - joint - first).norm() > 0.02 * first.norm()


def test_the_same_job_draws_other_batches_in_each_learner(members):
    (one,), (again,) = members(secure_job(), 1), members(secure_job(), 1, run="again")
    start = one.x
    assert torch.equal(again.x, start)
    one.train(1), again.train(1)
    assert cosine(one.x - start, again.x - start) < 0.99


@pytest.mark.parametrize(
    ("training", "repeats"),
    [({}, False), (WHOLE, True), ({"local_steps": 21}, True), ({"local_steps": 10}, False)],
)
def test_a_round_that_draws_about_all_records_says_that_it_would_repeat(members, training, repeats):
    (member,) = members(secure_job(training=training), 1)
    member.train(1)
    assert ("would give about the same update" in member.offer.repeats) == repeats


@pytest.mark.parametrize("way", ["discard", "crash", "submitted again"])
def test_a_repeated_update_is_masked_for_the_same_members_only(members, way):
    job = secure_job(training=WHOLE)
    group = members(job, 4)
    terms = [member.train(1) for member in group]
    member = group[0]
    member.mask(1, terms)
    if way == "crash":
        member = member.restarted()
    elif way == "submitted again":
        (member,) = members(job, 1, run="again")
    reply, sent = member.call(sums.Mask(1, "run", (member.train(1), *terms[1:3])))
    assert ("nearly the same update" in reply.problem, sent) == (True, b"")
    member.discard(1)
    member.mask(1, [member.train(1), *terms[1:]])


# What other members send.


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        ({"key": bytes(32)}, "public key is invalid"),
        ({"key": b"short"}, "public key is invalid"),
        ({"weight": float("nan")}, "weight is out of range"),
        ({"exponents": (2**40, 0)}, "exponent is out of range"),
    ],
)
def test_a_bad_term_fails_the_round_and_the_next_one_works(members, change, problem):
    group = members(secure_job())
    start, terms = group[0].x, [member.train(1) for member in group]
    bad = (*terms[:2], dataclasses.replace(terms[2], **change))
    reply, sent = group[0].call(sums.Mask(1, "run", bad))
    assert (problem in reply.problem, sent) == (True, b"")
    assert "masked before" in group[0].ask(sums.Mask(1, "run", tuple(terms))).problem
    assert isinstance(group[0].call(messages.Mix.of_whole(1, 1.0, ()))[0], messages.Failed)
    group[0].discard(1)
    assert torch.equal(group[0].x, start)
    run_round(group, 1)


@pytest.mark.parametrize("other", ["run", "joint model", "size", "count"])
def test_shares_of_another_sum_fail_the_round(members, other):
    group = members(secure_job())
    if other == "joint model":
        group[2].ask(messages.Bootstrap(0, (1.0,)), (group[2].x + 1).numpy().tobytes())
    terms = [member.train(1) for member in group]
    runs = ["run", "run", "other" if other == "run" else "run"]
    shares = [member.mask(1, terms, run)[0] for member, run in zip(group, runs, strict=True)]
    given = {"size": [shares[1], shares[2][4:]], "count": [shares[1]]}.get(other, shares[1:])
    reply, sent = group[0].call(sums.AddShares(1), *given)
    assert (bool(reply.problem), sent) == (True, b"")


def test_a_slice_that_does_not_end_with_zeros_fails_the_round(members):
    group = members(secure_job())
    terms = [member.train(1) for member in group]
    shares = [member.mask(1, terms)[0] for member in group]
    group[0].ask(sums.AddShares(1), b"".join(shares[1:]))  # small parts arrive as one
    assert "do not cancel" in group[0].ask(sums.OpenSum(1), *shares[1:]).problem
    assert isinstance(group[0].call(messages.Mix.of_whole(1, 1.0, ()))[0], messages.Failed)


def test_an_ordinary_job_has_no_sums(members):
    (member,) = members(ordinary(secure_job()), 1)
    assert "needs privacy.secure_aggregation" in member.call(sums.OfferSum(1))[0].message.text


def test_scaffold_keeps_its_correction_over_a_turn_of_several_rounds(members):
    group = members(secure_job(algorithm={"name": "scaffold"}))
    run_round(group, 1)
    correction = group[0].algorithm.memory["correction"].clone()
    group[0].train(9, turn=Turn(span=8))
    assert correction.any()
    assert group[0].algorithm.memory["correction"].equal(correction)


@pytest.mark.parametrize(
    ("records", "span"),
    [(125, 100), (126, 1), (250, 1), (251, 2), (1000, 4), (1001, 8), (10**6, 100)],
)
def test_the_longest_turn_of_a_plan_does_not_repeat(records, span):
    """A round draws 100 records. With 125, it repeats already."""
    assert longest_fresh_span(records=records, drawn_each_round=100) == span
    repeats = why_repeated(secure_job(), records=records, drawn=100 * span)
    assert bool(repeats) == (records == 125)


def test_a_question_about_a_pending_file_does_not_copy_the_model(members, monkeypatch):
    """The daemon asks four times a second, also while the member has its own update."""
    monkeypatch.setattr(background_files, "MIN_BACKGROUND_BYTES", 0)
    member, *_ = members(secure_job())
    member.train(1)
    saved = member.ask(messages.SaveCheckpoint(in_background=True))
    copies = []
    monkeypatch.setattr(member.trainer, "put", copies.append)
    member.ask(messages.CheckFile(saved.pending))
    member.learner.close()
    assert not copies
