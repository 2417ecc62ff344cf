import dataclasses
import json

import pytest
import torch
from safetensors.torch import save_file

from cli.results.comparison import comparison
from learner.data import dataset as data
from learner.errors import LearnerError
from learner.job.settings import Data, Job, Model, Partition, Training
from learner.results.comparison import compared
from learner.training.assembly import one_peer

JOB = Job(
    model=Model("linear"),
    partition=Partition("classes", 2, classes=("0,1,2,3,4", "5,6,7,8,9")),
    training=Training(rounds=20, local_steps=5),
)


def gathered(folder, job, model, **about):
    """What the daemon writes for a comparison."""
    (folder / "own.000").write_bytes(model.numpy().tobytes())
    known = {"source": "", "data_dir": "", "part": 0, "round": 20, "own": {}}
    (folder / "about.json").write_text(json.dumps({"job": job.to_json(), **known, **about}))
    return folder


def joint_model(job):
    """A model that has seen all classes."""
    trainer = one_peer(dataclasses.replace(job, partition=Partition("none")), load(job), 0)
    trainer.begin(1)
    trainer.run(100)
    return trainer.x[0]


def load(job):
    return data.load(job.data, "", "", job.seed)


@pytest.mark.long
def test_an_owner_of_half_of_the_classes_sees_what_joining_has_brought(tmp_path):
    found = compared(gathered(tmp_path, JOB, joint_model(JOB)), limit_s=60)
    assert found["all"]["alone"]["mean"] < 0.55
    assert found["all"]["together"]["mean"] > 0.9
    gain = found["gains"]["together"]
    assert gain["mean"] - gain["error"] > 0.3
    missing = [row for row in found["classes"] if row["class"] in "56789"]
    assert len(missing) == 5
    assert all(row["alone"] == 0 and row["together"] > 0.7 for row in missing)
    assert sum(row["records"] for row in found["classes"]) == found["records"] == 360


def test_what_there_was_no_time_for_is_said(tmp_path):
    found = compared(gathered(tmp_path, JOB, joint_model(JOB)), limit_s=0)
    assert found["rounds"] == {"alone": [0, 20], "at home": [0, 2]}


def test_values_are_compared_by_their_loss(tmp_path):
    x = torch.randn(100, 3)
    torch.manual_seed(1)
    import numpy

    numpy.savez(tmp_path / "line.npz", x=x.numpy(), y=(x @ torch.tensor([1.0, 2, 3])).numpy())
    job = dataclasses.replace(
        JOB, data=Data(f"npz:{tmp_path}/line.npz", target="value"), partition=Partition("none")
    )
    found = compared(gathered(tmp_path, job, torch.zeros(4)), limit_s=60)
    assert found["figure"] == "loss"
    assert found["classes"] == []
    assert found["all"]["alone"]["mean"] < found["all"]["together"]["mean"]


def test_a_scripts_model_is_not_compared(tmp_path):
    job = Job(model=Model("script"), data=Data("none"), partition=Partition("none"))
    with pytest.raises(LearnerError, match="say which one"):
        compared(gathered(tmp_path, job, torch.zeros(1)), limit_s=60)


@pytest.mark.long
def test_before_the_first_joint_round_it_is_a_first_trial(tmp_path):
    found = compared(gathered(tmp_path, JOB, joint_model(JOB), round=0), limit_s=60)
    assert found["all"].keys() == {"alone"}
    assert found["rounds"] == {"alone": [20, 20]}
    assert "Nobody has trained with you yet" in comparison(found)


def test_the_best_joint_model_counts(tmp_path):
    folder = gathered(tmp_path, JOB, torch.zeros_like(joint_model(JOB)))
    trainer = one_peer(JOB, load(JOB), 0)
    trainer.put(joint_model(JOB)[None])
    without = compared(folder, limit_s=0)
    assert without["all"]["together"]["mean"] < 0.2
    assert without["last"] is None
    save_file(trainer.module().state_dict(), folder / "best.safetensors")
    found = compared(folder, limit_s=0)
    assert found["all"]["together"]["mean"] > 0.9
    assert found["last"] == without["all"]["together"]
