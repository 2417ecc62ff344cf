"""The simulator's scenarios on networks of hundreds, held to the bounds of `benchmarks.overlay`."""

from dataclasses import replace

import pytest

from benchmarks.overlay import CASES
from overlay.simulator.report import simulate

# Peers, and for how many seconds the trouble lasts.
SIZES = {
    "crash": (400, 0),
    "silence": (200, 0),
    "cut": (100, 120),
    "slow": (100, 60),
    "half": (200, 0),
}


@pytest.mark.parametrize("name", SIZES)
def test_a_large_network_keeps_the_bounds_of_the_benchmark(name):
    case, (peers, duration_s) = CASES[name], SIZES[name]
    options = replace(case.settings.options, duration_s=float(duration_s))
    report = simulate(replace(case.settings, peers=peers, options=options))
    for bound in case.bounds:
        assert bound.holds(bound.figure([report])), (bound.name, report)
