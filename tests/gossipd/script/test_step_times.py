from types import SimpleNamespace

import pytest

from gossipd.script.turns import step_times


def test_a_wait_for_the_device_counts_and_the_very_first_step_does_not(monkeypatch):
    now = 0
    monkeypatch.setattr(step_times, "time", SimpleNamespace(perf_counter=lambda: now))
    times = step_times.StepTimes()
    for durations_s in [60, 0, 0, 0.12], [0, 0, 0, 0.16], [0.16, 0, 0, 0]:
        for seconds in durations_s:
            now += seconds
            times.end_step()
        assert times.take(4) == pytest.approx((sum(durations_s), 0.04))
