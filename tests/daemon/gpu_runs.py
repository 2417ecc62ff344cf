"""Whole runs on the fake GPU, without float64 as on Apple's."""

import pytest

from learner.job.reading import job_from_table
from learner.privacy import budget
from learner.protocol import messages
from tests.fake_gpu import NAME

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")
SMALL = {"rounds": 2, "local_steps": 1, "evaluate_every": 1, "min_peers": 3, "merge": "end"}
KINDS = {
    "plain": {},
    "adapters": {"model": {"name": "mlp", "trained": "adapters", "freezing": 1}},
    "private": {"privacy": {"mechanism": "records"}, "model": {"trained": "head", "freezing": 1}},
    "async": {"training": {"mode": "async", "merge": ""}, "algorithm": "ad-psgd"},
    "masked": {"privacy": {"secure_aggregation": True}, "training": {"merge": ""}},
    "sparse": {"gossip": {"wire": "sparse"}},
    "robust": {"robust": {"liars": 1, "rule": "clipped-gossip"}},
}


@pytest.mark.parametrize("kind", KINDS)
async def test_peers_train_merge_join_export_and_import(peers, gpu, monkeypatch, tmp_path, kind):
    gpu.has_float64 = False
    monkeypatch.setattr(budget, "_epsilon", lambda steps, _: sum(r / n * c for n, r, c in steps))
    table = {"model": {"name": "linear"}, "algorithm": "dpsgd", **KINDS[kind]}
    job = job_from_table(table | {"training": SMALL | table.get("training", {})}, source="test")
    path = str(tmp_path / "model.safetensors")
    async with peers() as start:
        group = [await start(name, learner={"device": "auto"}) for name in "abc"]
        await group[0].job.spreader.submit(job)
        await group[0].until_state("finished")
        group.append(await start("late", learner={"device": "auto"}))
        for peer in group:
            await peer.until_state("finished")
            assert peer.learner.learner._session._trainer.x.device.type == NAME
            assert peer.saw("train.retry") + peer.saw("checkpoint.failed") == []
        run = group[0].job.running()
        await run.ask(messages.Export(path), messages.Exported)
        # An export has adapters in its weights, and masked sums take no model from outside.
        if kind not in ("adapters", "masked"):
            assert (await run.import_model(path)).accuracy > 0
