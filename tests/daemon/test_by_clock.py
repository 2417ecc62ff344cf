"""Rounds by the clock on a network: the sites agree on the effective steps."""

import dataclasses

import pytest
import torch

from cli.control.metrics import metrics
from daemon.job.state.topics import PACE
from learner.data.dataset import load
from learner.job.reading import job_from_table
from learner.lab import Conditions, Weights
from learner.lab.rounds import Lockstep
from learner.lab.run import peer_samples

IDS = [letter * 52 for letter in "abcd"]
ROUNDS = 8


def job_of(algorithm="qg-dsgdm", weighting="equal", topology="complete", liars=0, round_s=1.0):
    return job_from_table(
        {
            "algorithm": {"name": algorithm, "weighting": weighting},
            "model": {"name": "mlp", "options": {"hidden": [8]}},
            "partition": {"kind": "dirichlet", "alpha": 0.5, "parts": 4},
            "optimizer": {"lr": 0.05, "schedule": "cosine"},
            "training": {"rounds": ROUNDS, "round_s": round_s, "min_peers": 4, "batch_size": 16},
            "gossip": {"topology": topology},
            "robust": {"liars": liars},
        },
        source="test",
    )


def set_speed(algorithm, steps_in):
    """Let a site manage `steps_in(round)` steps."""
    trainer = algorithm.trainer
    algorithm.clock._worked_s = lambda: trainer.steps_done / steps_in(trainer._round)


def varying(part, round):
    """The first site is slow, and the second one becomes so."""
    return 2 if part == 0 or (part == 1 and round > 3) else 7 + part + round % 2


async def train(start, job, steps, before=lambda running: None):
    """The finished peers by part. `steps(part, round)` are those that a site manages."""

    def on_configured(learner):
        session = learner._session
        if job.training.round_s:
            set_speed(session._algorithm, lambda round: steps(session._part, round))

    running = [await start(peer[0], peer_id=peer, work_s=1.0) for peer in IDS]
    for peer in running:
        peer.on_configured, peer.mix_s = on_configured, 0.01  # paces pass round the ring meanwhile
        await peer.until(lambda peer=peer: len(peer.overlay.links) == 3)
    await running[0].job.spreader.submit(job)
    for peer in running:
        await peer.until(lambda peer=peer: peer.progress.is_ready)
    before(running)
    for peer in running:
        await peer.until_state("finished")
    return sorted(running, key=lambda peer: peer.progress.part)


def of_rounds(peer, key):
    return [row[key] for row in peer.saw("train.round")]


@pytest.mark.parametrize(
    "settings",
    [{}, {"algorithm": "dpsgd", "weighting": "samples", "topology": "ring"}, {"liars": 1}],
)
async def test_the_laboratory_gives_the_networks_models_for_the_same_steps(peers, settings):
    job = job_of(**settings)
    async with peers() as start:
        running = await train(start, job, varying)
        models = torch.stack([peer.model() for peer in running])
        shown = metrics(await running[0].call("metrics.get")).splitlines()
    dataset, names = load(job.data, "", "", job.seed), [peer.id for peer in running]
    weights = Weights(job, 4, names=names, seed=running[0].overlay.network_id)
    parts, conditions = peer_samples(job, dataset), Conditions(work=(1.0,) * 4)
    lab, counted = Lockstep(job, dataset, parts, weights=weights, conditions=conditions), []
    for part, group in enumerate(lab.peer_batches):
        set_speed(group, lambda round, part=part: varying(part, round))
    for _ in range(ROUNDS):
        lab.step()
        counted.append(lab.peer_batches[0].clock.counted)
    assert float((models - lab.x).norm() / lab.x.norm()) < 1e-5
    assert len(set(counted[1:])) > 1
    for part, peer in enumerate(running):
        assert of_rounds(peer, "steps") == [varying(part, r) for r in range(1, ROUNDS + 1)]
        assert of_rounds(peer, "effective_steps")[1:] == counted[1:]
    assert shown[0].split()[2] == "STEPS"
    assert shown[-1].split()[2] == "2"


async def test_with_a_robust_rule_a_far_slower_site_counts_less_and_is_told(peers):
    async with peers() as start:
        job = job_of("dpsgd", liars=1)
        slow, fast, *_ = await train(start, job, lambda part, round: 16 if part else 1)
        assert of_rounds(slow, "effective_steps")[1:] == [9] * (ROUNDS - 1)
        assert of_rounds(slow, "step_scale")[1:] == [4.0] * (ROUNDS - 1)
        assert any("records count less" in text for text in slow.progress.to_json()["warnings"])
        assert not any("records count less" in text for text in fast.progress.to_json()["warnings"])


async def test_a_pace_that_is_no_number_is_ignored(peers):
    def garble(running):
        notices = running[0].job.notices
        post = notices.post
        notices.post = lambda topic, text, **rest: post(
            topic, "2 1e99 nan" if topic == PACE.name else text, **rest
        )

    async with peers() as start:
        for peer in await train(start, job_of(), lambda part, round: 3, garble):
            assert of_rounds(peer, "effective_steps") == [3] * ROUNDS


async def test_a_job_with_fixed_steps_tells_no_pace(peers):
    job = job_of(round_s=0.0)
    job = dataclasses.replace(job, training=dataclasses.replace(job.training, rounds=2))
    async with peers() as start:
        peer, *_ = await train(start, job, varying)
        assert not list(peer.job.notices.newest(PACE.name))
        assert "steps" not in peer.saw("train.round")[0]
