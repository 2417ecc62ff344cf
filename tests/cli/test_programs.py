"""`compare` and `landscape` run a job's code on the machine of gossipctl."""

import json

import pytest

from cli.programs import ask_about
from gossipd.client import ControlError
from gossipd_study.questions import Compare
from learner.sandbox import confinement


def test_code_does_not_run_with_less_protection_than_was_approved(tmp_path, monkeypatch):
    about = {"reach": {"write": [str(tmp_path)]}, "not_prevented": []}
    (tmp_path / "about.json").write_text(json.dumps(about))
    monkeypatch.setattr(confinement, "_landlock_level", lambda: 0)
    with pytest.raises(ControlError, match="cannot keep it from your files"):
        ask_about(tmp_path, Compare(str(tmp_path)))
