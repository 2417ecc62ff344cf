"""An export that is under way when its job or its daemon stops."""

import os
import stat
import sys
import threading
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from daemon import main
from daemon.api.job import model
from daemon.control.errors import RpcError
from daemon.job.provenance.sealing import verify
from daemon.job.state.waiting import EXPORT_S
from daemon.under_way import UnderWay
from learner.model.new_file import NewFile
from learner.protocol.messages import Export
from learner.session import background_files


@pytest.fixture
def job(small_job):
    return replace(small_job, training=replace(small_job.training, rounds=100_000))


@pytest.fixture
def target(tmp_path):
    (tmp_path / "exports").mkdir()
    (path := tmp_path / "exports" / "model").write_text("an earlier export")
    return path


@pytest.fixture
def may_complete(monkeypatch, target):
    """The learner's export to `target` is pending until this event is set."""
    event = threading.Event()
    complete = NewFile.complete

    def complete_later(file):
        if file.path.name == target.name:
            assert event.wait(30)
        complete(file)

    write = background_files.BackgroundFiles.write

    def write_only_exports_in_background(files, file, **options):
        is_export = file.path.name == target.name
        monkeypatch.setattr(background_files, "MIN_BACKGROUND_BYTES", 0 if is_export else 1 << 25)
        return write(files, file, **options)

    monkeypatch.setattr(NewFile, "complete", complete_later)
    monkeypatch.setattr(background_files.BackgroundFiles, "write", write_only_exports_in_background)
    yield event
    event.set()


async def until_exporting(peer, target):
    def is_export(command):
        return isinstance(command, Export) and command.path.endswith(target.name)

    await peer.until(lambda: any(map(is_export, peer.learner.commands)))
    await trio.sleep(1)


async def test_a_stop_lets_it_finish(peers, job, target, may_complete):
    async with peers() as start, trio.open_nursery() as nursery:
        one = await start("a", job=job)
        await one.until_state("training")
        nursery.start_soon(lambda: one.call("model.export", path=str(target)))
        await until_exporting(one, target)
        nursery.start_soon(one.job.stop, True)
        await trio.sleep(EXPORT_S / 2)
        assert one.progress.state == "training"
        may_complete.set()
        one.learner.learner._session._background.wait()
    verify(target)
    assert list(target.parent.iterdir()) == [target]


async def hold(work, seconds, task_status):
    with work.holding():
        task_status.started()
        await trio.sleep(seconds)


@pytest.mark.parametrize("how", ["stop", "withdrawal", "download"])
async def test_no_round_begins_during_the_wait_and_none_is_lost(peers, job, how):
    job = replace(job, training=replace(job.training, checkpoint_every=1000))
    control = SimpleNamespace(downloads=UnderWay())
    async with peers() as start, trio.open_nursery() as nursery:
        await start("a", job=job)
        one = await start("b")
        await one.until(lambda: one.progress.position.round > 2)
        await nursery.start(hold, control.downloads if how == "download" else one.local.exports, 10)
        asked_in = one.progress.position.round
        if how == "stop":
            await one.job.stop(True)
        elif how == "withdrawal":
            await one.job.withdraw("withdrawn")
        else:
            await main._finish_exports(one.node, control)
        assert one.progress.checkpoint.round == one.progress.position.round <= asked_in + 1


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no modes")
@pytest.mark.parametrize("best", [False, True])
async def test_an_export_keeps_the_mode_of_the_file_that_it_replaces(
    peers, small_job, target, best
):
    usual_mode = target.stat().st_mode
    target.chmod(0o400)
    (link := target.with_name("link")).symlink_to(target)
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        for path in (target, link):
            await one.call("model.export", path=str(path), best=best)
    verify(target)
    assert stat.S_IMODE(target.stat().st_mode) == 0o400
    assert link.lstat().st_mode == usual_mode


def test_an_export_is_on_the_disk_before_it_replaces_another(target, monkeypatch):
    def sync_file(descriptor):
        synced.append((os.fstat(descriptor).st_size, target.read_text()))

    synced = []
    monkeypatch.setattr(model, "sync_file", sync_file)
    (file := target.with_name("new")).write_text("new")
    model._put_in_place(file, target)
    assert (synced, target.read_text()) == ([(3, "an earlier export")], "new")


async def test_the_learners_end_leaves_the_earlier_file_and_no_other(
    peers, job, target, may_complete
):
    async def export():
        with pytest.raises(RpcError, match=r"nothing was written.*export the model again"):
            await one.call("model.export", path=str(target))

    async with peers() as start, trio.open_nursery() as nursery:
        one = await start("a", job=job)
        await one.until_state("training")
        nursery.start_soon(export)
        await until_exporting(one, target)
        one.learner.learner.close = lambda: None  # a killed process completes nothing
        one.learner.die()
    assert list(target.parent.iterdir()) == [target]
    assert target.read_text() == "an earlier export"


@pytest.mark.parametrize("best", [False, True])
async def test_an_export_that_cannot_be_signed_replaces_nothing(
    peers, small_job, target, monkeypatch, best
):
    def seal(*_):
        raise OSError("the disk is gone")

    monkeypatch.setattr(model, "seal", seal)
    async with peers() as start:
        one = await start("a", job=small_job)
        await one.until_state("finished")
        with pytest.raises(RpcError, match="the disk is gone"):
            await one.call("model.export", path=str(target), best=best)
    assert list(target.parent.iterdir()) == [target]
    assert target.read_text() == "an earlier export"


@pytest.mark.parametrize(("download_s", "waited_s"), [(5, 5), (1000, EXPORT_S)])
async def test_the_daemon_waits_for_a_download_but_not_for_ever(peers, download_s, waited_s):
    control = SimpleNamespace(downloads=UnderWay())

    async with peers() as start, trio.open_nursery() as nursery:
        one = await start("a")
        await nursery.start(hold, control.downloads, download_s)
        began = trio.current_time()
        await main._finish_exports(one.node, control)
        assert trio.current_time() - began == pytest.approx(waited_s + main.ANSWER_S)
        nursery.cancel_scope.cancel()
