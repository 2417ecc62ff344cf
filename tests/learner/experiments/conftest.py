"""A small run with stored models."""

import pytest

from learner.experiments.landscape.evaluator import Evaluator
from learner.experiments.store.results import Results
from learner.job.reading import job_from_table
from learner.lab.conditions import Conditions
from learner.lab.experiment import Spec
from learner.lab.federated import Federation
from learner.lab.liars import Liars
from learner.lab.run import run
from tests.learner.lab.conftest import make_job, make_table  # noqa: F401

JOB = {
    "model": {"name": "mlp", "options": {"hidden": [8]}},
    "algorithm": "dpsgd",
    "partition": {"kind": "dirichlet", "alpha": 0.3, "parts": 4},
    "training": {"rounds": 4, "local_steps": 5},
    "gossip": {"topology": "ring"},
}


@pytest.fixture(scope="session")
def job():
    return job_from_table(JOB, source="test")


@pytest.fixture(scope="session")
def outcome(job):
    return run(job, snapshots=2)


@pytest.fixture(scope="session")
def evaluator(job):
    return Evaluator(job)


@pytest.fixture
def stored(tmp_path, job, outcome):
    """(results, run): the run in a store of its own."""
    results = Results(tmp_path / "store")
    spec = Spec({}, "gossip", job, Conditions(), Federation(), Liars(), "", 2)
    results.add("small", spec, outcome, "0123456789abcdef")
    return results, results.runs()[0]
