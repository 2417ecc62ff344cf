"""The founder's choices of a threshold and of a category's values, also in an amendment."""

import pytest

from daemon.control.errors import RpcError
from tests.study.api.page_sites import PLAN, open_study_fixture, ward  # noqa: F401

STAGES = ["low", "middle", "high"]


def with_stages():
    head, *lines = ward("North").splitlines()
    stages = ["middle"] * 2 + ["low", "high"] * len(lines)
    rows = [f"{line},{stage}" for line, stage in zip(lines, stages, strict=False)]
    return "\n".join([f"{head},stage", *rows])


async def test_a_founder_chooses_values_and_a_threshold_and_amends_them(open_study):
    async with open_study() as study:
        north = await study.add("North")
        await north.choose(with_stages())
        form = PLAN | {"title": "", "statistics": True, "values": {"stage": STAGES}}
        state = await north.call("steps.draft", form=form)
        assert [offer["threshold"] for offer in state["thresholds"]] == [10, 5, 1]
        with pytest.raises(RpcError, match="Name your site"):
            await north.call("steps.estimate")
        await north.call("steps.save", form={"sites": ["North", "South"]})
        estimate = await north.call("steps.estimate")
        assert estimate["thresholds"][0]["columns"] == ["stage"]

        await north.call("steps.save", form={"title": "Hearts", "least_records": 1})
        review = await north.call("steps.review")
        assert review["withholding"] == estimate
        assert "for the threshold 1. Table 1: none" in review["notes"][-1]
        assert "They read all values that you have listed for “stage”." in review["summary"]
        await north.call("steps.submit")
        job = north.peer.job.posted.job
        assert job.statistics.least_records == 1
        assert job.data.columns["stage"]["values"] == STAGES

        state = await north.call("steps.amend", step="study")
        assert state["form"]["values"] == {"stage": STAGES}
        assert await north.call("steps.estimate") == estimate
        await north.call("steps.submit", form={"kinds": {"stage": "left out"}, "least_records": 0})
        job = north.peer.job.posted.job
        assert job.statistics.least_records == 0
        assert job.data.columns["stage"]["kind"] == "left out"

        await north.call("steps.amend")
        assert not (await north.call("steps.save", form={"outcome": "stage"}))["form"]["values"]
