"""A job's `training.best_by` says whether higher or lower is better."""

from dataclasses import replace

import pytest

from daemon.job.monitors.choice import score
from daemon.job.posting.board import JobRejected
from daemon.job.state.round_result import RoundResult
from learner.job.reading import job_from_table
from learner.schema import SchemaError


def job_by(best_by):
    table = {"model": {"name": "script"}, "training": {"best_by": best_by}}
    return job_from_table(table, source="job.toml")


@pytest.mark.parametrize(("by", "expected"), [("+gap", 3), ("-gap", -3), ("gap", 3)])
def test_the_sign_decides_and_a_stored_name_keeps_its_meaning(by, expected):
    assert score(RoundResult(1, reported={"gap": 3.0}), by) == expected


async def test_a_new_job_needs_a_sign_for_an_unknown_metric(peers):
    async with peers() as start:
        ann = await start("ann")
        with pytest.raises(JobRejected, match=r'best_by = "-regret" if a lower .* "\+regret"'):
            await ann.job.submit(job_by("regret"))
        assert ann.job.posted is None
        assert (await ann.job.submit(job_by("+regret"))).job.training.best_by == "+regret"


async def test_a_stored_job_without_a_sign_can_still_be_changed(peers):
    async with peers() as start:
        ann = await start("ann")
        stored = job_by("reward")
        await ann.job.spreader.submit(stored)
        changed = replace(stored, training=replace(stored.training, min_peers=1))
        assert (await ann.job.submit(changed)).job.training.best_by == "reward"
        assert ann.job.templates.current().training.best_by == "reward"


def test_a_built_in_job_refuses_the_wrong_sign():
    with pytest.raises(SchemaError, match="would keep the worst model"):
        job_from_table({"training": {"best_by": "+loss"}}, source="job.toml")
