"""A job's event and `training.best_by`."""

import json

import pytest

from gossipd.tasks.metrics import metrics_of
from learner import lab
from learner.errors import LearnerError
from learner.job.reading import job_from_json, job_from_table
from learner.schema import SchemaError

COLUMNS = {"age": {}, "end": {"kind": "category", "values": ["a", "b"], "predict": True}}
VALUES = {"source": "npz:a.npz", "target": "value"}


def job_of(data, by="loss", **more):
    return job_from_table({"data": data, "training": {"best_by": by}, **more}, source="job.toml")


@pytest.mark.parametrize("data", [{"columns": COLUMNS}, VALUES])
def test_the_best_model_may_be_chosen_by_each_metric(data):
    for name in metrics_of(job_of(data).data.task):
        assert job_of(data, name).training.best_by == name


@pytest.mark.parametrize(
    ("data", "by", "told"),
    [
        ({}, "auc", "did you mean 'auroc'"),
        ({}, "r2", "has no figure 'r2'"),
        ({}, "-auroc", "would keep the worst model"),
        (VALUES, "accuracy", "known: loss, mean_absolute_error, r2"),
        ({"classes": ["a", "b", "c"]}, "sensitivity", "has no figure"),
        ({"columns": COLUMNS, "event": "c"}, "loss", "'c' is neither 'a' nor 'b'"),
        (VALUES | {"event": "c"}, "loss", "is for two classes"),
    ],
)
def test_a_figure_that_the_job_cannot_have_is_refused(data, by, told):
    with pytest.raises(SchemaError, match=told):
        job_of(data, by)


def test_scripts_and_stored_jobs_may_name_any_figure():
    assert job_of({"source": "none"}, "dice", model={"name": "script"}).training.best_by == "dice"
    stored = json.dumps({"training": {"best_by": "dice"}})
    assert job_from_json(stored, source="the remembered job").training.best_by == "dice"


@pytest.mark.parametrize(("data", "by"), [({}, "sensitivity"), ({"event": "1"}, "loss")])
def test_what_only_the_data_tell_is_refused_before_training(data, by):
    with pytest.raises(LearnerError, match=r"two classes.* 10"):
        lab.run(job_of(data, by))
