import dataclasses
import json
from pathlib import Path

import pytest

from daemon.job.posting import older_peers
from daemon.job.posting.board import JobRejected
from daemon.job.posting.older_peers import unknown_to
from learner.job.reading import job_from_table
from learner.job.settings import Data, Job
from learner.schema import declared, settable

# The settings with their possible values, as protocol version 12 had them.
VERSION_12 = json.loads((Path(__file__).parent / "settings_of_version_12.json").read_text())


def settings(table, prefix=""):
    """Every setting of a job with its possible values."""
    for field in settable(type(table)):
        value = getattr(table, field.name)
        if dataclasses.is_dataclass(value):
            yield from settings(value, f"{field.name}.")
        else:
            yield prefix + field.name, field.metadata.get("choices") or ()


def changed(**sections):
    job = Job()
    parts = {name: dataclasses.replace(getattr(job, name), **s) for name, s in sections.items()}
    return dataclasses.replace(job, **parts)


def test_every_setting_and_value_that_came_after_version_12_is_listed():
    """Otherwise a job that uses it stops at the first older peer."""
    new = {key for key, _ in settings(Job()) if key not in VERSION_12}
    new_values = {
        f"{key}={value}"
        for key, values in settings(Job())
        for value in values
        if key in VERSION_12 and value not in VERSION_12[key]
    }
    assert new == {one.name for one in declared(Job) if one.since > 12}
    assert new_values <= {f"{one.name}={v}" for one in declared(Job) for v in one.values_since}


@pytest.mark.parametrize(
    ("job", "version", "unknown"),
    [
        (Job(), 12, []),
        (Job(data=Data("cifar10")), 22, ["data.source=cifar10"]),
        (Job(data=Data("fashion-mnist")), 22, ["data.source=fashion-mnist"]),
        (changed(training={"patience": 7}), 15, ["training.patience"]),
        (changed(training={"patience": 7}), 16, []),
        (changed(gossip={"wire": "sparse"}), 14, ["gossip.wire=sparse"]),
        (changed(gossip={"wire": "sparse"}), 15, []),
        (changed(training={"rounds": 7}), 12, []),
        (changed(gossip={"wire": "int8"}), 13, []),
    ],
)
def test_only_settings_that_the_job_uses_matter(job, version, unknown):
    assert unknown_to(version, job) == unknown


async def test_a_job_that_a_neighbour_cannot_read_is_not_submitted(peers, small_job, monkeypatch):
    (rounds,) = (one for one in declared(Job) if one.name == "training.rounds")
    monkeypatch.setattr(older_peers, "declared", lambda _: [dataclasses.replace(rounds, since=99)])
    async with peers() as start:
        a, bob = await start("a"), await start("bob")
        await a.until(lambda: bob.id in a.overlay.links)
        with pytest.raises(JobRejected, match=r"upgrade gossipd at bob first") as refused:
            await a.job.spreader.submit(small_job)
        assert "does not have training.rounds" in str(refused.value)
        assert a.job.board.posted is None


@pytest.mark.parametrize(
    "table",
    [
        {"algorithm": {"name": "dpsgd", "contraction": 0.5}, "gossip": {"fragments": 2}},
        {"algorithm": {"name": "a:B", "traits": {"over_rounds": True}}, "gossip": {"wire": "topk"}},
    ],
)
def test_jobs_that_only_the_versions_in_between_refuse(table):
    job = job_from_table(table, source="job")
    assert [bool(unknown_to(version, job)) for version in (12, 13, 17, 18)] == [0, 1, 1, 0]


def test_a_new_value_in_a_list_is_unknown_to_older_peers():
    old, new = (Job(data=Data(augment=("flip", kind))) for kind in ("crop", "shift"))
    assert (unknown_to(17, old), unknown_to(17, new)) == ([], ["data.augment=shift"])


@pytest.mark.parametrize(("name", "is_new"), [("scaffold", True), ("dpsgd", False)])
def test_scaffold_with_a_delay_needs_version_22(name, is_new):
    table = {"model": {"name": "script"}, "training": {"delay": 1}}
    job = job_from_table(table, source="job")
    assert job.algorithm.name == "dpsgd"  # as a stored job is read
    job = dataclasses.replace(job, algorithm=dataclasses.replace(job.algorithm, name=name))
    assert (bool(unknown_to(21, job)), unknown_to(22, job)) == (is_new, [])
