"""A message that has to wait for a download."""

import threading
import types

import pytest

from gossipd.script.processes.ranks import Ranks
from gossipd.script.transport.connection import Attachment, Connection


@pytest.fixture
def sent():
    return []


@pytest.fixture
def connection(sent):
    connection = Connection(None, Ranks())
    channel = types.SimpleNamespace(send=lambda kind, **fields: sent.append(kind))
    connection.attachment = Attachment(None, channel)
    return connection


def test_steps_go_on_and_later_messages_follow_it(connection, sent, monkeypatch):
    monkeypatch.setattr("gossipd.script.transport.connection.REPORT_INTERVAL_S", -1)
    has_arrived = threading.Event()
    connection.send_after(lambda: has_arrived.wait(60), "written")
    assert connection.receive(wait=False) is None
    connection.send_progress(1)
    assert sent == []
    has_arrived.set()
    connection.send("done")
    assert sent == ["written", "done"]


def test_a_failed_download_is_raised_before_the_script_waits_for_its_learner(connection, sent):
    def fail():
        raise RuntimeError("CUDA error")

    connection.send_after(fail, "written")
    with pytest.raises(RuntimeError, match="CUDA error"):
        connection.receive(wait=True)
    assert sent == []
