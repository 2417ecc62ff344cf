"""A file that names neither a model nor data changes only what it names."""

import pytest

from learner.job.partial_files import can_be_changed, completed, is_partial, is_unchanged
from learner.job.reading import job_from_table
from learner.schema import as_table, flat

SCRIPT = {"model": {"name": "script"}}
COLUMNS = {"age": {"kind": "number"}, "stay": {"kind": "number", "predict": True}}
JOBS = [
    SCRIPT,
    SCRIPT | {"training": {"min_peers": 1, "local_steps": 10}},
    SCRIPT | {"algorithm": "dpsgd", "gossip": {"topology": "expander"}},
    SCRIPT | {"gossip": {"wire": "fp32"}},
    SCRIPT | {"plan": {"bits": 3}, "algorithm": {"weighting": "samples"}},
    SCRIPT | {"training": {"min_peers": 4}, "privacy": {"secure_aggregation": True}},
    SCRIPT | {"privacy": {"mechanism": "records", "epsilon": 1.0}},
    {"model": {"name": "linear"}, "data": {"columns": COLUMNS}, "training": {"min_peers": 3}},
]


def read(table):
    return job_from_table(table, source="test")


@pytest.mark.parametrize("table", JOBS)
def test_all_else_keeps_its_value_and_stays_open_if_it_was(table):
    job = read(table)
    assert can_be_changed(job)
    assert is_unchanged(read(completed({}, job)), job)
    changed = read(completed({"training": {"evaluate_every": 7}}, job))
    assert flat(as_table(changed)) == flat(as_table(job)) | {"training.evaluate_every": 7}
    assert not is_unchanged(changed, job)


def test_defaults_that_depend_on_a_changed_setting_follow_it():
    secure = read(completed({"privacy": {"secure_aggregation": True}}, read(SCRIPT)))
    assert (secure.gossip.topology, secure.training.min_peers) == ("complete", 1)
    assert not read(completed({"algorithm": "dpsgd"}, read(SCRIPT))).leaves_plan


def test_a_fresh_start_is_not_repeated():
    job = read(SCRIPT | {"training": {"start": "fresh"}})
    assert read(completed({"seed": 4}, job)).training.start != "fresh"
    assert is_unchanged(read(completed({}, job)), job)


def test_whole_jobs_and_jobs_for_sample_data_are_replaced():
    assert not any(map(is_partial, [SCRIPT, {"data": {"source": "mnist"}}, {"model": 3}]))
    assert is_partial({"model": {"buffers": "keep"}})
    assert not can_be_changed(read({}))
