"""The laboratory and a live network give the same models for the same job."""

import dataclasses

import pytest
import torch
from safetensors.torch import load_file

from daemon.job.training.checkpoint_folders import checkpoint_dir
from learner.data.dataset import load
from learner.job.reading import job_from_table
from learner.job.sections.plan import PlanSettings
from learner.job.settings import ALGORITHMS, Job, Partition, Privacy, Robust
from learner.lab import Conditions, Weights, run
from learner.lab.exchanges import RealExchanges
from learner.lab.rounds import Lockstep
from learner.lab.run import peer_samples
from learner.metadata.checkpoint_metadata import checkpoint_files
from learner.training.assembly import one_peer

IDS = [letter * 52 for letter in "abcd"]
ROUNDS = 8


def job_of(algorithm: str, **gossip) -> Job:
    values = algorithm == "consensus"
    return job_from_table(
        {
            "algorithm": algorithm,
            "model": {"name": "values", "options": {"start": [1, [5], 9, 0]}} if values
            else {"name": "mlp", "options": {"hidden": [8]}},
            "data": {"source": "none"} if values else {},
            "partition": {"kind": "dirichlet", "alpha": 0.5, "parts": 4},
            "optimizer": {"lr": 0.05, "weight_decay": 0.001, "clip_norm": 2.0},
            "training": {
                "rounds": ROUNDS, "local_steps": 2, "batch_size": 16, "min_peers": 4,
                "evaluate_every": ROUNDS, "checkpoint_every": 1000,
            },
            "gossip": {"topology": "ring", **gossip},
        },
        source="test",
    )  # fmt: skip


async def live(peers, job):
    """The models, float32 [4, d], by part, the ids in that order, and the network's id."""
    async with peers() as start:
        running = [await start(peer[0], peer_id=peer) for peer in IDS]
        for peer in running:
            await peer.until(lambda peer=peer: len(peer.overlay.links) == 3)
        await running[0].job.spreader.submit(job)
        for peer in running:
            await peer.until_state("finished")
        running.sort(key=lambda peer: peer.progress.part)
        network = running[0].overlay.network_id
        return torch.stack([peer.model() for peer in running]), [p.id for p in running], network


def initial_model(job):
    """The initial model, float32 [d]."""
    return one_peer(job, load(job.data, "", "", job.seed), 0).x[0]


def in_the_lab(job, names, network, *, merges=False):
    dataset = load(job.data, "", "", job.seed)
    weights = Weights(job, 4, names=names, seed=network)
    lab = (RealExchanges if job.plan.bits else Lockstep)(
        job,
        dataset,
        peer_samples(job, dataset),
        weights=weights,
        conditions=Conditions(),
        singly=job.plan.is_fixed,
    )
    for _ in range(ROUNDS):
        lab.step()
    if merges:
        lab.merge()
    return lab.x


@pytest.mark.parametrize(
    "algorithm",
    [name for name in ALGORITHMS if name != "ad-psgd"],
)
async def test_a_job_gives_the_same_models_live_and_in_the_laboratory(
    peers, algorithm, monkeypatch
):
    # In bfloat16, a difference in the last bit of a float32 can round to one of 0.4 %.
    monkeypatch.setattr("learner.training.local_training.CORRECTION_DTYPE", torch.float32)
    job = job_of(algorithm)
    models, names, network = await live(peers, job)
    expected = in_the_lab(job, names, network)
    difference = float((models - expected).norm() / expected.norm())
    assert difference < 1e-5


@pytest.mark.quick
@pytest.mark.parametrize("topology", ["complete", "ring"])
async def test_a_fixed_plan_gives_the_same_models(peers, topology):
    job = dataclasses.replace(job_of("scaffold", topology=topology), plan=PlanSettings(bits=3.0))
    models, names, network = await live(peers, job)
    expected = in_the_lab(job, names, network)
    # Another order of a sum can round a value to another level.
    change = (expected - initial_model(job)).norm()
    assert float((models - expected).norm() / change) < 0.02


@pytest.mark.parametrize(
    ("algorithm", "topology"),
    [
        ("dpsgd", "expander"),
        ("dpsgd", "one-peer-exponential"),
        ("gt", "base-k"),
        ("sgp", "exponential"),
        ("sgp", "star"),
    ],
)
async def test_other_graphs_give_the_same_models(peers, algorithm, topology):
    job = job_of(algorithm, topology=topology, degree=2)
    models, names, network = await live(peers, job)
    expected = in_the_lab(job, names, network)
    assert float((models - expected).norm() / expected.norm()) < 1e-5


@pytest.mark.parametrize(
    ("algorithm", "gossip"),
    [
        ("qg-dsgdm", {}),
        ("gt-atc", {}),
        ("sgp", {"topology": "exponential"}),
        ("dpsgd", {"fragments": 3}),
        ("gossip-nesterov", {"wire": "bf16"}),
    ],
)
async def test_a_merge_gives_all_peers_the_average(peers, algorithm, gossip):
    job = merging(job_of(algorithm, **gossip))
    models, names, network = await live(peers, job)
    before = in_the_lab(job, names, network)
    expected = before.mean(0)
    assert float((models - expected).norm(dim=1).max() / expected.norm()) < 1e-5
    assert float((before - expected).norm() / expected.norm()) > 1e-3


async def test_a_merge_with_a_robust_rule_uses_it(peers):
    job = dataclasses.replace(job_of("dpsgd", topology="complete"), robust=Robust(liars=1))
    job = merging(job)
    models, names, network = await live(peers, job)
    expected = in_the_lab(job, names, network, merges=True)
    assert float((models - expected).norm() / expected.norm()) < 1e-5


@pytest.mark.quick
@pytest.mark.parametrize(
    ("algorithm", "liars", "gossip"),
    [
        ("qg-dsgdm", 0, {}),
        ("gt-atc", 0, {"topology": "base-k", "degree": 1}),
        ("dpsgd", 0, {"topology": "star", "fragments": 3}),
        ("qg-dsgdm", 1, {"topology": "complete"}),
    ],
)
async def test_weighted_records_give_the_same_models(peers, algorithm, liars, gossip):
    equal = merging(dataclasses.replace(job_of(algorithm, **gossip), robust=Robust(liars=liars)))
    weighted = dataclasses.replace(equal.algorithm, weighting="samples")
    job = dataclasses.replace(equal, algorithm=weighted)
    models, names, network = await live(peers, job)
    expected, other = (in_the_lab(each, names, network, merges=True) for each in (job, equal))
    assert float((models - expected).norm() / expected.norm()) < 1e-5
    assert float((models - other).norm() / other.norm()) > 1e-4


@pytest.mark.parametrize(
    ("algorithm", "wire", "weighting", "personal"),
    [
        ("dpsgd", "fp32", "samples", ()),
        ("gossip-nesterov", "fp32", "equal", ("head",)),
        ("qg-dsgdm", "bf16", "samples", ()),
        ("scaffold", "fp32", "samples", ("head",)),
    ],
)
async def test_masked_sums_of_whole_batches_give_the_same_models(
    peers, algorithm, wire, weighting, personal, monkeypatch
):
    """Daemons draw secret batches, so only whole ones can be compared. Their order changes the last
    bits, which a rounding to bfloat16 would magnify. So would the remainders of small tensors: the
    mean tracker of a dead unit is then noise, whose sign restarts its momentum."""
    monkeypatch.setattr("learner.exchange.sums.words.MAX_SMALL_VALUES", 3)
    monkeypatch.setattr("learner.training.local_training.CORRECTION_DTYPE", torch.float32)
    job = job_of(algorithm, topology="complete", wire=wire)
    job = dataclasses.replace(
        job,
        algorithm=dataclasses.replace(job.algorithm, weighting=weighting),
        model=dataclasses.replace(job.model, personal=personal),
        training=dataclasses.replace(job.training, batch_size=1024),
        privacy=Privacy(secure_aggregation=True),
    )
    models, _, _ = await live(peers, job)
    expected = run(job).models
    assert float((models - expected).norm() / expected.norm()) < (1e-5 if wire == "fp32" else 1e-4)
    assert float((models - initial_model(job)).norm() / expected.norm()) > 0.01


@pytest.mark.parametrize(("scaling", "factor"), [("linear", 4), ("sqrt", 2)])
async def test_a_scaled_rate_gives_the_same_models(peers, scaling, factor):
    plain = job_of("qg-dsgdm")
    job, by_hand = (
        dataclasses.replace(plain, optimizer=dataclasses.replace(plain.optimizer, **change))
        for change in ({"scaling": scaling}, {"lr": factor * plain.optimizer.lr})
    )
    models, names, network = await live(peers, job)
    for same in (job, by_hand):
        expected = in_the_lab(same, names, network)
        assert float((models - expected).norm() / expected.norm()) < 1e-5


async def test_overlapping_parts_give_the_same_models(peers):
    ratios, fractions = ((1.0,) * 10,) * 3 + ((9.0,) + (1.0,) * 9,), (1.0, 0.8, 0.3, 1.0)
    parts = Partition("ratios", 4, ratios=ratios, fractions=fractions, overlap=True)
    job = job_of("dpsgd")
    weighted = dataclasses.replace(job.algorithm, weighting="samples")
    job = dataclasses.replace(job, partition=parts, algorithm=weighted)
    models, names, network = await live(peers, job)
    expected = in_the_lab(job, names, network)
    assert float((models - expected).norm() / expected.norm()) < 1e-5


def merging(job):
    return dataclasses.replace(job, training=dataclasses.replace(job.training, merge="end"))


@pytest.mark.parametrize("rule", ["nna", "clipped-gossip"])
async def test_robust_rules_give_the_same_models(peers, rule):
    """All four peers are honest, but the rule still rejects or clips models."""
    job = job_of("dpsgd", topology="complete")
    robust = dataclasses.replace(job, robust=Robust(liars=1, rule=rule))
    models, names, network = await live(peers, robust)
    expected, plain = (in_the_lab(each, names, network) for each in (robust, job))
    assert float((models - expected).norm() / expected.norm()) < 1e-5
    assert float((models - plain).norm() / plain.norm()) > 1e-3


@pytest.mark.parametrize("wire", ["bf16", "int8", "topk", "sparse"])
async def test_shortened_messages_give_the_same_models(peers, wire):
    job = job_of("qg-dsgdm", wire=wire)
    models, names, network = await live(peers, job)
    expected = in_the_lab(job, names, network)
    # A difference in the last bit can make a value round to the other side.
    assert float((models - expected).norm() / expected.norm()) < 1e-3


@pytest.mark.parametrize(("algorithm", "part"), [("dpsgd", "head"), ("qg-dsgdm", "adapters")])
async def test_a_part_of_a_model_is_trained_and_sent(peers, algorithm, part):
    job = job_of(algorithm)
    job = dataclasses.replace(job, model=dataclasses.replace(job.model, trained=part, freezing=1))
    models, names, network = await live(peers, job)
    expected = in_the_lab(job, names, network)
    assert float((models - expected).norm() / expected.norm()) < 1e-5
    trained = {"head": 90, "adapters": 4 * (64 + 8) + 90}[part]
    initial = initial_model(job)
    assert (models[:, :trained] != initial[:trained]).any(0).float().mean() > 0.9
    assert torch.equal(models[:, trained:], initial[trained:].expand(4, -1))


@pytest.mark.parametrize(
    ("algorithm", "gossip"),
    [("qg-dsgdm", {}), ("gt-atc", {}), ("dpsgd", {"wire": "int8"}), ("d2", {})],
)
async def test_personal_layers_stay_at_home_also_in_the_merge(peers, algorithm, gossip):
    job = merging(job_of(algorithm, **gossip))
    job = dataclasses.replace(job, model=dataclasses.replace(job.model, personal=("head",)))
    models, names, network = await live(peers, job)
    expected = in_the_lab(job, names, network)
    body, heads = models[:, :520], models[:, 520:]  # 64 · 8 + 8 values, then 8 · 10 + 10
    mean = expected[:, :520].mean(0)
    assert float((heads - expected[:, 520:]).norm() / heads.norm()) < 1e-5
    assert float((body - mean).norm(dim=1).max() / mean.norm()) < 1e-5
    assert float((heads - heads.mean(0)).norm(dim=1).min() / heads.norm()) > 0.01


@pytest.mark.parametrize(("algorithm", "wire"), [("dpsgd", "fp32"), ("qg-dsgdm", "bf16")])
async def test_fragments_give_the_same_models(peers, algorithm, wire):
    job = job_of(algorithm, wire=wire, fragments=3)
    models, names, network = await live(peers, job)
    expected = in_the_lab(job, names, network)
    bound = 1e-5 if wire == "fp32" else 1e-3
    assert float((models - expected).norm() / expected.norm()) < bound


@pytest.mark.parametrize("algorithm", ["gt", "gt-atc", "gtadam"])
async def test_after_a_crash_the_remaining_peers_trackers_sum_to_their_gradients(peers, algorithm):
    job = job_of(algorithm, topology="complete")
    job = dataclasses.replace(
        job, training=dataclasses.replace(job.training, min_peers=2, rounds=12)
    )
    async with peers() as start:
        running = [await start(peer[0], peer_id=peer) for peer in IDS]
        for peer in running:
            await peer.until(lambda peer=peer: len(peer.overlay.links) == 3)
        await running[0].job.spreader.submit(job)
        *left, gone = running
        await gone.until(lambda: gone.progress.position.round >= 5)
        gone.vanish()
        for peer in left:
            await peer.until_state("finished")
        folders = (checkpoint_dir(peer.config.data_dir, peer.job.run) for peer in left)
        states = [load_file(checkpoint_files(folder)[0]) for folder in folders]
        trackers = sum(state["memory.tracker"] for state in states)
        gradients = sum(state["memory.gradient"] for state in states)
        assert float((trackers - gradients).norm() / gradients.norm()) < 1e-4


@pytest.mark.parametrize(
    ("algorithm", "robust", "gossip"),
    [
        ("gt", 0, {"wire": "int8"}),
        ("sgp", 0, {"wire": "bf16"}),
        ("gt-atc", 0, {"fragments": 3}),
        ("noloco", 0, {"fragments": 3, "wire": "int8"}),
        ("dpsgd", 1, {"wire": "int8"}),
        ("qg-dsgdm", 1, {"wire": "topk", "fraction": 0.1}),
        ("qg-dsgdm", 1, {"wire": "sparse"}),
        ("gossip-nesterov", 1, {"fragments": 3}),
    ],
)
async def test_short_messages_with_other_algorithms_and_rules(peers, algorithm, robust, gossip):
    job = job_of(algorithm, **{"topology": "complete" if robust else "ring", **gossip})
    job = dataclasses.replace(job, robust=Robust(liars=robust))
    models, names, network = await live(peers, job)
    expected = in_the_lab(job, names, network)
    # The last bit of a sum, which depends on the processor, can round a value to its neighbour.
    bound = 1e-4 if job.gossip.wire in ("bf16", "int8") else 1e-5
    assert float((models - expected).norm() / expected.norm()) < bound
