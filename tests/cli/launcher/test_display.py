"""What `gossipd run` shows of its daemon: progress, warnings and partners."""

import io
import logging

import pytest

from cli import gossipd
from cli.launcher.daemon_warnings import logged_warnings, warning_of
from cli.launcher.display import Display, Progress
from cli.launcher.partners import Partners
from cli.launcher.watching import Watcher
from cli.logs import TextFormatter
from daemon.events import EventLog
from gossipd.api.events import WARNINGS
from gossipd.daemon_process import DaemonLog
from gossipd.system.status_line import StatusLine


class Pipe:
    """A display without a terminal, whose time is `now`."""

    def __init__(self):
        self.now = 0.0
        self._stream = io.StringIO()
        self.display = Display("run", StatusLine(self._stream), lambda: self.now)

    @property
    def lines(self):
        return self._stream.getvalue().splitlines()


def test_without_a_terminal_a_run_gets_a_line_for_each_tenth():
    pipe = Pipe()
    for number in range(1000):
        pipe.now += 1
        pipe.display.show(Progress("fold0", number / 1000, f"round {number}"))
    assert pipe.lines == [f"run: fold0: round {number}" for number in (9, *range(100, 1000, 100))]


def test_a_wait_gets_one_line_when_it_has_lasted():
    pipe = Pipe()
    for second in range(120):
        pipe.now = second
        pipe.display.show(Progress(wait="starting" if second < 9 else f"bob, {120 - second} s"))
    assert pipe.lines == ["run: bob, 101 s"]


def test_a_warning_is_escaped_and_not_repeated_soon():
    pipe = Pipe()
    for pipe.now in (0, 10, 700):
        pipe.display.warn("from \x1b[2Jeve")
    assert pipe.lines == [r"run: warning: from \x1b[2Jeve"] * 2


@pytest.mark.parametrize("kind", WARNINGS)
def test_each_warning_is_a_sentence_with_its_reason(kind):
    sentence = warning_of(kind, {"reason": "it is so", "cause": "it is so"})
    assert sentence.endswith("it is so")
    assert "\n" not in sentence
    assert kind not in sentence


def test_the_log_gives_warnings_and_the_reason_of_a_failure(tmp_path):
    path = tmp_path / "daemon.log"
    path.write_text("gossipd: of an earlier start\n")
    reader = DaemonLog(path, path.stat().st_size)
    handler = logging.FileHandler(path)
    handler.setFormatter(TextFormatter())
    log = logging.getLogger("gossipd")
    log.addHandler(handler)
    try:
        for with_events in (False, True):
            log.warning("the issuer is away")
            EventLog().report("checkpoint.failed", {"reason": "disk full"})
            warnings = logged_warnings(reader.read(), with_events=with_events)
            assert warnings[0] == "the issuer is away"
            assert len(warnings) == 1 + with_events
        assert warnings[1] == "the model could not be saved: disk full"
    finally:
        log.removeHandler(handler)
        handler.close()
    assert not reader.failure
    path.write_text("gossipd: cannot start\n")  # shortened
    assert logged_warnings(reader.read(), with_events=True) == []
    assert reader.failure == "cannot start"


def exchange(number, *peers):
    return {"round": number, "neighbours": len(peers), "weights": dict.fromkeys(peers, 0.3)}


def test_a_partner_joins_leaves_and_returns():
    partners = Partners()
    assert partners.add_round(exchange(1, "bob")) == []
    assert partners.add_round(exchange(2, "bob", "carol")) == ["carol"]
    assert partners.remove({"carol"}, is_waiting=False) == {}  # the run may have ended
    partners.add_round(exchange(3, "bob"))
    assert partners.remove(set(), is_waiting=False) == {}  # only late
    assert partners.remove({"carol"}, is_waiting=False) == {"carol": 2}
    assert partners.add_round(exchange(4, "bob", "carol")) == ["carol"]
    assert partners.remove({"bob"}, is_waiting=True) == {"bob": 4}


class Replies:
    """A daemon that trains alone now, and has these events."""

    def __init__(self, events):
        listed = [
            {"seq": seq, "kind": kind, "data": data} for seq, (kind, data) in enumerate(events, 1)
        ]
        status = {"state": "training", "round": 2, "rounds": 9, "job": None, "time": None}
        self._replies = {
            "events.list": {"events": listed, "left_out": 0},
            "overlay.members": [{"peer": "b", "name": "bob"}],
            "train.status": status | {"neighbour_states": {}, "waiting": {"now": []}},
        }

    def call(self, method, **_):
        return self._replies[method]


def test_a_departure_is_shown_although_the_round_is_repeated_before_the_next_poll():
    together = ("train.round", {"round": 1, "weights": {"b": 0.5}, "neighbours": 1})
    alone = ("train.round", {"round": 2, "weights": {}, "neighbours": 0})
    pipe = Pipe()
    daemon = Replies([together, ("member.left", {"peer": "b"}), alone, alone])
    Watcher(daemon, pipe.display, None).update()
    assert pipe.lines == ["run: bob takes no part after round 1"]


@pytest.mark.parametrize("kind", ["optimizers", "tensors", "best", "decline"])
def test_a_warning_that_the_script_prints_is_not_repeated(kind):
    pipe = Pipe()
    warning = ("train.warning", {"kind": kind, "round": 0, "reason": "it differs"})
    Watcher(Replies([warning]), pipe.display, None).update()
    assert pipe.lines == (["run: warning: it differs"] if kind == "decline" else [])


def test_changing_partners_have_not_joined():
    partners = Partners()
    for number, peer in enumerate(["bob", "carol", "dan"], 1):
        assert partners.add_round(exchange(number, peer)) == []


@pytest.mark.parametrize(
    ("values", "finding"),
    [(["lr"], "KEY=VALUE"), (["a=1", "a=2"], "twice"), (["l r=1"], "no Python name")],
)
def test_a_wrong_value_is_a_usage_error(values, finding, capsys):
    with pytest.raises(SystemExit, match="2"):
        gossipd.main(["run", *(f"--set={value}" for value in values), "train.py"])
    assert finding in capsys.readouterr().err
