"""`gossipd check-system`. tests/system/test_documents.py and tests/windows run all its trials."""

import contextlib
import os
from pathlib import Path

import pytest

from cli.local import system_checks


@pytest.fixture
def check(monkeypatch, tmp_path_factory, capsys):
    """Run the trials that need no daemon. Returns the exit code and the report."""
    monkeypatch.setattr(system_checks, "CHECKS", dict(list(system_checks.CHECKS.items())[:-1]))
    monkeypatch.setattr(system_checks, "interrupt_on_sigterm", lambda: None)
    monkeypatch.setattr(os, "environ", dict(os.environ))

    def run():
        folder = tmp_path_factory.mktemp("c")
        code = system_checks.check_system(folder)
        assert not list(folder.iterdir())
        return code, capsys.readouterr().out

    return run


def test_a_drive_without_locks_fails_that_trial_alone(check, monkeypatch):
    assert check()[0] == 0
    monkeypatch.setattr(system_checks, "locked", lambda *_, **__: contextlib.nullcontext())
    code, report = check()
    assert code == 1
    assert "FAILED  a lock: it was given twice" in report
    assert report.count("\nok ") == 4


def test_an_unforeseen_error_is_reported_without_the_users_name(check):
    system_checks.CHECKS["a lock"] = lambda _: (Path.home() / "no such file").read_bytes()
    _, report = check()
    assert "FAILED  a lock: FileNotFoundError" in report
    assert "'~" in report


def test_a_missing_folder_gets_a_next_step(tmp_path):
    with pytest.raises(SystemExit, match="name another --folder"):
        system_checks.check_system(tmp_path / "missing")
