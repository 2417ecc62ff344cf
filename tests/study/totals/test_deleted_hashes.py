"""Hashes of records are a copy of the data: no backup has them, and a deletion covers them."""

import shutil
from dataclasses import replace

import pytest
import trio

from daemon.advice.consent_summary import KEEPS_HASHES, summary
from daemon.api.job.copies import HASHES
from daemon.catalogue import Terms
from daemon.migration import VERSION
from daemon.reader import open_reader
from daemon.storage.kept import keep
from tests.daemon.test_snapshots import restarted
from tests.study.totals.test_approved_records import (
    answered,
    evaluated_job,
    first_run,
    study_job,
    write_ward,
)
from tests.study.totals.traces import traces_in_backup, traces_in_folder, traces_of

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")


async def test_nothing_is_left_of_a_study_that_has_trained_on_changing_data(peers, tmp_path):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, evaluated_job())
        assert KEEPS_HASHES in summary(await south.call("job.show"))
        folder = north.config.data_dir
        write_ward(tmp_path / "north.csv", 61)
        await north.call("job.repeat")
        for peer in (north, south):
            await peer.until(lambda peer=peer: peer.job.board.unapproved)
            await peer.call("job.approve", run=north.job.run)
        await answered(north, south)
        keep(folder, 3)  # as an upgrade does
        history = next(folder.glob("checkpoints/*/records.npz"))
        shutil.copy(history, history.with_name(".records.npz.new"))  # as a crash leaves it

        traces = traces_of(folder)
        assert {"state.db", "records.npz"} <= set(traces_in_folder(folder, traces))
        assert not traces_in_backup(folder, traces)
        assert (await north.call("job.withdraw"))["copies"] == [HASHES]
        answer = await north.call("job.withdraw", delete=True)
        assert (answer["deleted"], answer["copies"]) == ([HASHES], [])
        assert not traces_in_folder(folder, traces)
        assert list(folder.glob("checkpoints/*/*.safetensors"))


async def test_another_job_keeps_its_hashes_and_is_asked_about_its_next_totals(peers, tmp_path):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job())
        other = await north.catalogue.add(replace(study_job(), name="other"), Terms())
        await south.until(lambda: len(south.catalogue.shown()) == 2)
        joined = await south.catalogue.join(south.catalogue.shown()[1], Terms(joined=True))
        await south.call("job.approve", about=joined, run=joined.run, later=True)
        await south.until(lambda: joined.extension.is_complete)
        traces = traces_of(south.config.data_dir)

        south.store.set_version(VERSION)
        south.vanish()
        await trio.sleep(1)
        (tmp_path / "reader").mkdir()
        async with open_reader(south.config, tmp_path / "reader") as reader:  # without a daemon
            methods = await reader.methods(south.job.name)
            answer = await methods["job.withdraw"].handler(delete=True)
        assert f"For other: {HASHES}." in answer["stays"]
        south = await restarted(start, south, data={"source": south.config.data.source})
        joined = south.catalogue.shown()[1]
        await trio.sleep(5)
        await north.call("job.repeat", about=other)
        await trio.sleep(20)
        shown = await south.call("job.show", about=joined)
        assert "You have deleted" in shown["data_change"]["text"]
        await south.call("job.decline", about=joined, delete=True)
        assert not traces_in_folder(south.config.data_dir, traces)
