"""Secure aggregation in the laboratory: real masked sums, and who is in them."""

from dataclasses import replace

import pytest
import torch

from learner.errors import LearnerError
from learner.experiments.store.results import Results
from learner.job.wires import with_wire
from learner.lab import Conditions, Federation, Liars, Spec, build, run

COMPLETE = {"gossip": {"topology": "complete"}}
WHOLE = {"batch_size": 120}  # all records of a peer
SMALL_MLP = {"name": "mlp", "options": {"hidden": [5]}}


def with_batch_norm(*_, **__):
    return torch.nn.Sequential(
        torch.nn.Linear(2, 3), torch.nn.BatchNorm1d(3), torch.nn.Linear(3, 2)
    )


@pytest.fixture
def secure(make_job):
    """The small job with secure aggregation."""

    def make(*, privacy=(), **changes):
        privacy = {"secure_aggregation": True, **dict(privacy)}
        return make_job(**COMPLETE, privacy=privacy, **changes)

    return make


def unmasked(job):
    return replace(job, privacy=replace(job.privacy, secure_aggregation=False))


def groups_of(job, **conditions):
    """The members of each round's sum, as digits."""
    peers, found = build(job, conditions=Conditions(**conditions)), []
    for _ in range(job.training.rounds):
        peers.step()
        assert (peers.shared[peers.group] == peers.shared[peers.group[0]]).all()
        found.append("".join(map(str, peers.group)))
    return found


@pytest.mark.gate
@pytest.mark.parametrize(("wire", "least", "most"), [("fp32", 0, 2e-6), ("bf16", 2e-6, 2e-3)])
@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"algorithm": "qg-dsgdm", "optimizer": {"momentum": 0.9}},
        {"algorithm": "gossip-nesterov"},
        {"algorithm": {"weighting": "samples"}, "partition": {"kind": "quantity", "parts": 3}},
        {"model": SMALL_MLP | {"personal": ["head"]}},
        {"model": SMALL_MLP | {"trained": "head", "freezing": 1}},
        {"model": {"name": f"{__name__}:with_batch_norm"}},
        {"privacy": {"mechanism": "records"}},
    ],
    ids=str,
)
def test_the_sums_give_the_unmasked_mean_but_for_their_words(
    secure, changes, wire, least, most, monkeypatch
):
    monkeypatch.setattr(
        "learner.exchange.sums.words.MAX_SMALL_VALUES", 3
    )  # so that some tensors are large
    job = secure(**changes)
    peers, plain = build(with_wire(job, wire)), build(unmasked(job))
    for _ in range(job.training.rounds):
        peers.step()
        plain.step()
    assert least <= float((peers.x - plain.x).norm() / plain.x.norm()) < most
    assert (peers.shared == peers.shared[0]).all()
    assert (peers.x == peers.x[0]).all() == (not job.model.personal)


def test_random_masks_leave_the_same_bits_for_the_same_seed(secure):
    assert torch.equal(run(secure()).models, run(secure()).models)


@pytest.mark.parametrize(("wire", "share"), [("fp32", 16 + 32), ("bf16", 12 + 32)])
def test_a_peer_sends_a_share_and_a_slice_to_each_other_one(secure, wire, share):
    """The model has six values with remainders, and each share ends with 32 bytes of zeros."""
    job = secure(partition={"parts": 3}, training={"merge": "end"})
    outcome = run(with_wire(job, wire))
    assert outcome.bytes_sent == 4 * 2 * 2 * share
    assert (outcome.models_sent, len(outcome.rounds)) == (4, 4)  # no merge follows


@pytest.mark.parametrize(
    ("conditions", "groups"),
    [
        ({"leaves": ((2, 0),), "joins": ((4, 0),)}, "012345 12345 12345 012345"),
        ({"absent": (0, 1, 2), "joins": ((3, 0),)}, "345 345 0345 0345"),
        ({"cuts": ((2, 3, 0, 1),)}, "012345 2345 2345 012345"),
        # A majority of six is four, so these peers wait.
        ({"cuts": ((2, 3, 0, 1, 2),)}, "012345 012345 012345 012345"),
        ({"leaves": ((2, 0), (2, 1), (2, 2)), "joins": ((99, 1),)}, "012345 1345 1345 1345"),
        ({"miss": 1.0}, "012345 012345 012345 012345"),
    ],
)
def test_a_sum_has_those_who_are_there_if_they_are_enough(secure, conditions, groups):
    assert groups_of(secure(), **conditions) == groups.split()


def test_late_peers_are_left_out_and_take_the_joint_model(secure):
    job, conditions = secure(training={"rounds": 8}), {"miss": 0.2}
    assert 4 <= min(map(len, groups_of(job, **conditions))) < 6
    assert not any(one.distance for one in run(job, conditions=Conditions(**conditions)).rounds)


def test_an_absent_peer_adds_nothing_and_returns_to_the_joint_model(secure):
    job, conditions = secure(), Conditions(leaves=((2, 0),), joins=((4, 0),))
    peers = build(job, conditions=conditions)
    peers.keeps_local = True
    peers.step()
    left_with = peers.x[0].clone()
    peers.step()
    assert torch.allclose(peers.x[1], peers.local[1:].mean(0), atol=1e-6)
    peers.step()
    assert torch.equal(peers.x[0], left_with)
    joint = peers.x[1].clone()
    peers.peer_batches[0].trainer.run = lambda steps: None
    peers.step()
    assert torch.equal(peers.local[0], joint)


def test_whole_batches_wait_for_all_members(secure):
    away = {"leaves": ((2, 0),), "joins": ((4, 0),), "miss": 0.5}
    job = secure(training=WHOLE)
    assert groups_of(job, **away) == ["012345"] * 4
    waited = run(job, conditions=Conditions(**away)).models
    assert torch.allclose(waited, run(job).models, atol=1e-6)  # the discarded steps leave nothing


def test_a_slow_line_costs_time_only(secure):
    work = (1.0,) * 5 + (3.0,)
    fast, slow = (build(secure(), conditions=Conditions(work=work, slow=s)) for s in ((), (0,)))
    fast.step()
    slow.step()
    assert (fast.paces.seconds, slow.paces.seconds) == (6, 6 + 5 * 6)
    assert torch.equal(fast.x, slow.x)


@pytest.mark.parametrize(
    ("changes", "given", "words"),
    [
        ({"partition": {"parts": 2}}, {}, "needs 3 members, and there are 2"),
        ({"partition": {"parts": 17}}, {}, "at most 16 members"),
        ({"training": {"local_epochs": 1, "min_peers": 3}}, {}, "training.min_peers = 6"),
        ({}, {"conditions": Conditions(loss=0.1)}, "conditions.loss does not go"),
        ({}, {"conditions": Conditions(one_way_loss=0.1)}, "conditions.one_way_loss does not go"),
        ({}, {"liars": Liars(attack="SignFlipping", each=1)}, "liars are not simulated"),
        (
            {"training": {"min_peers": 6}},
            {"conditions": Conditions(leaves=((3, 0),))},
            "for ever in round 3: 5 are present, and a sum needs 6",
        ),
        (
            {"training": WHOLE},
            {"conditions": Conditions(leaves=((3, 0),))},
            "for ever in round 3: peer 1 needs all 6 members",
        ),
    ],
)
def test_what_cannot_run_is_refused_with_its_reason(secure, changes, given, words):
    with pytest.raises(LearnerError, match=words):
        run(secure(**changes), **given)


@pytest.mark.parametrize("kind", ["local", "centralized", "federated"])
def test_baselines_are_those_of_the_unmasked_job(secure, kind):
    outcome = run(secure(), kind=kind)
    assert torch.equal(outcome.models, run(unmasked(secure()), kind=kind).models)
    assert outcome.bytes_sent == 0


def test_an_update_that_no_sum_can_hold_ends_the_run(secure):
    optimizer = {"lr": 1000, "weight_decay": 10, "clip_norm": 0}
    assert "diverged" in run(secure(optimizer=optimizer)).error


def test_the_store_keeps_the_bytes_and_other_jobs_keep_their_text(secure, tmp_path):
    job, results = secure(), Results(tmp_path)
    outcome = run(job)
    results.add(
        "sums", Spec({}, "gossip", job, Conditions(), Federation(), Liars(), ""), outcome, "k"
    )
    assert results.outcome("k").bytes_sent == outcome.bytes_sent > 0
    assert "secure" not in unmasked(job).to_json()  # from which a run's key is made
