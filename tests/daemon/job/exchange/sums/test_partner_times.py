"""What the status of a job with secure aggregation names as its limit, in virtual time."""

import pytest

from daemon.job.exchange.sums.partner_times import PartnerTimes
from daemon.job.state.sum_notes import Joint, Ready, SumState
from tests.daemon.job.exchange.sums import test_exchange
from tests.daemon.test_session import linked, training
from tests.daemon.test_slow_lines import Lines

pytestmark = [pytest.mark.gate, pytest.mark.usefixtures("seldom_heartbeats")]
job = test_exchange.job


async def limits_of(start, job, *, work_s, line_s):
    """Train at three peers, and return what limits each."""
    three = [await start(name, work_s=own_s) for name, own_s in zip("abc", work_s, strict=True)]
    await linked(*three)
    Lines(dict(zip(three, line_s, strict=True)))
    await three[0].job.spreader.submit(training(job, rounds=8))
    for peer in three:
        await peer.until_state("finished", within_s=1000)
    statuses = [await peer.call("train.status") for peer in three]
    warnings = " ".join(warning for status in statuses for warning in status["warnings"])
    assert ("wait for this peer" in warnings) == (max(work_s) > min(work_s))
    return [status["time"]["limit"] for status in statuses]


@pytest.mark.parametrize("line_s", [(2, 2, 2), (2, 3, 4), (0.1, 0.1, 4)])
@pytest.mark.parametrize("work_s", [0.1, 1.0])
async def test_slow_lines_are_not_blamed_on_steps(peers, job, line_s, work_s):
    async with peers() as start:
        for limit in await limits_of(start, job, work_s=(work_s,) * 3, line_s=line_s):
            assert "line" in limit or "transfers" in limit


async def test_slow_steps_are_named(peers, job):
    async with peers() as start:
        limits = await limits_of(start, job, work_s=(1, 1, 9), line_s=(0.2, 0.2, 0.2))
        assert limits == ["the steps of c", "the steps of c", ""]


def standing(round, key=None):
    return SumState("run", Joint(round), ready=key and Ready(key * 32, 1.0, ()))


@pytest.mark.parametrize(
    ("began_at", "ended_at", "waited_s", "early_s"),
    [
        (10, 12, 0, 0),
        (15, 17, 0, 0),  # its slices have arrived late
        (15, 20, 3, 0),  # and its steps are slow too
        (5, 7, 0, 0),  # this peer's slices have arrived late
        (5, 6, 0, 1),
        (5, 13, 1, 0),
    ],
)
def test_only_longer_steps_count_as_a_wait_for_steps(began_at, ended_at, waited_s, early_s):
    """This peer trains from 10 to 12."""
    times = PartnerTimes()
    times.on_own_turn(10)
    notes = [
        (0, standing(0, b"a")),
        (began_at, standing(1)),
        (ended_at, standing(1, b"b")),
        (21, standing(1, b"b")),  # a heartbeat
    ]
    old = None
    for now, note in notes:
        times.on_standing("b", old, note, now)
        old = note
    times.on_masked(["me", "b"])
    # The member completes the sum and its next turn, while this peer still receives slices.
    times.on_standing("b", old, standing(2), 30)
    times.on_standing("b", standing(2), standing(2, b"c"), 32)
    assert max(0, times.ready_times()["b"] - 12) == waited_s
    assert times.early_s(12) == early_s
