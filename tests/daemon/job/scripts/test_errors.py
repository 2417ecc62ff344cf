"""When an owner's allowance to send later errors ends."""

from types import SimpleNamespace

import pytest
import trio
import trio.testing

from daemon.job.scripts.errors import ALLOWED_KEY, ScriptErrors


class Store(dict):
    def put(self, values, *, durable=False):
        self.update(values)


def job_of(leader):
    return SimpleNamespace(brief=lambda: {"author": leader})


def allowing_alice(marks, news=None):
    """Return Bob's errors with his board and store, after he has allowed later ones."""
    store = Store()
    local = SimpleNamespace(
        store=store,
        remember=store.put,
        overlay=SimpleNamespace(my_id="bob"),
        timeline=SimpleNamespace(mark=lambda: marks.append("mark")),
        news=news,
    )
    board = SimpleNamespace(posted=job_of("alice"), withdrawal="", is_restored=False)
    notices = SimpleNamespace(version=lambda topic: 0, read=lambda topic: {})
    errors = ScriptErrors(local, notices, board, SimpleNamespace(error=None))
    errors.allow_later_ones(is_allowed=True)
    return errors, board, store


@pytest.mark.parametrize(
    "change",
    [{}, {"withdrawal": "declined"}, {"is_restored": True}, {"posted": job_of("carol")}],
    ids=["none", "withdrawal", "restore", "leader"],
)
async def test_an_allowance_that_has_ended_does_not_come_back(change):
    waiting = trio.lowlevel.ParkingLot()
    errors, board, store = allowing_alice([], waiting.park)
    before = vars(board).copy()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(errors.keep)
        for state in (change, before):
            vars(board).update(state)
            waiting.unpark_all()
            await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert errors.sends_later_ones == (not change)
    assert store[ALLOWED_KEY] == ("" if change else "alice")


def test_ending_it_leaves_a_mark_by_which_a_snapshot_is_detected():
    marks = []
    errors, _, _ = allowing_alice(marks)
    errors.allow_later_ones(is_allowed=False)
    assert marks == ["mark"]
