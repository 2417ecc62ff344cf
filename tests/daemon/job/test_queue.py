"""What a queue stores, and when its entry gives way."""

import errno
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from daemon.job.life import State
from daemon.job.queue import disks, entries, runner
from daemon.storage.store import StoreFailed
from gossipd.script.runs.code import ScriptCode
from learner.job import reasons

CODE = ScriptCode("train.py", {"train.py": b""})
FORMAT_1 = (
    '{"format":1,"last_number":7,"entries":[{"number":7,"command":["python","train.py"],'
    '"folder":"/home/a","script":"train.py","digest":"00","main":"train.py","values":{"lr":"0.1"},'
    '"start":{"offer":"ab"},"is_fresh":true,"fresh_after":3,"runs":[],"ending":null,"reason":""}]}'
)


class Store(dict):
    is_full = False

    def put(self, values, *, durable=False):
        if self.is_full:
            raise StoreFailed("no space left")
        self.update(values)


def add(queue):
    entry = entries.Entry(command=["python", "train.py"], folder="/nowhere", script="train.py")
    queue.add(entry, CODE)
    return entry


def with_code(folder):
    return sorted(path.parents[1].name for path in folder.glob("queue/*/code/train.py"))


def test_the_first_format_keeps_its_meaning(tmp_path):
    queue = entries.Entries(Store(queue=FORMAT_1), tmp_path)
    assert queue.open[0].variables() == {
        "GOSSIPD_SET": '{"lr": "0.1"}',
        "GOSSIPD_START": '{"offer": "ab"}',
        "GOSSIPD_QUEUED": "1",
        "GOSSIPD_FRESH": "3",
    }
    assert add(queue).number == 8


def test_only_the_last_ended_entries_stay_with_their_folders(tmp_path, monkeypatch):
    monkeypatch.setattr(entries, "MAX_ENDED", 1)
    queue = entries.Entries(Store(), tmp_path)
    first, second, third = add(queue), add(queue), add(queue)
    queue.end(first, "finished")
    queue.end(second, "failed")
    queue.save()
    assert queue.all == [second, third]
    assert with_code(tmp_path) == ["2", "3"]
    assert not (tmp_path / "queue" / "1").exists()


def test_an_entry_keeps_its_code_until_its_end_is_stored(tmp_path):
    store = Store()
    queue = entries.Entries(store, tmp_path)
    queue.end(add(queue), "finished")
    store.is_full = True
    with pytest.raises(StoreFailed):
        queue.save()
    assert len(entries.Entries(store, tmp_path).open) == 1
    assert with_code(tmp_path) == ["1"]
    store.is_full = False
    queue.save()
    assert (entries.Entries(store, tmp_path).open, with_code(tmp_path)) == ([], [])


def test_a_failed_entry_is_queued_last_and_gets_a_copy_if_it_has_none(tmp_path):
    store = Store(queue=FORMAT_1.replace('null,"reason":""', '"failed","reason":"exit code 1"'))
    queue = entries.Entries(store, tmp_path)
    (failed,) = queue.all
    add(queue)
    store.is_full = True
    with pytest.raises(StoreFailed):
        queue.reopen(failed, CODE)
    assert [entry.ending for entry in queue.all] == ["failed", None]
    store.is_full = False
    queue.reopen(failed, CODE)
    waiting, again = entries.Entries(store, tmp_path).open
    assert (waiting.number, again.number, again.reason) == (8, 7, "")
    assert again.variables() == failed.variables()
    assert with_code(tmp_path) == ["7", "8"]


@pytest.mark.parametrize(
    ("error", "total_mb", "free_mb", "is_full"),
    [
        (None, 1000, 100, False),
        (None, 1000, 1, True),
        (None, 0, 0, False),
        (errno.EDQUOT, 1000, 100, True),
        (errno.EROFS, 1000, 0, False),
    ],
)
def test_a_disk_is_full_if_room_would_help(
    tmp_path, monkeypatch, error, total_mb, free_mb, is_full
):
    usage = SimpleNamespace(total=total_mb * 10**6, free=free_mb * 10**6)
    monkeypatch.setattr(disks.shutil, "disk_usage", lambda folder: usage)
    if error:
        monkeypatch.setattr(disks.tempfile, "TemporaryFile", Mock(side_effect=OSError(error, "")))
    reason = disks.why_no_room(tmp_path, tmp_path)
    assert reason.startswith(f"the disk of {tmp_path} is full") if is_full else not reason


def runner_beside_bob(folder, code, *, has_attached=False):
    """Return a leader's runner whose run waits, and the reasons of the other members."""
    store = Store()
    codes = {"bob": code}
    progress = SimpleNamespace(state=State.WAITING, run="1-a")
    local = SimpleNamespace(
        store=store,
        report=lambda kind, data: None,
        names_of=", ".join,
        progress=progress,
        overlay=SimpleNamespace(members=SimpleNamespace(is_live=lambda peer: True)),
    )
    notices = SimpleNamespace(read=lambda topic, run: codes)
    expected = SimpleNamespace(have_attached=lambda: {"bob"} if has_attached else set())
    config = SimpleNamespace(data_dir=folder)
    queue = runner.QueueRunner(
        local, config, None, notices, None, expected, why_halted=str, has_script=None
    )
    return queue, codes


@pytest.mark.parametrize(
    ("code", "count", "ending"),
    [
        (reasons.FAILED, 2, "failed"),
        (reasons.NO_OFFER, 2, "failed"),
        (reasons.FAILED, 1, None),
        (reasons.APPROVAL, 2, None),
        (reasons.NO_SCRIPT, 2, None),
    ],
)
async def test_a_run_gives_way_to_the_next_only_if_it_fails_at_others(
    tmp_path, clock, code, count, ending
):
    queue, _ = runner_beside_bob(tmp_path, code)
    first, *_ = [add(queue.entries) for _ in range(count)]
    with trio.move_on_after(1.1 * runner.GIVE_UP_S):
        await queue._give_up_if_stuck(first)
    assert trio.current_time() >= runner.GIVE_UP_S
    assert first.ending == ending


@pytest.mark.parametrize(("trains_s", "ending"), [(5, "failed"), (100, None)])
async def test_a_script_that_keeps_crashing_ends_an_entry_unless_it_mostly_trains(
    tmp_path, clock, trains_s, ending
):
    queue, codes = runner_beside_bob(tmp_path, "", has_attached=True)
    first, _ = add(queue.entries), add(queue.entries)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(queue._give_up_if_stuck, first)
        while trio.current_time() < 3 * runner.GIVE_UP_S:
            codes["bob"] = reasons.NO_SCRIPT
            await trio.sleep(60)
            codes["bob"] = ""
            await trio.sleep(trains_s)
        nursery.cancel_scope.cancel()
    assert first.ending == ending


@pytest.mark.parametrize(("awaited", "failing"), [("bob", {"bob"}), ("carol", set())])
def test_a_round_that_waits_for_a_slow_member_is_not_stuck(tmp_path, awaited, failing):
    queue, _ = runner_beside_bob(tmp_path, reasons.FAILED)
    queue._local.progress.state = State.TRAINING
    queue._local.progress.waits = SimpleNamespace(awaited=(awaited,))
    assert queue._failing_members() == failing
