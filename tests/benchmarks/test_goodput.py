"""The figures of `benchmarks.goodput` mean what its docstring says."""

import math

from benchmarks.goodput.figures import Figures, figures_of
from benchmarks.goodput.trial import Event


def test_shares_leave_out_the_slow_site_own_faults_and_steps_after_the_end():
    figures = figures_of(
        [
            Event("slow", "step", 110, 10),
            Event("steady", "step", 104, 2),
            Event("hanging", "fault", 106, 5),
            Event("killed", "step", 112, 4),
            Event("steady", "model", 109, 80),
            Event("slow", "model", 110, 99),
            Event("steady", "end", 110, 0),
        ]
    )
    assert figures == Figures(healthy_share=16, steady_share=20, run_s=10, curve=[(9, 80)])


def test_a_target_may_be_reached_and_lost_again():
    figures = Figures(0, 0, 4, [(1, 50), (2, 95), (3, 70), (4, 90)])
    assert (figures.reaches_s(90), figures.stays_s(90)) == (2, 4)
    assert (figures.reaches_s(96), figures.stays_s(95)) == (math.inf, math.inf)
