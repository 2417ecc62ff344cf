"""Simulated owners choose their best model as daemons do."""

import pytest

from learner.job.reading import job_from_table
from learner.lab import Script, run_script

SCRIPT = """
import torch, gossipd
owner = gossipd.part()[0]
model = torch.nn.Linear(1, 1, bias=False)
model.weight.data.zero_()
model.register_buffer("order", torch.tensor([owner]))
target, records = [(2, 10), (10, 30)][owner]
evaluate = lambda: {"loss": (model.weight.item() - target) ** 2, "records": records}
peer = gossipd.attach(model, steps=200, evaluate=evaluate, best="loss")
while not peer.finished:
    model.weight.data += 0.1
    peer.step()
"""


@pytest.mark.parametrize(("kind", "loss"), [("gossip", 12.0), ("federated", 12.0), ("local", 0.0)])
def test_the_figures_are_of_the_best_model_by_the_weighted_mean(tmp_path, kind, loss):
    (tmp_path / "train.py").write_text(SCRIPT)
    job = job_from_table({"model": {"name": "script"}, "partition": {"parts": 2}}, source="test")
    outcome = run_script(Script("train.py", directory=str(tmp_path)), job, kind=kind, evaluations=1)
    assert outcome.metrics == {"loss": pytest.approx(loss, abs=1e-3)}
    assert ("gossipd's best model is that of round 8" in outcome.notes) == (kind == "gossip")
    assert "order differs between the owners at the start, and will stay" in outcome.warning


def test_a_simulation_says_that_it_does_not_stop_early(tmp_path):
    (tmp_path / "train.py").write_text(SCRIPT)
    table = {"model": {"name": "script"}, "partition": {"parts": 2}, "training": {"patience": 2}}
    job = job_from_table(table, source="test")
    outcome = run_script(Script("train.py", directory=str(tmp_path)), job, evaluations=1)
    assert outcome.steps == [200, 200]
    assert "training.patience has no effect in a simulation" in outcome.warning
