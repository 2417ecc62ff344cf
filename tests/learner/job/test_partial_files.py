"""A job file changes only the keys that it names."""

import re
import tomllib

import pytest

from daemon.job.training.run import NO_IMPORT_IN_HISTORY
from learner.job.partial_files import (
    applies_to,
    changes_plan,
    completed,
    is_unchanged,
    kept_in_words,
    kept_note,
)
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
    assert applies_to({}, job)
    assert is_unchanged(read(completed(table, job)), job)
    assert is_unchanged(read(completed({}, job)), job)
    changed = read(completed({"training": {"evaluate_every": 7}}, job))
    assert flat(as_table(changed)) == flat(as_table(job)) | {"training.evaluate_every": 7}
    assert not is_unchanged(changed, job)


def test_the_defaults_of_secure_aggregation_end_with_it():
    secure = read(SCRIPT | {"privacy": {"secure_aggregation": True}})
    assert kept_in_words({}, secure) == "privacy.secure_aggregation = true"
    plain = read(completed({"privacy": {"secure_aggregation": False}}, secure))
    assert flat(as_table(plain)) == flat(as_table(read(SCRIPT)))


def test_the_default_algorithm_of_a_script_is_named_as_scaffold():
    assert 'algorithm.name = "scaffold"' in kept_note({}, read(SCRIPT | {"algorithm": "dpsgd"}))


def test_a_plan_that_an_earlier_setting_has_ended_is_listed():
    job = read(SCRIPT | {"gossip": {"wire": "int8"}})
    table = {"gossip": {"wire": "auto"}}
    assert kept_in_words(table, job) == "plan.auto = false"
    assert "plan.auto = true" in kept_note(table, job)


def test_defaults_that_depend_on_a_changed_setting_follow_it():
    secure = read(completed({"privacy": {"secure_aggregation": True}}, read(SCRIPT)))
    assert (secure.gossip.topology, secure.training.min_peers) == ("complete", 1)
    assert read(completed({"algorithm": "dpsgd"}, read(SCRIPT))).leaves_plan
    assert not read(completed({"gossip": {"wire": "fp32"}}, read(SCRIPT))).leaves_plan


def test_a_fresh_start_is_not_repeated():
    job = read(SCRIPT | {"training": {"start": "fresh"}})
    assert read(completed({"seed": 4}, job)).training.start != "fresh"
    assert is_unchanged(read(completed({}, job)), job)


@pytest.mark.parametrize("table", JOBS)
def test_naming_the_model_keeps_all_else(table):
    job = read(table)
    changes = {"model": {"name": job.model.name}, "seed": 7}
    assert applies_to(changes, job)
    assert flat(as_table(read(completed(changes, job)))) == flat(as_table(job)) | {"seed": 7}


@pytest.mark.parametrize(
    "changes",
    [
        {"model": {"name": "mlp"}},
        {"data": {"source": "csv:/ward.csv"}},
        {"model": {"name": "mlp"}, "data": {"source": "csv:/ward.csv", "holdout": 0.3}},
    ],
    ids=str,
)
def test_another_model_or_source_keeps_the_protection(changes):
    protection = {"privacy": {"mechanism": "records"}, "robust": {"liars": 1}, "algorithm": "dpsgd"}
    job = read(JOBS[-1] | protection)
    assert applies_to(changes, job)
    assert flat(as_table(read(completed(changes, job)))) == flat(as_table(job)) | flat(changes)


def test_what_follows_from_a_changed_key_follows_again():
    job = read(JOBS[-1])
    columns = COLUMNS | {"stay": {"kind": "yes/no", "predict": True}}
    changed = read(completed({"data": {"columns": columns}}, job))
    assert (job.data.target, changed.data.target) == ("value", "class")
    code = "def build(input_shape, classes): ..."
    with_code = read(JOBS[-1] | {"model": {"name": "net.py:build", "code": code}})
    assert read(completed({"model": {"name": "mlp"}}, with_code)).model.code == ""
    assert read(completed({"model": {"name": "net.py:build"}}, with_code)).model.code == code


@pytest.mark.parametrize(
    ("table", "job"),
    [
        (SCRIPT, JOBS[-1]),
        (JOBS[-1], SCRIPT),
        ({"data": {"source": "npz:/a.npz"}}, SCRIPT),
        ({"data": {"source": "mnist"}}, JOBS[-1]),
        ({"seed": 2}, {}),
    ],
)
def test_another_kind_of_job_and_a_job_for_sample_data_are_replaced(table, job):
    assert not applies_to(table, read(job))


def test_a_section_that_is_no_table_is_reported():
    with pytest.raises(SchemaError, match="training"):
        read(completed({"training": 3}, read(JOBS[1])))


def test_a_file_can_ask_for_a_fresh_start_once():
    fresh = {"training": {"start": "fresh"}}
    assert not is_unchanged(read(completed(fresh, read(SCRIPT))), read(SCRIPT))
    assert is_unchanged(read(completed(fresh, read(SCRIPT | fresh))), read(SCRIPT | fresh))


@pytest.mark.parametrize(
    ("before", "changes", "is_changed"),
    [
        ({}, {"plan": {"bits": 3}}, True),
        ({}, {"plan": {"auto": False}}, True),
        ({"plan": {"bits": 3}}, {"plan": {"rounds": 2}}, True),
        ({"plan": {"bits": 3}}, {"plan": {"bits": 3}}, False),
        ({}, {"plan": {"auto": True}}, False),
        ({}, {"gossip": {"wire": "bf16"}}, False),
        ({}, as_table(read(SCRIPT)), False),  # as a program that copies job.show
    ],
)
def test_only_other_values_in_its_section_change_the_plan(before, changes, is_changed):
    job = read(SCRIPT | before)
    assert changes_plan(changes, read(completed(changes, job)), job) is is_changed


def test_the_kept_settings_are_those_that_an_owner_has_chosen():
    job = read(SCRIPT | {"algorithm": "dpsgd", "seed": 5, "training": {"min_peers": 3}})
    assert kept_in_words(SCRIPT | {"seed": 6}, job) == (
        'algorithm.name = "dpsgd", training.min_peers = 3'
    )
    assert kept_in_words({"seed": 6}, read(SCRIPT)) == ""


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
    assert "write its default: plan.bits = 0.0. " in note
    assert read(completed(changes, following(note, job))).plan.auto
    assert kept_note(changes, read(SCRIPT)) == ""
