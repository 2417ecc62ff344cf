"""The algorithm of a job for scripts that names none."""

import json

import pytest

from gossipd.script.transport.handshake import Hello
from learner.job.defaults import ScriptTraits, choose, continues, is_fallback, open_keys
from learner.job.reading import for_script, job_from_json, job_from_table
from learner.job.sizes import counted
from learner.schema import as_table
from learner.script.greeting import privacy_warnings

COUNTS = ScriptTraits(has_samples=True)


def script_job(**sections):
    return job_from_table({"model": {"name": "script"}, **sections}, source="test")


def chosen(job, script=COUNTS, **circumstances):
    job, reason = choose(job, open_keys(job), script=script, **circumstances)
    return job.algorithm.name, job.algorithm.weighting, reason


@pytest.mark.parametrize(
    ("sections", "keys"),
    [
        ({}, ("name", "weighting")),
        ({"algorithm": {"weighting": "equal"}}, ("name",)),
        ({"algorithm": "scaffold"}, ()),
        ({"algorithm": {"name": "dpsgd"}}, ()),
    ],
)
def test_a_file_leaves_open_what_it_does_not_name(sections, keys):
    assert open_keys(script_job(**sections)) == keys


def test_posted_jobs_their_copies_and_built_in_jobs_leave_nothing_open():
    job = script_job()
    assert job.to_json() == script_job(algorithm="dpsgd").to_json()
    assert not open_keys(job_from_json(job.to_json(), source="test"))
    assert not open_keys(job_from_table(json.loads(json.dumps(as_table(job))), source="test"))
    assert not open_keys(job_from_table({}, source="test"))


@pytest.mark.parametrize(
    ("sections", "script", "weighting"),
    [
        ({}, ScriptTraits(), "equal"),
        ({}, COUNTS, "samples"),
        ({"algorithm": {"weighting": "equal"}}, COUNTS, "equal"),
        ({"algorithm": {"weighting": "samples"}}, ScriptTraits(), "samples"),
        ({"gossip": {"mixing": "uniform"}}, COUNTS, "equal"),
        ({"gossip": {"wire": "int8"}, "training": {"round_s": 5}}, COUNTS, "samples"),
        ({"privacy": {"secure_aggregation": True}}, COUNTS, "equal"),
    ],
)
def test_scaffold_is_the_default_and_follows_the_samples(sections, script, weighting):
    assert chosen(script_job(**sections), script) == ("scaffold", weighting, "")


@pytest.mark.parametrize(
    ("sections", "word"),
    [
        ({"privacy": {"mechanism": "records"}}, "priva"),
        ({"robust": {"liars": 1}}, "robust"),
        ({"training": {"mode": "async"}}, "async"),
        ({"gossip": {"fragments": 2}}, "fragments"),
        ({"gossip": {"wire": "topk"}}, "topk"),
    ],
)
def test_a_job_whose_checks_refuse_scaffold_gets_dpsgd(sections, word):
    name, weighting, reason = chosen(script_job(**sections))
    assert (name, weighting) == ("dpsgd", "equal")
    assert word in reason


def test_so_does_one_with_a_script_that_cannot_correct():
    *algorithm, reason = chosen(script_job(), ScriptTraits("no optimizer", has_samples=True))
    assert algorithm == ["dpsgd", "samples"]
    assert "no optimizer" in reason


@pytest.mark.parametrize(
    ("sections", "before", "now"),
    [
        ({}, "dpsgd", "dpsgd"),
        ({"training": {"rounds": 500}}, "dpsgd", "dpsgd"),
        ({"training": {"start": "fresh"}}, "dpsgd", "scaffold"),
        ({"training": {"local_steps": 5}}, "dpsgd", "scaffold"),
        ({}, "qg-dsgdm", "scaffold"),
        ({"algorithm": {"weighting": "equal"}}, "qg-dsgdm", "qg-dsgdm"),  # as 0.4.0 read that
    ],
)
def test_a_job_that_continues_a_run_keeps_its_algorithm(sections, before, now):
    assert chosen(script_job(**sections), earlier=script_job(algorithm=before))[0] == now


def test_a_job_that_sets_mu_and_no_name_still_means_quasi_global_momentum():
    job = script_job(algorithm={"mu": 0.3})
    assert (job.algorithm.name, open_keys(job)) == ("qg-dsgdm", ())


def test_a_continued_run_keeps_its_weighting_whatever_the_script_says():
    earlier = script_job(algorithm={"name": "scaffold", "weighting": "samples"})
    script = ScriptTraits("no optimizer")
    assert chosen(script_job(), script, earlier=earlier) == ("scaffold", "samples", "")


def test_dpsgd_goes_on_from_scaffold_and_not_the_other_way():
    corrected = script_job(algorithm={"name": "scaffold", "weighting": "samples"})
    longer = script_job(training={"rounds": 500})
    assert is_fallback(script_job(), corrected)
    assert continues(longer, corrected)
    assert not is_fallback(longer, corrected)
    assert not continues(corrected, script_job())
    weighted = script_job(algorithm={"name": "dpsgd", "weighting": "samples"})
    assert not is_fallback(weighted, script_job(algorithm="scaffold"))  # it would tell more


@pytest.mark.parametrize(
    ("algorithm", "claims", "counts"),
    [
        ("scaffold", [9000, 1, 300, 2000], [9000, 2000, 300, 2000]),
        ("scaffold", [1, 1], [1, 1]),
        ("dpsgd", [9000, 1], [9000, 1]),
    ],
)
def test_with_scaffold_a_script_without_samples_counts_as_the_median(algorithm, claims, counts):
    job = script_job(algorithm={"name": algorithm, "weighting": "samples"})
    assert list(counted(job, dict(enumerate(claims))).values()) == counts


def test_so_it_does_with_dpsgd_if_gossipd_has_chosen_the_weighting():
    job = script_job(algorithm={"name": "dpsgd", "weighting": "samples"})
    assert counted(job, {"a": 9000, "b": 1}, is_chosen=True) == {"a": 9000, "b": 9000}


@pytest.mark.parametrize(
    ("weighting", "samples", "lines"), [("samples", 450, 1), ("samples", 1, 0), ("equal", 450, 0)]
)
def test_a_script_is_told_if_its_partners_learn_its_samples(weighting, samples, lines):
    job = script_job(algorithm={"name": "scaffold", "weighting": weighting})
    warnings = privacy_warnings(job, Hello(parameters=[], samples=samples))
    assert ["learn this number: samples=450" in line for line in warnings] == [True] * lines


@pytest.mark.parametrize(
    ("written", "min_peers"),
    [
        ({}, 2),
        ({"training": {"rounds": 5}}, 2),
        ({"training": {"min_peers": 1}}, 1),
        ({"privacy": {"secure_aggregation": True}}, 1),  # a majority, once it is submitted
    ],
)
def test_a_scripts_file_changes_only_the_number_of_peers_that_it_names(written, min_peers):
    job = job_from_table(for_script(written), source="job.toml")
    assert (job.trains_script, job.training.min_peers) == (True, min_peers)
