"""What active peers keep of their steps beside idle ones, between live peers in memory.

A pattern such as "AIIAII" names the active and the idle peers, in the order of their ring. In each
round, active peer k adds 1 to value k of its model."""

import dataclasses

import pytest
import torch

from learner.exchange.gossip.plain import with_difference
from learner.exchange.interface import Average
from learner.exchange.mixing import Difference
from learner.job.forms import MixingRow, Whole, WholeForCopy
from learner.job.lags import Lags
from learner.job.reading import job_from_table
from learner.protocol.messages import LocalDone, RunLocal

FIRST, LAST = 18, 30  # the rounds between which progress is measured


def job_of(pattern, topology, *, mode="sync", rounds=LAST + 6, gossip=None, **sections):
    count = len(pattern)
    graph = {"topology": topology}
    if topology == "ring":
        graph = {"topology": "static", "edges": [f"p{k} p{(k + 1) % count}" for k in range(count)]}
    training = {"mode": mode, "rounds": rounds, "local_steps": 1, "min_peers": count}
    table = {
        "algorithm": "dpsgd",
        "model": {"name": "linear"},
        "data": {"source": "digits"},
        "partition": {"kind": "iid", "parts": count},
        "optimizer": {"lr": 0.0},
        "training": training | {"evaluate_every": 1000, "checkpoint_every": 1000},
        "gossip": graph | (gossip or {}),
    }
    return job_from_table(table | sections, source="test")


def with_known_steps(index, is_active):
    """Replace a peer's steps, and keep its model before each round in `peer.models`."""

    def prepare(peer):
        peer.models = {}

        def on_configured(learner):
            answer = learner.answer

            def stepped(command, payload):
                if isinstance(command, RunLocal):
                    trainer = learner._session._trainer
                    model = trainer.x.clone()
                    peer.models[command.round] = model[0, :8].clone()
                    if is_active:
                        model[0, index] += 1
                        trainer.put(model)
                    command = dataclasses.replace(command, rests=not is_active)
                reply, data = answer(command, payload)
                assert not isinstance(reply, LocalDone) or bool(reply.steps) == is_active
                return reply, data

            learner.answer = stepped

        peer.on_configured = on_configured

    return prepare


async def trained(start, pattern, job, work_s=None):
    running = []
    for index, kind in enumerate(pattern):
        usual_s = 0.2 if kind == "A" else 0.01
        prepare = with_known_steps(index, kind == "A")
        seconds = (work_s or {}).get(index, usual_s)
        running.append(await start(f"p{index}", prepare=prepare, work_s=seconds))
    for peer in running:
        await peer.until(lambda peer=peer: peer.local.trainers.count_others() == len(pattern) - 1)
    await running[0].job.spreader.submit(job)
    for peer in running:
        await peer.until_state("finished")
    return running


def progress(peer, first=FIRST, last=LAST):
    """How much of each peer's step a round adds to this peer's model."""
    return (peer.models[last] - peer.models[first]) / (last - first)


@pytest.mark.parametrize(
    ("pattern", "topology", "options", "share"),
    [
        ("AI", "complete", {}, 1),
        ("AI", "complete", {"mode": "async"}, 1),
        ("AIAI", "ring", {}, 1),
        ("AAII", "complete", {}, 1),
        ("AIII", "ring", {}, 1),
        ("AIIAII", "ring", {}, 1),
        ("AAII", "complete", {"mode": "async"}, 1),
        ("AIAI", "ring", {"mode": "async"}, 1),
        ("AIII", "ring", {"mode": "async"}, 1 / 2),
        ("AIIAII", "ring", {"mode": "async"}, 2 / 3),
        ("AI", "complete", {"gossip": {"wire": "topk"}}, 1),
        ("AIAI", "ring", {"gossip": {"wire": "topk"}}, 0.6),
        ("AIAI", "ring", {"gossip": {"wire": "int8"}}, 1),
        ("AIAI", "ring", {"gossip": {"fragments": 2}}, 1),
        ("AIAI", "ring", {"algorithm": "qg-dsgdm"}, 1),
    ],
)
async def test_active_peers_keep_their_steps_and_get_each_others(
    peers, pattern, topology, options, share
):
    async with peers() as start:
        running = await trained(start, pattern, job_of(pattern, topology, **options))
        active = [index for index, kind in enumerate(pattern) if kind == "A"]
        for index in active:
            gained = progress(running[index])[active].tolist()
            assert gained == pytest.approx([share / len(active)] * len(active), abs=0.03)
        for peer in running:
            assert peer.progress.state == "finished"
            assert "alone" not in {warning["kind"] for warning in peer.saw("train.warning")}


async def test_active_peers_count_by_their_records(peers):
    algorithm = {"name": "dpsgd", "weighting": "samples"}
    partition = {"kind": "dirichlet", "alpha": 0.1, "parts": 3}
    job = job_of("AAI", "complete", algorithm=algorithm, partition=partition)
    async with peers() as start:
        running = await trained(start, "AAI", job)
        records = torch.tensor([peer.progress.data.samples for peer in running[:2]])
        assert records[0] != records[1]
        for peer in running:
            assert torch.allclose(progress(peer)[:2], records / records.sum(), atol=1e-4)


async def test_idle_peers_do_not_run_ahead_on_a_changing_graph(peers):
    async with peers() as start:
        running = await trained(start, "AIIAII", job_of("AIIAII", "random-matching"))
        assert not any(peer.saw("train.rejoined") for peer in running)
        assert progress(running[0], first=1)[3] > 0.2


@pytest.mark.parametrize(
    "sections",
    [
        {"robust": {"liars": 1}},
        {"algorithm": "sgp"},
        {"privacy": {"mechanism": "records", "epsilon": 1.0, "settle": 10}},
    ],
)
def test_a_claim_to_be_idle_changes_nothing_in_other_jobs_and_rounds(sections):
    lags = Lags(job_of("AAAI", "complete", **sections))
    row = MixingRow(0.75, {"b": 0.25})
    assert lags.own(LAST) == 0
    assert beside_an_idle_peer(lags, LAST, row) is row


def beside_an_idle_peer(lags, number, row):
    return lags.weigh(
        number, row, {"b": 1}, message=bytearray(4), period=1, is_complete=lambda: False
    )


def test_a_message_is_compared_only_between_two_rounds_without_copies():
    lags = Lags(job_of("AAAI", "ring"))
    compared = []
    for number, form in enumerate([Whole(), Whole(), WholeForCopy(), Whole(), Whole()], 2):
        lags.on_steps(number)
        row = beside_an_idle_peer(lags, number, MixingRow(0.75, {"b": 0.25}, form))
        compared.append(len(row.earlier))
    assert compared == [0, 1, 0, 0, 1]


def test_differences_leave_out_buffers_and_messages_that_are_not_finite():
    mine = torch.full((2,), 9.0)
    average = Average(torch.ones(2), {"a": 0.5}, (), None, {}.get)
    for sender, theirs in {"b": torch.full((2,), torch.nan), "c": torch.ones(2)}.items():
        difference = Difference(theirs, mine, (slice(1, 2),))
        average = with_difference(average, sender, difference, 0.25, size=2)
    assert average.mean[0:2].tolist() == [-1, 1]
    assert (average.weights, average.rejected) == ({"a": 0.5, "b": 0, "c": 0.25}, ("b",))
