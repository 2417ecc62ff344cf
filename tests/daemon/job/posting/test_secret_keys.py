"""The daemon submits no job with a possible credential, whichever program asks it to."""

import pytest

from daemon.control.errors import RpcError
from daemon.job.posting.secret_keys import unallowed_keys
from learner.job.reading import job_from_table
from learner.job.settings import Job, Model

TOKEN = "ghp_" + "b7Kq2Zr9" * 4  # made up


def run_with(**config):
    return {"model": {"name": "script"}, "experiment": {"number": 1, "config": config}}


def test_options_count_like_a_config_at_any_depth():
    options = {"width": 8, "hub": {"auth": TOKEN}, "mirrors": ["https://ann:fish@hub.invalid"]}
    job = Job(model=Model("nets:build", options))
    assert unallowed_keys(job, None, allowed=()) == ["auth", "mirrors"]
    assert unallowed_keys(job, None, allowed=("auth",)) == ["mirrors"]


def test_only_the_value_that_the_members_have_needs_no_consent():
    current, same, other = (
        job_from_table(run_with(login=login, lr=rate), source="test")
        for login, rate in (("ann:fish", 1), ("ann:fish", 2), ("ann:bird", 1))
    )
    assert unallowed_keys(same, current, allowed=()) == []
    assert unallowed_keys(other, current, allowed=()) == ["login"]


async def test_a_key_is_refused_until_it_is_allowed_and_stays_allowed_after_a_restart(peers):
    async with peers() as start:
        one = await start("a", learner={"enabled": False})
        with pytest.raises(RpcError, match=r"value of extra is or might be.*share\.keys") as caught:
            await one.call("job.submit", job=run_with(extra=TOKEN))
        assert TOKEN not in str(caught.value)
        assert one.job.posted is None
        with pytest.raises(RpcError, match="is no key"):
            await one.call("script.allow_keys", keys=["extra pin"])
        assert await one.call("script.allow_keys", keys=["extra"]) == {"keys": ["extra"]}
    async with peers() as start:
        one = await start("a", learner={"enabled": False})
        with pytest.raises(RpcError, match="value of pin is"):
            await one.call("job.submit", job=run_with(extra=TOKEN, pin=4711))
        await one.call("job.submit", job=run_with(extra=TOKEN))
        assert one.job.posted.job.experiment.config == {"extra": TOKEN}


async def test_the_owner_can_allow_a_key_in_the_settings(peers):
    async with peers() as start:
        one = await start("a", learner={"enabled": False}, share={"keys": ["pin"]})
        await one.call("job.submit", job=run_with(pin=4711))
        assert one.job.posted.job.experiment.config == {"pin": 4711}
