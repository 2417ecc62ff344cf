"""What a queue stores, and when its entry gives way."""

from types import SimpleNamespace

import pytest
import trio

from daemon.job.life import State
from daemon.job.queue import entries, runner
from gossipd.script.runs.code import ScriptCode
from learner.job import reasons

CODE = ScriptCode("train.py", {"train.py": b""})
FORMAT_1 = (
    '{"format":1,"last_number":7,"entries":[{"number":7,"command":["python","train.py"],'
    '"folder":"/home/a","script":"train.py","digest":"00","main":"train.py","values":{"lr":"0.1"},'
    '"start":{"offer":"ab"},"is_fresh":true,"fresh_after":3,"runs":[],"ending":null,"reason":""}]}'
)


class Store(dict):
    def put(self, values, *, durable=False):
        self.update(values)


def add(queue):
    entry = entries.Entry(command=["python", "train.py"], folder="/nowhere", script="train.py")
    queue.add(entry, CODE)
    return entry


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
    assert queue.all == [second, third]
    files = [path.relative_to(tmp_path).as_posix() for path in tmp_path.rglob("*.py")]
    assert files == ["queue/3/code/train.py"]
    assert not (tmp_path / "queue" / "1").exists()


def runner_beside_bob(folder, code, *, has_attached=False):
    """Return a leader's runner whose run waits, and the reasons of the other members."""
    store = Store()
    codes = {"bob": code}
    progress = SimpleNamespace(state=State.WAITING, run="1-a")
    local = SimpleNamespace(
        store=store,
        remember=store.put,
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
