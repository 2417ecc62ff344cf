"""What finished runs keep on disk."""

import dataclasses
import errno
import os

import pytest
import safetensors.torch
import torch

from daemon.control.errors import RpcError
from daemon.job.training.checkpoint_folders import (
    SavedRun,
    checkpoint_dir,
    drop_older_checkpoints,
    saved_runs,
    supersedes,
)
from daemon.job.training.retention import make_spare
from learner.job.settings import Experiment, Job, Privacy
from learner.metadata.checkpoint_contents import drop_training_state
from learner.metadata.checkpoint_metadata import CheckpointMetadata, NoCheckpoint, checkpoint_files
from learner.metadata.final_weights import has_final_weights, read_final_weights, sha256_of
from learner.model import checkpoint
from learner.protocol.messages import (
    CheckpointSaved,
    Import,
    Imported,
    Rest,
    Rested,
    SaveCheckpoint,
)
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


def save_two(folder, newer=TENSORS):
    older = TENSORS | {"x": -MODEL["x"]}
    return [checkpoint.save(folder, checkpoint.Checkpoint(METADATA, t)) for t in (older, newer)]


def damage_weights(path):
    data = path.read_bytes()
    path.write_bytes(data.replace(MODEL["x"][0, 7:9].numpy().tobytes(), bytes(8)))


@pytest.mark.parametrize("damage", [damage_weights, lambda path: path.write_bytes(b"")])
def test_the_spare_stands_in_for_a_damaged_final_checkpoint(tmp_path, damage):
    _, final = save_two(tmp_path)
    make_spare(tmp_path)
    damage(final)
    ranges = [(0, 9000)]
    sha256 = sha256_of(MODEL["x"].numpy().data.cast("B"), ranges)
    assert has_final_weights(tmp_path, sha256, ranges)
    assert sha256_of(read_final_weights(tmp_path)[1], ranges) == sha256
    torch.testing.assert_close(checkpoint.load_newest(tmp_path)[0].tensors, MODEL, rtol=0, atol=0)


def test_a_run_with_one_checkpoint_gets_a_spare(path):
    make_spare(path.parent)
    final, spare = checkpoint_files(path.parent)
    assert final == path
    final.unlink()
    make_spare(path.parent)
    assert checkpoint_files(path.parent) == [spare]
    torch.testing.assert_close(checkpoint.load_newest(path.parent)[0].tensors, MODEL)


def damage_state(path):
    path.write_bytes(path.read_bytes().replace(torch.ones(2).numpy().tobytes(), bytes(8), 1))


@pytest.mark.parametrize("damage", [None, damage_weights, damage_state])
def test_an_earlier_run_loses_its_spare_only_if_its_final_checkpoint_is_intact(tmp_path, damage):
    spare, final = save_two(folder := checkpoint_dir(tmp_path, "run"))
    make_spare(folder)
    if damage:
        damage(final)
    drop_older_checkpoints(saved_runs(tmp_path, ["run"]), current="another")
    assert checkpoint_files(folder) == ([final, spare] if damage else [final])


def test_an_older_checkpoint_does_not_stand_in_for_an_intact_one(tmp_path):
    save_two(tmp_path)
    sha256 = sha256_of((-MODEL["x"]).numpy().data.cast("B"), [(0, 9000)])
    assert not has_final_weights(tmp_path, sha256, [(0, 9000)])


@pytest.mark.parametrize("is_disk_full", [False, True])
def test_the_older_checkpoint_stays_if_no_spare_can_be_made(tmp_path, monkeypatch, is_disk_full):
    older, final = save_two(tmp_path)
    before = older.read_bytes()
    if is_disk_full:
        monkeypatch.setattr(os, "utime", no_space)
    else:
        damage_weights(final)
    make_spare(tmp_path)
    assert older.read_bytes() == before
    assert sorted(tmp_path.iterdir()) == [older, final]


async def test_a_finished_run_keeps_its_training_state_once_and_only_on_the_disk(peers, small_job):
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        folder = checkpoint_dir(one.config.data_dir, one.progress.run)
        final, spare = map(safetensors.torch.load_file, checkpoint_files(folder))
        assert final["x"][0].equal(one.model())
        assert spare["x"].equal(final["x"])
        assert final.keys() - spare.keys() == {"memory.momentum"}
        assert "memory.momentum" not in one.learner.learner._session._exchange.state()

        before = {path: path.read_bytes() for path in checkpoint_files(folder)}
        await one.job.stop(stopped=True)
        assert {path: path.read_bytes() for path in checkpoint_files(folder)} == before
        assert one.progress.results.last is not None


async def write_model_of_ones(peer, path):
    await peer.call("model.export", path=str(path))
    tensors = safetensors.torch.load_file(path)
    ones = {name: torch.ones_like(tensor) for name, tensor in tensors.items()}
    safetensors.torch.save_file(ones, path)


async def test_a_model_that_is_imported_after_the_end_is_saved(peers, small_job, tmp_path):
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        await write_model_of_ones(one, tmp_path / "ones")
        await one.call("model.import", path=str(tmp_path / "ones"))
        saved, _ = checkpoint.load_newest(checkpoint_dir(one.config.data_dir, one.progress.run))
        assert saved.tensors["x"].eq(1).all()


@pytest.mark.parametrize("is_saved_before_rest", [False, True])
async def test_a_model_that_is_imported_just_before_the_rest_is_saved(
    peers, small_job, tmp_path, is_saved_before_rest
):
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        await write_model_of_ones(one, tmp_path / "ones")
        await one.learner.call(Import(str(tmp_path / "ones")), Imported)
        if is_saved_before_rest:
            await one.learner.call(SaveCheckpoint(), CheckpointSaved)
        await one.learner.call(Rest(), Rested)
        assert one.learner.learner._session._model.is_resting is is_saved_before_rest
        await one.learner.call(SaveCheckpoint(), CheckpointSaved)
        saved, _ = checkpoint.load_newest(checkpoint_dir(one.config.data_dir, one.progress.run))
        assert saved.tensors["x"].eq(1).all()


async def test_the_import_of_a_run_takes_no_damaged_weights(peers, small_job):
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        model = one.model().clone()
        final, _ = checkpoint_files(checkpoint_dir(one.config.data_dir, one.progress.run))
        final.write_bytes(final.read_bytes().replace(model[2:6].numpy().tobytes(), bytes(16)))
        with pytest.raises(RpcError, match=r"damaged checkpoint \(the checksum of x does not fit"):
            await one.call("model.import", path=str(final))
        await one.call("model.import", path=one.progress.run)
        assert one.model().equal(model)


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
