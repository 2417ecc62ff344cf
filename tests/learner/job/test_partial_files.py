"""A file that names neither a model nor data changes only what it names."""

import re
import tomllib

import pytest

from daemon.job.training.run import NO_IMPORT_IN_HISTORY
from learner.job.partial_files import can_be_changed, completed, is_partial, is_unchanged, kept_note
from learner.job.reading import job_from_table
from learner.schema import SchemaError, as_table, flat
from learner.script.by_clock import FIXED_STEPS_HINT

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
    assert read(completed({"algorithm": "dpsgd"}, read(SCRIPT))).leaves_plan
    assert not read(completed({"gossip": {"wire": "fp32"}}, read(SCRIPT))).leaves_plan


def test_a_fresh_start_is_not_repeated():
    job = read(SCRIPT | {"training": {"start": "fresh"}})
    assert read(completed({"seed": 4}, job)).training.start != "fresh"
    assert is_unchanged(read(completed({}, job)), job)


def test_whole_jobs_and_jobs_for_sample_data_are_replaced():
    assert not any(map(is_partial, [SCRIPT, {"data": {"source": "mnist"}}, {"model": 3}]))
    assert is_partial({"model": {"buffers": "keep"}})
    assert not can_be_changed(read({}))


def following(advice, job):
    """Apply a partial file with each `key = value` of a message."""
    lines = re.findall(r'[a-z_]+\.[a-z_]+ = [\w"]+(?:\.\d+)?', advice)
    return read(completed(tomllib.loads("\n".join(lines)), job))


@pytest.mark.parametrize("sections", [{}, {"plan": {"bits": 3}}, {"plan": {"auto": True}}])
def test_the_advice_for_a_refused_import_ends_compression(sections):
    job = following(NO_IMPORT_IN_HISTORY, read(SCRIPT | sections))
    assert not job.leaves_plan
    assert not job.plan.is_named


def test_the_advice_for_a_script_without_a_clock_ends_rounds_by_the_clock():
    job = following(FIXED_STEPS_HINT, read(SCRIPT | {"training": {"round_s": 5}}))
    assert not job.training.round_s


def test_the_note_on_kept_settings_has_the_defaults_that_end_a_conflict():
    job = read(SCRIPT | {"plan": {"bits": 3}, "training": {"min_peers": 3}})
    changes = {"plan": {"auto": True}, "training": {"min_peers": 4}}
    with pytest.raises(SchemaError, match="does not go with a fixed plan"):
        read(completed(changes, job))
    note = kept_note(changes, job)
    assert note.endswith("write its default: plan.bits = 0.0")
    assert read(completed(changes, following(note, job))).plan.auto
    assert kept_note(changes, read(SCRIPT)) == ""
