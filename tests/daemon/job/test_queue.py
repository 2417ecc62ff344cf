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


@pytest.mark.parametrize(
    ("code", "count", "ending"),
    [(reasons.FAILED, 2, "failed"), (reasons.FAILED, 1, None), (reasons.APPROVAL, 2, None)],
)
async def test_a_run_gives_way_to_the_next_only_if_it_fails_at_others(
    tmp_path, clock, code, count, ending
):
    store = Store()
    local = SimpleNamespace(
        store=store,
        remember=store.put,
        report=lambda kind, data: None,
        names_of=", ".join,
        progress=SimpleNamespace(state=State.WAITING, run="1-a"),
        overlay=SimpleNamespace(members=SimpleNamespace(is_live=lambda peer: True)),
    )
    notices = SimpleNamespace(read=lambda topic, run: {"bob": code})
    config = SimpleNamespace(data_dir=tmp_path)
    queue = runner.QueueRunner(
        local, config, None, notices, None, None, why_halted=str, has_script=None
    )
    first, *_ = [add(queue.entries) for _ in range(count)]
    with trio.move_on_after(1.1 * runner.GIVE_UP_S):
        await queue._give_up_if_stuck(first)
    assert trio.current_time() >= runner.GIVE_UP_S
    assert first.ending == ending
