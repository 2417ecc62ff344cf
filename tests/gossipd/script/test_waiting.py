"""An attached script says why its learner sends nothing, and what Ctrl-C leaves behind."""

import itertools
import sys
from types import SimpleNamespace

import pytest

from gossipd.script import terminal
from gossipd.script.processes import preemption, process_peers
from gossipd.script.processes.ranks import current_ranks
from gossipd.script.runs import connecting
from gossipd.script.transport import connection
from gossipd.script.transport.connection import Attachment, Connection
from gossipd.script.transport.handshake import Welcome


def test_each_reason_that_lasts_is_said_once(monkeypatch, capsys):
    reasons = ["brief", "crashed\x1b", "crashed\x1b", "gone", "gone", "crashed\x1b", "crashed\x1b"]
    messages = iter([*[None] * len(reasons), {"kind": "turn"}])
    monkeypatch.setattr(preemption, "receive", lambda channel, timeout_s: next(messages))
    times = itertools.count(step=connection.ASK_S)
    monkeypatch.setattr(terminal, "time", type("Clock", (), {"monotonic": times.__next__}))
    welcome = Welcome(part=0, parts=1, exchanges_buffers=False, needs_initial_weights=False)
    script = Connection(None, current_ranks())
    script.attachment = Attachment(welcome, object(), why_waiting=iter(reasons).__next__)
    assert script.receive(wait=True) == {"kind": "turn"}
    assert capsys.readouterr().err == "gossipd: waiting: crashed\\x1b\ngossipd: waiting: gone\n"


@pytest.mark.parametrize(("error", "is_said"), [(KeyboardInterrupt(), True), (ValueError(), False)])
def test_ctrl_c_says_that_the_partners_go_on(monkeypatch, capsys, error, is_said):
    monkeypatch.setattr(sys, "last_value", error, raising=False)
    monkeypatch.setattr(process_peers, "_peers", {(1, "socket"): object()})
    process_peers.end_all()
    assert ("partners go on" in capsys.readouterr().err) is is_said


@pytest.mark.parametrize(
    ("state", "reason", "text"),
    [
        ("training", "", "the daemon prepares, exchanges or mixes this round's models"),
        ("training", "fetching the joint model from bob", "fetching the joint model from bob"),
        ("paused", "by ann", "the daemon is paused (by ann)"),
    ],
)
def test_a_waiting_script_is_told_what_the_daemon_does(monkeypatch, state, reason, text):
    status = {"state": state, "reason": reason, "script_wait": ""}
    monkeypatch.setattr(connecting, "call", lambda target, method: status)
    target = SimpleNamespace(_replace=lambda timeout_s: None)
    assert connecting._why_no_turn(target) == f"{text}; see: gossipctl status"
