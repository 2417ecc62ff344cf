import dataclasses

import pytest
import safetensors.torch
import torch
from torch import nn

import gossipd
from gossipd.script.transport.handshake import Hello
from learner.errors import LearnerError
from learner.job.settings import Data, Job, Model, Partition
from learner.metadata.checkpoint_metadata import CheckpointMetadata
from learner.model import checkpoint
from learner.model.checkpoint import Checkpoint
from learner.protocol import messages
from learner.questions import SavedModel
from learner.saved_model import answer
from learner.script.shared_model import SharedModel, layout_of

COLUMNS = {
    "age": {"kind": "number", "typical": 50.0, "spread": 20.0},
    "ill": {"kind": "yes/no", "predict": True},
}


def normed(input_shape, classes):
    """Its statistics are no part of the exchanged vector with model.buffers = "keep"."""
    return nn.Sequential(nn.BatchNorm2d(1), nn.Flatten(), nn.Linear(64, classes))


@pytest.fixture
def trained(ready, tmp_path):
    """trained(job) does a round, saves it, and returns the learner and a SavedModel about it."""

    def train(job):
        learner = ready(job)
        learner.answer(messages.RunLocal(1), b"")
        learner.answer(messages.Mix.of_whole(1, 1.0, ()), b"")
        learner.answer(messages.SaveCheckpoint(), b"")
        return learner, SavedModel(str(tmp_path / "peer-0"), job.to_json())

    return train


def exported(learner, path):
    reply, _ = learner.answer(messages.Export(str(path)), b"")
    assert isinstance(reply, messages.Exported), reply
    return path.read_bytes()


@pytest.mark.parametrize(
    "model",
    [Model("mlp"), Model("mlp", trained="adapters", freezing=1), Model("mlp", personal=("head",)),
     Model("tests.learner.test_saved_model:normed", buffers="keep")],
)  # fmt: skip
def test_a_checkpoint_becomes_the_file_that_its_learner_would_have_written(
    trained, small_job, tmp_path, model
):
    learner, question = trained(dataclasses.replace(small_job, model=model))
    found = answer(dataclasses.replace(question, export=str(tmp_path / "m")))
    assert found == {"path": str(tmp_path / "m"), "size_bytes": (tmp_path / "m").stat().st_size}
    assert (tmp_path / "m").read_bytes() == exported(learner, tmp_path / "same")


def test_an_evaluation_gives_what_the_learner_found(trained, small_job):
    learner, question = trained(small_job)
    reply, _ = learner.answer(messages.Evaluate(), b"")
    found = answer(question)
    del found["fingerprint"]  # for the daemon alone
    assert found.keys() == dataclasses.asdict(reply).keys() - {"counted"}  # as `model.evaluate`
    assert (found["round"], found["samples"]) == (1, reply.samples)
    assert found["accuracy"] == reply.accuracy
    assert found["test_loss"] == pytest.approx(reply.test_loss)


@pytest.fixture
def table_job(small_job, tmp_path):
    rows = "".join(f"{20 + n % 60},{'yes' if n % 60 > 30 else 'no'}\n" for n in range(200))
    (tmp_path / "table.csv").write_text("age,ill\n" + rows)
    data = Data(f"csv:{tmp_path}/table.csv", columns=COLUMNS)
    return dataclasses.replace(small_job, data=data, partition=Partition("none"))


def test_no_data_are_needed_for_an_export(trained, table_job, tmp_path):
    learner, question = trained(table_job)
    (tmp_path / "table.csv").unlink()
    answer(dataclasses.replace(question, export=str(tmp_path / "m")))
    assert (tmp_path / "m").read_bytes() == exported(learner, tmp_path / "same")
    assert gossipd.load(tmp_path / "m").predict({"age": 70}).keys() == {"no", "yes"}
    with pytest.raises(LearnerError, match=r"table\.csv"):
        answer(question)


def test_checkpoints_of_earlier_releases_are_exported_by_means_of_the_data(
    trained, table_job, tmp_path
):
    learner, question = trained(table_job)
    folder = tmp_path / "peer-0"
    newest, _ = checkpoint.load_newest(folder)
    assert newest.meaning
    checkpoint.save(folder, dataclasses.replace(newest, meaning={}))
    answer(dataclasses.replace(question, export=str(tmp_path / "m")))
    assert (tmp_path / "m").read_bytes() == exported(learner, tmp_path / "same")


def test_a_scripts_model_has_the_scripts_names(tmp_path):
    hello = Hello(parameters=[("body.weight", (2, 3)), ("head.bias", (4,))])
    shared = SharedModel(layout_of(hello, buffers=False), has_delay=False)
    shared.x.copy_(torch.arange(10.0))
    facts = CheckpointMetadata(3, "{}", shared.layout.digest, 3)
    checkpoint.save(tmp_path / "run", Checkpoint(facts, shared.state(copy=True)))
    job = Job(model=Model("script"), data=Data("none"), partition=Partition("none"))
    question = SavedModel(str(tmp_path / "run"), job.to_json(), str(tmp_path / "m"))
    answer(question)
    found = safetensors.torch.load_file(tmp_path / "m")
    assert found["body.weight"].tolist() == [[0, 1, 2], [3, 4, 5]]
    assert found["head.bias"].tolist() == [6, 7, 8, 9]
    with pytest.raises(LearnerError, match="gossipctl model export FILE RUN"):
        answer(dataclasses.replace(question, export=""))


def test_another_model_than_the_jobs_code_makes_now_is_refused(trained, small_job, tmp_path):
    _, question = trained(small_job)
    other = dataclasses.replace(small_job, model=Model("mlp")).to_json()
    with pytest.raises(LearnerError, match="put back those with which"):
        answer(dataclasses.replace(question, job=other, export=str(tmp_path / "m")))
    assert not (tmp_path / "m").exists()


def test_a_folder_without_a_readable_checkpoint_is_named(trained, small_job, tmp_path):
    _, question = trained(small_job)
    for path in (tmp_path / "peer-0").iterdir():
        path.write_bytes(b"x")
    with pytest.raises(LearnerError, match=r"no checkpoint that can be read: .* is damaged"):
        answer(question)
