"""Which daemon `gossipd run` takes for its script."""

import argparse
import contextlib

import pytest

from cli.peer import script_daemon
from gossipd.client import TIMED_OUT, ControlError


class AnsweringDaemon:
    """A daemon that holds no lock, and has ended after `answers` answers."""

    def __init__(self, data_dir, answers):
        self.data_dir = data_dir
        self.answers = answers

    def call(self, method):
        if self.answers == 0:
            raise ControlError(TIMED_OUT, "no daemon answers")
        self.answers -= 1
        return {"data_dir": str(self.data_dir)}


@pytest.mark.parametrize(("answers", "is_used"), [(0, False), (1, False), (100, True)])
def test_a_daemon_that_ends_right_after_its_answer_is_not_used(
    tmp_path, monkeypatch, answers, is_used
):
    daemon = AnsweringDaemon(tmp_path, answers)
    monkeypatch.setattr(script_daemon, "connect", lambda data_dir: daemon)
    flags = argparse.Namespace(
        data_dir=str(tmp_path), config=None, name=None, listen=None, join=None
    )
    with contextlib.ExitStack() as stack:
        found = script_daemon._await_daemon_or_folder(flags, [], None, stack)
    assert found == (daemon if is_used else tmp_path)
