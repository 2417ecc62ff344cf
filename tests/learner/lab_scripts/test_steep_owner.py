"""With compression, an owner that pulls away from the others still counts by its gradient."""

from pathlib import Path

import pytest

from learner.job.reading import job_from_table
from learner.lab import Script, run_script

SCRIPT = str(Path(__file__).with_name("steep_script.py"))


def share_of_pooled(kind, **plan):
    table = {"model": {"name": "script"}, "partition": {"parts": 3}, "plan": {"rounds": 1, **plan}}
    job = job_from_table(table, source="test")
    return run_script(Script(SCRIPT, (), {"kind": kind}), job, evaluations=1).metrics["share"]


@pytest.mark.gate
@pytest.mark.parametrize("kind", ["equal", "other optima", "other slopes"])
def test_three_bits_come_nearly_as_close_to_the_pooled_optimum_as_whole_models(kind):
    whole = share_of_pooled(kind)
    assert whole > 0.8
    assert share_of_pooled(kind, bits=3.0) > 0.8 * whole
