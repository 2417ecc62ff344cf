"""An export that is under way when its job or its daemon stops."""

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

    async def download(task_status):
        with control.downloads.holding():
            task_status.started()
            await trio.sleep(download_s)

    async with peers() as start, trio.open_nursery() as nursery:
        one = await start("a")
        await nursery.start(download)
        began = trio.current_time()
        await main._finish_exports(one.node, control)
        assert trio.current_time() - began == pytest.approx(waited_s + main.ANSWER_S)
        nursery.cancel_scope.cancel()
