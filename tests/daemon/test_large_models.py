"""A built-in job whose model counts as large, with a whole node in memory."""

from dataclasses import replace

import pytest
import torch
from safetensors.torch import load_file

from daemon.job.monitors.best_model import FILE
from daemon.job.training.checkpoint_folders import checkpoint_dir
from learner.metadata.checkpoint_metadata import checkpoint_files
from learner.script import needs
from learner.script.needs import Room
from learner.session import background_files

AMPLE = Room(free_memory=10**12, machine_memory=1e12, allowed_memory=1e12, free_disk=1e12)


@pytest.mark.parametrize(("free_memory", "kind"), [(10**12, "train.needs"), (0, "train.warning")])
async def test_the_owner_is_told_the_needs(peers, small_job, monkeypatch, free_memory, kind):
    monkeypatch.setattr(needs, "MIN_WEIGHTS", 0)
    monkeypatch.setattr(Room, "at", lambda folder: replace(AMPLE, free_memory=free_memory))
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        (event,) = one.saw("train.needs") + one.saw("train.warning")
        assert one.saw(kind) == [event]
        assert event["reason"].startswith("this run needs about")


async def test_a_finished_run_has_all_its_files_of_the_background(
    peers, small_job, monkeypatch, tmp_path
):
    monkeypatch.setattr(background_files, "MIN_BACKGROUND_BYTES", 0)
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        folder = checkpoint_dir(one.config.data_dir, one.progress.run)
        assert one.progress.checkpoint.round == small_job.training.rounds
        assert one.progress.results.best is not None
        assert (folder / FILE).is_file()
        assert not [*folder.glob(".*"), *folder.glob("*.part")]
        await one.job.running().export_model(tmp_path / "model")
        exported = load_file(tmp_path / "model")
        values = torch.cat([exported[name].flatten() for name in sorted(exported, reverse=True)])
        assert values.equal(load_file(checkpoint_files(folder)[0])["x"][0])
        assert "writing" not in str(one.progress.reason)
