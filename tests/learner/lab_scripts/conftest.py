from pathlib import Path

import pytest

from learner.job.reading import job_from_table
from learner.lab import Script, run_script
from learner.lab.scripts import owners, processes


@pytest.fixture(autouse=True)
def _one_fork_server(monkeypatch):
    """A variable that differs in each test would start a server for each."""

    def environment(threads):
        variables = processes.common_environment(threads)
        del variables["PYTEST_CURRENT_TEST"]
        return variables

    monkeypatch.setattr(owners, "common_environment", environment)


@pytest.fixture
def script_file():
    return Path(__file__).with_name("owner_script.py")


@pytest.fixture
def simulate(script_file):
    def simulate(config=None, *, parts=3, job=None, arguments=(), **options):
        table = {"model": {"name": "script"}, "partition": {"parts": parts}, **(job or {})}
        script = Script(script_file.name, arguments, config or {}, str(script_file.parent))
        return run_script(script, job_from_table(table, source="test"), **options)

    return simulate
