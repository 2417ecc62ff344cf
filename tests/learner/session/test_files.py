"""Which checkpoint a learner resumes after its owner has changed the model's frozen body."""

import pytest
import torch

from learner.job.reading import job_from_table
from learner.learner import Learner
from learner.protocol import messages
from tests import own_bodies

TABLE = {
    "model": {"name": "tests.own_bodies:Net", "trained": "head"},
    "training": {"rounds": 3, "local_steps": 1},
    "algorithm": "dpsgd",
}


def model_after(folder, *commands):
    """The model of a new learner that resumes from `folder` and gets these commands."""
    job, learner = job_from_table(TABLE, source="test"), Learner()
    configure = messages.Configure(job.to_json(), "", "", 0, str(folder), True, 1)
    for command in (configure, *commands, messages.Snapshot()):
        reply, data = learner.answer(command, bytearray())
        assert not isinstance(reply, messages.Failed), reply
    return torch.frombuffer(bytearray(data), dtype=torch.float32)


@pytest.mark.parametrize("is_trained", [True, False])
def test_only_an_untrained_checkpoint_gives_way_to_a_changed_body(
    tmp_path, monkeypatch, is_trained
):
    round = [messages.RunLocal(1), messages.Mix.of_whole(1, 1.0, ())] if is_trained else []
    saved = model_after(tmp_path / "1-a", *round, messages.SaveCheckpoint())
    monkeypatch.setitem(own_bodies.LOADED, "change", 1e-3)
    expected = saved if is_trained else model_after(tmp_path / "2-b")
    assert torch.equal(model_after(tmp_path / "1-a"), expected)
