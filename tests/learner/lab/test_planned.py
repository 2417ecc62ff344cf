"""Compressed changes in the laboratory: of a joint model, and of the neighbours' copies."""

import dataclasses

import msgspec
import pytest
import torch

from learner.aggregation.pieces import first_row
from learner.algorithms.joint import START
from learner.errors import LearnerError
from learner.exchange.interface import Arrival
from learner.exchange.joint_model import REMAINDER, JointModel
from learner.exchange.peer import GossipExchange
from learner.exchange.planned_messages import Changes
from learner.job.forms import ChangesOfCopy, ChangesOfJoint, MixingRow, WholeForJoint
from learner.job.plans import Turn
from learner.kernels import blocks
from learner.lab import Conditions, build, run
from learner.protocol.messages import OfferMerge
from learner.protocol.rounds import Encode, Mix, RunLocal
from learner.session.local_model import take_steps

pytestmark = pytest.mark.quick

GRAPHS = ["complete", "ring"]  # with a joint model, and with copies
WEIGHTS = 2 * 600 + 600 + 600 * 2 + 2


def with_batch_norm(*_, **__):
    return torch.nn.Sequential(
        torch.nn.Linear(2, 300), torch.nn.BatchNorm1d(300), torch.nn.Linear(300, 2)
    )


def mean_remainder(peers):
    return sum(group.memory.get(REMAINDER, 0) for group in peers.peer_batches) / len(
        peers.peer_batches
    )


@pytest.fixture
def planned(make_job):
    def make(topology="complete", *, bits=2.0, rounds=8, **changes):
        changes.setdefault("model", {"name": "mlp", "options": {"hidden": [600]}})
        changes.setdefault("partition", {"parts": 4})
        training = {"rounds": rounds, **changes.pop("training", {})}
        gossip = {"topology": topology}
        return make_job(plan={"bits": bits}, gossip=gossip, training=training, **changes)

    return make


@pytest.mark.parametrize("topology", GRAPHS)
def test_an_exchange_keeps_the_mean_and_sends_about_its_bits(planned, topology):
    peers = build(planned(topology))
    peers.keeps_local = True
    for _ in range(4):
        unsent = mean_remainder(peers)
        peers.step()
        error = peers.x.mean(0) + mean_remainder(peers) - peers.local.mean(0) - unsent
        assert (error.abs() > 1e-6).sum() <= 8  # each tensor's extremes may be clamped
        assert peers.x.std(0).norm() < 0.8 * peers.local.std(0).norm()
    receivers = 3 if topology == "complete" else 2
    assert 8 * peers.bytes_sent[0] / (4 * receivers * WEIGHTS) == pytest.approx(2, rel=0.35)


def test_weights_and_tracker_together_use_the_planned_bits(planned):
    peers = build(planned(bits=6.0, algorithm={"name": "scaffold"}))
    for _ in range(4):
        peers.step()
    assert 8 * peers.bytes_sent[0] / (4 * 3 * WEIGHTS) == pytest.approx(6, rel=0.15)


def test_the_lookahead_is_in_the_joint_model_and_not_in_the_remainders(planned):
    peers = build(planned(bits=8.0, rounds=20, algorithm={"name": "scaffold"}))
    for _ in range(12):
        before = peers.x[0].clone()
        peers.step()
    memory = peers.peer_batches[0].memory
    lookahead = (memory["beta"] * memory["momentum"]).float().norm()
    assert lookahead > 0.1 * (peers.x[0] - before).norm()
    assert mean_remainder(peers).norm() < 0.3 * lookahead


@pytest.mark.parametrize("topology", GRAPHS)
def test_the_corrections_add_up_to_zero(planned, topology):
    peers = build(planned(topology, algorithm={"name": "scaffold"}))
    for _ in range(5):
        peers.step()
    corrections = torch.cat([group.memory["correction"].float() for group in peers.peer_batches])
    assert corrections.sum(0).norm() < 0.02 * corrections.norm()  # they are bfloat16


@pytest.mark.parametrize("algorithm", ["dpsgd", "scaffold"])
@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"model": {"name": f"{__name__}:with_batch_norm"}},
        {"model": {"name": "mlp", "options": {"hidden": [600]}, "personal": ["head"]}},
        {"partition": {"kind": "quantity", "parts": 3}, "weighting": "samples"},
        {"training": {"delay": 1}},
    ],
)
def test_all_have_the_same_joint_model_and_end_with_it(planned, algorithm, changes):
    changes = dict(changes)
    algorithm = {"name": algorithm, "weighting": changes.pop("weighting", "equal")}
    peers = build(planned(algorithm=algorithm, rounds=4, **changes))
    for _ in range(3):
        peers.step()
        first, *others = (group.memory[START] for group in peers.peer_batches)
        assert all(first.equal(other) for other in others)
        assert (peers.shared == peers.shared[0]).all()
    peers.step()
    assert (peers.shared == peers.shared[0]).all()


@pytest.mark.parametrize("topology", GRAPHS)
def test_a_return_costs_one_whole_message(planned, topology):
    conditions = Conditions(leaves=((2, 1),), joins=((4, 1),))
    peers = build(planned(topology, algorithm={"name": "scaffold"}), conditions=conditions)
    sizes = []
    for _ in range(7):
        before = peers.bytes_sent[0]
        peers.step()
        sizes.append(peers.bytes_sent[0] - before)
    assert [size > 4 * WEIGHTS for size in sizes[2:]] == [False, True, False, False, False]


def test_32_peers_gossip_compressed_and_learn(planned):
    data = {"source": "two-moons", "options": {"samples": 640}}
    model = {"name": "mlp", "options": {"hidden": [100]}}
    job = planned("expander", bits=3.0, partition={"parts": 32}, data=data, model=model, rounds=10)
    outcome = run(job)
    assert outcome.metrics["accuracy"] > 0.75
    assert outcome.bytes_sent < 0.4 * 10 * 4 * 4 * 502  # rounds, neighbours, bytes, weights


def messages_of(peers, edit=lambda x: None):
    """Return the peers' joint models and their messages after one round's steps."""
    models = [JointModel(group) for group in peers.peer_batches]
    messages = []
    for model, group in zip(models, peers.peer_batches, strict=True):
        model.before_steps(is_planned=True)
        group.trainer.begin(1)
        message = first_row(model.arithmetic.snapshot(1))[:].clone()
        edit(message)
        group.trainer.put(message[None], (slice(0, WEIGHTS),))
        messages.append(message)
    return models, messages


def changes_of(models, messages, bits):
    """Return each peer's message as changes of the joint model, with the weight 1."""
    command = Encode(1, ChangesOfJoint(models[0].digest), bits)
    return [
        Arrival(sender, 1, command.form, model.encode(message, command))
        for sender, model, message in zip("abcd", models, messages, strict=True)
    ]


def test_zeros_and_bounds_hold_in_each_joint_model(planned):
    def prune_and_clamp(x):
        x[100:200] = 0
        x.clamp_(-0.05, 0.05)

    peers = build(planned())
    models, messages = messages_of(peers, prune_and_clamp)
    own, *others = changes_of(models, messages, 8)
    models[0].take_in(models[0].mean(own, others).mean, 1)
    assert not peers.x[0, 100:200].any()
    assert peers.x[0].abs().max() == pytest.approx(0.05)
    assert peers.x[0].abs().max() <= torch.tensor(0.05)


def test_a_tensor_that_all_hold_still_follows_neither_momentum_nor_remainder(planned):
    peers = build(planned(algorithm={"name": "scaffold"}, rounds=20))
    for _ in range(6):
        peers.step()
    assert peers.peer_batches[0].memory["beta"] > 0
    before = peers.x[0].clone()

    def holding_the_first_tensor(trainer, run):
        def held_run(steps):
            run(steps)
            trainer.x[0, :1200] = before[:1200]

        return held_run

    for group in peers.peer_batches:
        group.trainer.run = holding_the_first_tensor(group.trainer, group.trainer.run)
    for _ in range(2):
        peers.step()
        assert peers.x[0, :1200].equal(before[:1200])
    assert not peers.x[0].equal(before)


def with_nan(payload):
    changes = msgspec.msgpack.decode(payload, type=Changes)
    units = torch.full((len(changes.weights.units) // 4,), torch.nan).numpy().tobytes()
    weights = msgspec.structs.replace(changes.weights, units=units)
    return msgspec.msgpack.encode(msgspec.structs.replace(changes, weights=weights))


def with_deep_nesting(payload):
    """Append a fifth element to the array of four."""
    return b"\x95" + payload[1:] + b"\x91" * 12_000 + b"\x00"


@pytest.mark.parametrize(
    "damage", [lambda _: b"", lambda payload: payload[:-9], with_nan, with_deep_nesting]
)
def test_a_damaged_message_is_left_out(planned, damage):
    peers = build(planned())
    models, messages = messages_of(peers)
    own, *others = changes_of(models, messages, 4)
    others[1] = dataclasses.replace(others[1], payload=damage(others[1].payload))
    average = models[0].mean(own, others)
    models[0].take_in(average.mean, 1)
    assert (average.rejected, average.weights) == (("c",), {"b": 1 / 3, "c": 0, "d": 1 / 3})
    assert peers.x.isfinite().all()


def after_steps(algorithm):
    """Return an exchange whose first planned turn awaits its encoding."""
    exchange = GossipExchange(algorithm, part=0)
    command = RunLocal(1, turn=Turn())
    exchange.hand_over(take_steps(command, algorithm, exchange), command, 1)
    return exchange


def test_each_message_of_a_joint_round_gets_its_senders_weight(planned):
    algorithms = build(planned(partition={"parts": 2})).peer_batches
    exchanges = [after_steps(algorithm) for algorithm in algorithms]
    payloads = [bytearray(each.encode(Encode(1, WholeForJoint()))[1]) for each in exchanges]
    expected = 0.2 * algorithms[0].x + 0.8 * algorithms[1].x
    for place, (me, other, weight) in enumerate([("a", "b", 0.2), ("b", "a", 0.8)]):
        row = MixingRow(weight, {other: 1 - weight}, WholeForJoint())
        mix, payload = Mix.of_row(1, row, {other: payloads[1 - place]}, me=me)
        exchanges[place].apply(mix, tuple(payload))
        torch.testing.assert_close(algorithms[place].x, expected)


@pytest.mark.parametrize("is_last", [False, True])
def test_the_last_round_or_the_merge_frees_the_copies(planned, is_last):
    exchange = after_steps(build(planned("ring")).peer_batches[0])
    form, echo = exchange.encode(Encode(1, ChangesOfCopy(exchange.joint.digest), 2.0, is_last, "a"))
    mix, _ = Mix.of_row(1, MixingRow(0.5, {"b": 0.5}, form, {"b": form}), {"b": echo}, me="a")
    with pytest.raises(LearnerError, match="bytes arrived where"):
        exchange.apply(mix, (echo, echo))
    exchange.apply(mix, (echo,))
    assert bool(exchange.neighbours.names) != is_last
    with exchange.serving(OfferMerge(0)):
        assert not exchange.neighbours.names


@pytest.mark.parametrize("topology", GRAPHS)
def test_any_number_of_threads_gives_the_same_bits(planned, topology, monkeypatch):
    monkeypatch.setattr(blocks, "BLOCK_VALUES", 256)
    monkeypatch.setattr(blocks, "CHUNK_VALUES", 512)
    models = []
    for threads in 1, 3:
        peers = build(planned(topology, algorithm={"name": "scaffold"}))
        with monkeypatch.context() as patch:  # only for the kernels
            patch.setattr(torch, "get_num_threads", lambda threads=threads: threads)
            for _ in range(3):
                peers.step()
        models.append(peers.x)
    assert models[0].equal(models[1])


def test_the_kernels_and_torch_make_the_same_update_apart_from_compression(planned):
    memories = []
    for bits in 0.0, 8.0:
        peers = build(planned(bits=bits, algorithm={"name": "scaffold"}))
        for _ in range(4):
            peers.step()
        memories.append(peers.peer_batches[0].memory)
    whole, compressed = memories
    for name in "correction", "capped", "momentum", "beta":
        assert (compressed[name][0] - whole[name][0]).norm() < 0.3 * whole[name][0].norm(), name


@pytest.mark.parametrize("name", [START, REMAINDER, "correction", "momentum"])
def test_memory_of_another_size_reaches_no_kernel(planned, name):
    peers = build(planned(algorithm={"name": "scaffold"}))
    peers.step()
    memory = peers.peer_batches[0].memory
    memory[name] = memory[name][:, :-1]
    memory["beta"] += 0.5
    model = JointModel(peers.peer_batches[0])
    with pytest.raises(LearnerError):
        model.arithmetic.reference(), model.arithmetic.tracker(), model.remainder()


@pytest.mark.parametrize("scalars", [(1e6, 0.0), (1.0, 1000.0), (1.0, -80.0)])
def test_a_message_with_impossible_scalars_is_invalid(planned, scalars):
    exchange = after_steps(build(planned(algorithm={"name": "scaffold"})).peer_batches[0])
    form, payload = exchange.encode(Encode(1, ChangesOfJoint(exchange.joint.digest), 3.0))
    changes = msgspec.msgpack.decode(payload, type=Changes)
    wrong = msgspec.structs.replace(changes, exact=torch.tensor(scalars).numpy().tobytes())
    assert exchange.joint.code.read(Arrival("a", 1, form, payload))
    assert not exchange.joint.code.read(Arrival("a", 1, form, msgspec.msgpack.encode(wrong)))


@pytest.mark.parametrize(("has_tracker", "rejected"), [(1.0, ()), (1e6, ("b",))])
def test_plain_gossip_leaves_out_a_message_with_impossible_scalars(planned, has_tracker, rejected):
    exchange = after_steps(build(planned(algorithm={"name": "scaffold"})).peer_batches[0])
    message = bytearray(exchange.encode(Encode(1))[1])
    one = torch.ones(1).numpy().tobytes()
    assert message.count(one) == 1
    message = message.replace(one, torch.tensor(has_tracker).numpy().tobytes())
    assert exchange.apply(Mix.of_whole(1, 0.5, [0.5], ["b"]), message).rejected == rejected


@pytest.mark.parametrize("algorithm", ["dpsgd", "scaffold"])
def test_a_peer_that_has_taken_the_joint_state_stays_equal_to_the_others(planned, algorithm):
    job = planned(algorithm={"name": algorithm}, rounds=12)
    peers = build(job, conditions=Conditions(absent=(3,), joins=((5, 3),)))
    for round in range(1, 12):
        sent = peers.bytes_sent[1]
        peers.step()
        assert peers.bytes_sent[1] - sent < 2 * WEIGHTS
        assert round < 5 or peers.x[3].equal(peers.x[0])
