"""Compressed changes in the laboratory: of a joint model, and of the neighbours' copies."""

from statistics import fmean

import pytest
import torch

from learner.errors import LearnerError
from learner.exchange.joint_model import JointModel
from learner.exchange.rounds.peer import GossipExchange
from learner.exchange.sliced import reducer
from learner.exchange.sliced import sync as sliced
from learner.job.forms import ChangesOfCopy, MixingRow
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


def of_reducers(peers, name):
    """What the second compression has left out of the changes or of the trackers."""
    remainder = torch.zeros(WEIGHTS)
    for peer in peers._peers:
        blocks = list(peer.exchange.joint.arithmetic.blocks)
        for index, values in getattr(peer.exchange.sliced._whole.reducer, name).items():
            remainder[blocks[index].part] += torch.from_numpy(values)
    return remainder


def mean_remainder(peers):
    return sum(group.memory.get("remainder", 0) for group in peers.peer_batches) / len(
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
def test_an_exchange_keeps_the_mean(planned, topology):
    peers = build(planned(topology))
    peers.keeps_local = True
    for _ in range(4):
        unsent = mean_remainder(peers) + of_reducers(peers, "_of_changes")
        peers.step()
        kept = mean_remainder(peers) + of_reducers(peers, "_of_changes")
        error = peers.x.mean(0) + kept - peers.local.mean(0) - unsent
        assert (error.abs() > 1e-6).sum() <= 8  # each tensor's extremes may be clamped
        assert peers.x.std(0).norm() < 0.8 * peers.local.std(0).norm()


@pytest.mark.parametrize(("topology", "messages"), [("complete", 2 * 3 / 4), ("ring", 2)])
@pytest.mark.parametrize(
    ("algorithm", "bits", "error"), [("dpsgd", 2, 0.35), ("scaffold", 6, 0.15)]
)
def test_an_exchange_sends_about_its_bits(planned, topology, messages, algorithm, bits, error):
    """A member sends three quarters of a change, and a quarter of a result to three others."""
    model = {"name": "mlp", "options": {"hidden": [6000]}}
    peers = build(planned(topology, bits=bits, algorithm={"name": algorithm}, model=model))
    for _ in range(4):
        peers.step()
    sent_bits = 8 * fmean(peers.bytes_sent) / (4 * messages * peers.x.shape[1])
    assert sent_bits == pytest.approx(bits, rel=error)


def test_the_lookahead_is_in_the_joint_model_and_not_in_the_remainders(planned):
    peers = build(planned(bits=8.0, rounds=20, algorithm={"name": "scaffold"}))
    for _ in range(12):
        before = peers.x[0].clone()
        peers.step()
    memory = peers.peer_batches[0].memory
    lookahead = (memory["beta"] * memory["momentum"]).float().norm()
    assert lookahead > 0.1 * (peers.x[0] - before).norm()
    assert mean_remainder(peers).norm() < 0.3 * lookahead


@pytest.mark.parametrize(("topology", "rounds"), [("complete", 1), ("ring", 5)])
def test_the_corrections_add_up_to_zero_with_what_reducers_keep(planned, topology, rounds):
    peers = build(planned(topology, algorithm={"name": "scaffold"}))
    for _ in range(rounds):
        peers.step()
    corrections = torch.cat([group.memory["correction"].float() for group in peers.peer_batches])
    total = corrections.sum(0) + 4 * of_reducers(peers, "_of_trackers")
    assert total.norm() < 0.02 * corrections.norm()  # they are bfloat16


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
        first, *others = (group.memory["start"] for group in peers.peer_batches)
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
        before = list(peers.bytes_sent)
        peers.step()
        sizes.append(
            max(after - sent for after, sent in zip(peers.bytes_sent, before, strict=True))
        )
    assert [size > 4 * WEIGHTS for size in sizes[2:]] == [False, True, False, False, False]


def test_33_peers_gossip_compressed_and_learn(planned):
    data = {"source": "two-moons", "options": {"samples": 640}}
    model = {"name": "mlp", "options": {"hidden": [100]}}
    job = planned("expander", bits=3.0, partition={"parts": 33}, data=data, model=model, rounds=10)
    outcome = run(job)
    assert outcome.metrics["accuracy"] > 0.75
    assert outcome.bytes_sent < 0.4 * 10 * 4 * 4 * 502  # rounds, neighbours, bytes, weights


def edit_after_steps(peers, edit):
    def edited(trainer, run):
        def run_and_edit(steps):
            run(steps)
            edit(trainer.x[0])

        return run_and_edit

    for group in peers.peer_batches:
        group.trainer.run = edited(group.trainer, group.trainer.run)


@pytest.mark.parametrize("algorithm", ["dpsgd", "scaffold"])
def test_zeros_and_bounds_hold_in_each_joint_model(planned, algorithm):
    def prune_and_clamp(x):
        x[100:200] = 0
        x.clamp_(-0.05, 0.05)

    peers = build(planned(algorithm={"name": algorithm}))
    peers.step()
    edit_after_steps(peers, prune_and_clamp)
    for _ in range(3):
        peers.step()
        assert not peers.x[:, 100:200].any()
    if algorithm == "dpsgd":  # scaffold may shorten the way to a new bound
        assert peers.x[0].abs().max() == torch.tensor(0.05)


def test_a_tensor_that_all_hold_still_follows_neither_momentum_nor_remainder(planned):
    peers = build(planned(algorithm={"name": "scaffold"}, rounds=20))
    for _ in range(6):
        peers.step()
    assert peers.peer_batches[0].memory["beta"] > 0
    before = peers.x[0].clone()
    edit_after_steps(peers, lambda x: x[:1200].copy_(before[:1200]))
    for _ in range(2):
        peers.step()
        assert peers.x[0, :1200].equal(before[:1200])
    assert not peers.x[0].equal(before)


def after_steps(algorithm):
    """Return an exchange whose first planned turn awaits its encoding."""
    exchange = GossipExchange(algorithm, part=0)
    command = RunLocal(1, turn=Turn())
    exchange.hand_over(take_steps(command, algorithm, exchange), command, 1)
    return exchange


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


def test_the_kernels_and_torch_make_the_same_update_apart_from_compression(planned, monkeypatch):
    # The tracker is compressed twice, so give it as many bits as the weights.
    for module in reducer, sliced:
        monkeypatch.setattr(module, "TRACKER_SHARE", 0.5)
    memories = []
    for bits in 0.0, 8.0:
        peers = build(planned(bits=bits, algorithm={"name": "scaffold"}))
        for _ in range(4):
            peers.step()
        memories.append(peers.peer_batches[0].memory)
    whole, compressed = memories
    for name in "correction", "capped", "momentum", "beta":
        assert (compressed[name][0] - whole[name][0]).norm() < 0.3 * whole[name][0].norm(), name


@pytest.mark.parametrize("name", ["start", "remainder", "correction", "momentum"])
def test_memory_of_another_size_reaches_no_kernel(planned, name):
    peers = build(planned(algorithm={"name": "scaffold"}))
    peers.step()
    memory = peers.peer_batches[0].memory
    memory[name] = memory[name][:, :-1]
    memory["beta"] += 0.5
    model = JointModel(peers.peer_batches[0])
    with pytest.raises(LearnerError):
        model.arithmetic.reference(), model.arithmetic.tracker(), model.arithmetic.remainder()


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
        sent = sum(peers.bytes_sent)
        peers.step()
        assert sum(peers.bytes_sent) - sent < 4 * WEIGHTS or round == 5
        assert round < 5 or peers.x[3].equal(peers.x[0])


@pytest.mark.parametrize(
    ("conditions", "downloads"),
    [
        (Conditions(cuts=((3, 3, 0),)), 0),
        (Conditions(miss=0.1), None),
        (Conditions(loss=0.2), None),
        (Conditions(cuts=((3, 7, 0),)), 1),
        (Conditions(cuts=((3, 7, 0, 1),)), 2),
    ],
)
def test_faults_end_with_one_model_and_only_a_fork_downloads(planned, conditions, downloads):
    peers = build(planned(algorithm={"name": "scaffold"}, rounds=12), conditions=conditions)
    states = 0
    for _ in range(11):
        sent = sum(peers.bytes_sent)
        peers.step()
        states += (sum(peers.bytes_sent) - sent) // (8 * WEIGHTS)  # the size of a joint state
    peers._faults._conditions = Conditions()
    peers.step()
    assert (peers.x == peers.x[0]).all()
    assert downloads in (None, states)
