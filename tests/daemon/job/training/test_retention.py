"""What finished runs keep on disk."""

import dataclasses
import errno
import os

import pytest
import safetensors.torch
import torch

from daemon.job.training.checkpoint_folders import SavedRun, saved_runs, supersedes
from learner.job.settings import Experiment, Job, Privacy
from learner.metadata.checkpoint_contents import drop_training_state
from learner.metadata.checkpoint_metadata import CheckpointMetadata, NoCheckpoint
from learner.model import checkpoint
from tests.daemon.test_runs import submitted
from tests.daemon.test_session import training

METADATA = CheckpointMetadata(3, "{}", "layout", 3)
MODEL = {"x": torch.arange(9000.0)[None], "steps": torch.tensor([7]), "none": torch.zeros(0)}
TENSORS = MODEL | {"memory.start": torch.ones(9001), "optimizer.exp_avg": torch.ones(9000)}


@pytest.fixture
def path(tmp_path):
    return checkpoint.save(tmp_path, checkpoint.Checkpoint(METADATA, TENSORS, {"name": "é"}))


def no_space(*_, **__):
    raise OSError(errno.ENOSPC, "No space left on device")


def test_a_reduced_checkpoint_has_its_model_and_its_time(path):
    before = path.stat()
    path.with_name(f".{path.name}.new").write_text("left by kill -9")
    drop_training_state(path)
    found, warnings = checkpoint.load_newest(path.parent)
    assert (found.metadata, found.meaning, warnings) == (METADATA, {"name": "é"}, [])
    torch.testing.assert_close(found.tensors, MODEL, rtol=0, atol=0)
    assert path.stat().st_size < 1.2 * MODEL["x"].nbytes
    assert (path.stat().st_mtime_ns, path.stat().st_mode) == (before.st_mtime_ns, before.st_mode)
    assert list(path.parent.iterdir()) == [path]


@pytest.mark.parametrize("size", [4, 100, -4])
def test_a_damaged_checkpoint_stays_as_it_is(path, size):
    path.write_bytes(before := path.read_bytes()[:size])
    with pytest.raises(NoCheckpoint, match="damaged"):
        drop_training_state(path)
    assert [file.read_bytes() for file in path.parent.iterdir()] == [before]


def test_a_checkpoint_of_an_earlier_release_stays_whole(path):
    text = METADATA.to_json()
    metadata = {"gossipd": text, "digest": checkpoint._digest(text, TENSORS)}
    safetensors.torch.save_file(TENSORS, path, metadata)
    drop_training_state(path)
    assert checkpoint.load_newest(path.parent)[0].tensors.keys() == TENSORS.keys()


@pytest.mark.parametrize(
    ("finished", "latest", "layout", "expected"),
    [
        (Job(), Job(seed=2), "same", True),
        (Job(), Job(), "other", False),
        (Job(privacy=Privacy(mechanism="dp-sgd")), Job(), "same", False),
        (Job(), Job(experiment=Experiment(1)), "same", False),
        (Job(experiment=Experiment(1)), Job(experiment=Experiment(2)), "other", True),
    ],
)
def test_a_run_keeps_its_state_while_a_job_can_continue_it(
    finished, latest, layout, expected, tmp_path, monkeypatch
):
    def saved(job, layout):
        return SavedRun(tmp_path, 0, None, 0.0, CheckpointMetadata(1, job, layout, 1))

    monkeypatch.setattr(SavedRun, "job", property(lambda run: run.metadata.job))
    assert supersedes(saved(latest, layout), saved(finished, "same")) is expected


async def test_superseded_runs_are_reduced_once_there_is_space(peers, small_job, monkeypatch):
    def are_reduced():
        runs = saved_runs(one.config.data_dir)
        return [checkpoint.load_newest(run.folder)[0].is_model_only for run in runs]

    async with peers() as start:
        one = await start("a")
        await submitted(one, training(small_job, rounds=1))
        with monkeypatch.context() as patch:
            patch.setattr(os, "utime", no_space)
            await submitted(one, training(small_job, rounds=2))
        assert "No space left" in one.saw("checkpoint.failed")[0]["reason"]
        assert are_reduced() == [False, False]
        await submitted(one, dataclasses.replace(training(small_job, rounds=1), seed=2))
        assert are_reduced() == [False, True, True]

        latest = saved_runs(one.config.data_dir)[0].folder
        latest.rename(latest.with_name("moved away"))
        assert await submitted(one, training(small_job, rounds=3)) == [3]
