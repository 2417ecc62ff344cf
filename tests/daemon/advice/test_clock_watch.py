"""Detection of wrong clocks, in virtual time."""

import time
from types import SimpleNamespace

import pytest
import trio

from daemon.advice.clock_watch import SETTLED_S, look_at_clock, watch_clock

DAY_S = 86400.0


class Machine:
    """The part of a node that compares clocks; its clock is `ahead_s` ahead of its neighbours'."""

    def __init__(self, ahead_s=None, *, certified_in_s=-1.0):
        self.ahead_s = ahead_s
        self.overlay = SimpleNamespace(clock_ahead_s=lambda: self.ahead_s)
        begins_at = time.time() + certified_in_s
        self.signer = SimpleNamespace(certified=SimpleNamespace(begins_at=begins_at))
        self.reports = []
        self.report = lambda kind, data: self.reports.append((kind, data))


@pytest.mark.parametrize(
    ("machine", "problem"),
    [
        (Machine(None), ""),
        (Machine(299.0), ""),
        (Machine(-299.0), ""),
        (Machine(DAY_S), "1 day, 0:00:00 ahead of the clocks of its neighbours: set it"),
        (Machine(-3600.0), "1:00:00 behind the clocks of its neighbours: set it"),
        (Machine(None, certified_in_s=DAY_S + 3600), "behind, when this peer had no certificate"),
        (Machine(0.0, certified_in_s=DAY_S), ""),
    ],
)
def test_a_wrong_clock_is_a_problem_with_the_difference_and_advice(machine, problem):
    state = look_at_clock(machine)
    assert problem in state.problem
    assert bool(state.problem) == bool(problem)


async def test_a_clock_that_stays_wrong_gives_one_warning(clock):
    machine = Machine(-DAY_S)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch_clock, machine)
        await trio.sleep(SETTLED_S - 1)
        assert machine.reports == []
        await trio.sleep(12)
        ((kind, data),) = machine.reports
        assert (kind, data["ahead_s"]) == ("clock.wrong", -DAY_S)
        assert data["reason"].startswith("this machine's clock is 1 day, 0:00:00 behind")
        for ahead_s in (None, -DAY_S):  # its links come and go
            machine.ahead_s = ahead_s
            await trio.sleep(2 * SETTLED_S)
        assert len(machine.reports) == 1
        for ahead_s in (0.0, DAY_S):
            machine.ahead_s = ahead_s
            await trio.sleep(2 * SETTLED_S)
        assert [data["ahead_s"] for _, data in machine.reports] == [-DAY_S, DAY_S]
        nursery.cancel_scope.cancel()


async def test_a_clock_that_is_soon_set_gives_no_warning(clock):
    machine = Machine(None, certified_in_s=DAY_S)
    with trio.move_on_after(10 * SETTLED_S):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch_clock, machine)
            await trio.sleep(SETTLED_S / 2)
            machine.ahead_s = 0.0
    assert machine.reports == []
