"""What one run of a script's experiment has to do with another."""

from dataclasses import replace
from pathlib import Path

import pytest

from daemon.job.members import Members, Network, Reports, members_of
from daemon.job.posting.consent import Approval
from daemon.job.posting.posted_job import PostedJob
from daemon.job.privacy.ancestors import ancestors
from daemon.job.scripts.experiments import template_digest
from daemon.job.state.messages import Proof
from daemon.job.state.run_table import job_key
from daemon.job.training.checkpoint_folders import SavedRun, earlier_runs
from daemon.job.training.defaults import Choice
from daemon.job.training.templates import template_of
from learner.job import reasons
from learner.job.defaults import as_submitted
from learner.job.reading import job_from_table
from learner.metadata.checkpoint_metadata import CheckpointMetadata
from learner.schema import SchemaError

PRIVATE = {"privacy": {"mechanism": "records"}}


def script_job(**table):
    return job_from_table({"model": {"name": "script"}, **table}, source="test")


def run_of(name="a", *, number=1, config=None, **table):
    experiment = {"number": number, "run": name, "config": config or {"lr": 1}}
    return script_job(experiment=experiment, **table)


def child_of(parent):
    experiment = replace(run_of().experiment, number=2, parent=parent, parent_sha256="0" * 64)
    return replace(run_of(), experiment=experiment)


def posted(job, version=2):
    return PostedJob(version, job, job.to_json(), Proof())


@pytest.mark.parametrize(
    ("earlier", "job", "continues"),
    [
        (run_of(), run_of(), True),
        (run_of(), run_of("b"), False),
        (run_of(), run_of(number=5), False),
        (run_of(), script_job(), False),
        (script_job(), run_of(), False),
        (script_job(), script_job(), True),
    ],
)
def test_a_run_takes_only_its_own_earlier_model(earlier, job, continues):
    metadata = CheckpointMetadata(3, earlier.to_json(), "layout", 3)
    saved = SavedRun(Path(posted(earlier, 1).run), 0, None, 0.0, metadata)
    assert bool(earlier_runs(job, [saved], run=posted(job).run)) is continues


@pytest.mark.parametrize(
    ("approved", "job", "is_covered"),
    [
        (run_of(), run_of("b", training={"rounds": 7}), True),
        (run_of(), run_of(number=5), True),
        (run_of(), run_of("b", training={"rounds": 201}), False),
        (run_of(), run_of("b", training={"local_steps": 1}), False),
        (run_of(), run_of("b", config={"lr": 2}), False),
        (run_of(), run_of("b", config={"lr": True}), False),
        (run_of(), run_of("b", gossip={"topology": "star"}), False),
        (script_job(), run_of(), False),
        (run_of(), child_of("1-0123456789abcdef"), False),
        (run_of(**PRIVATE), run_of("b", **PRIVATE), False),
    ],
)
def test_an_approval_covers_the_other_runs_with_its_values(approved, job, is_covered):
    approval = Approval(posted(approved, 1).run, approved.to_json())
    assert approval.extends_to(posted(job)) is is_covered


@pytest.mark.parametrize(
    "experiment",
    [
        {"run": "a"},
        {"number": 1, "run": "a\nb"},
        {"number": 1, "config": {"lr": [[1]]}},
        {"number": 1, "config": {"a.b": 1}},
        {"number": 1, "parent": "../1-0123456789abcdef", "parent_sha256": "0" * 64},
        {"number": 1, "parent": "1-0123456789abcdef", "parent_sha256": "../key"},
        {"number": 1, "parent": "1-0123456789abcdef"},
    ],
)
def test_a_job_with_a_malformed_experiment_is_refused(experiment):
    with pytest.raises(SchemaError, match="experiment"):
        script_job(experiment=experiment)


@pytest.mark.parametrize(
    ("table", "is_same"),
    [
        ({"training": {"min_peers": 3, "checkpoint_every": 1}}, True),
        ({"training": {"rounds": 7}}, False),
        ({"training": {"rounds": 100}}, True),  # the default
        ({"training": {"local_steps": 7}}, False),
        ({"algorithm": "dpsgd"}, False),
    ],
)
def test_a_job_that_trains_otherwise_makes_another_experiment(table, is_same):
    assert (template_digest(script_job(**table)) == template_digest(script_job())) is is_same


def test_a_job_of_an_earlier_release_is_a_template_with_its_open_keys():
    current = replace(script_job(algorithm="scaffold"), algorithm_keys=None)
    assert "algorithm" not in as_submitted(template_of(current, Choice(("name", "weighting"))))
    assert as_submitted(template_of(current, Choice()))["algorithm"]["name"] == "scaffold"


@pytest.mark.parametrize(
    ("code", "is_expected"),
    [
        (reasons.NO_SCRIPT, True),
        (reasons.APPROVAL, True),
        (reasons.FAILED, False),
        (reasons.STOPPED, False),
        (reasons.ENDED, False),
    ],
)
def test_a_member_is_expected_unless_it_says_that_it_will_not_train(code, is_expected):
    reports = Reports(reason_codes={"bob": code}, with_script={"bob", "gone"})
    network = Network(lambda peer: peer != "gone", other_learners={"bob", "without a script"})
    members = members_of(reports, network, before=Members(), now=0.0)
    assert members.expected == ({"bob"} if is_expected else set())


def test_the_budget_of_a_run_counts_its_parents_even_if_their_models_came_from_a_neighbour():
    first, second = "1-0123456789abcdef", "2-0123456789abcdef"
    store = {job_key("3"): child_of(second).to_json(), job_key(second): child_of(first).to_json()}
    assert ancestors(store, "3") == {first, second}


def test_only_a_run_with_a_parent_may_have_no_rounds():
    with pytest.raises(SchemaError, match=r"training\.rounds: must be at least 1"):
        run_of(training={"rounds": 0})
