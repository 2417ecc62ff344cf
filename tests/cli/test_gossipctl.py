import argparse
import io
import json
import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import closing
from dataclasses import asdict
from pathlib import Path
from urllib.parse import urlencode

import pytest

from cli import gossipctl
from cli.subjects import GOSSIPCTL
from gossipd.system import local_connections
from gossipd.system.folders import data_folder
from learner.job.settings import Job, Privacy
from learner.schema import as_table
from overlay.enrolment.tickets import SECRET_BYTES, Ticket, write_ticket

NO_GRUDGE = {"refused": {}, "suspicious": {}, "blocked": []}
RUN = "3-0123456789abcdef"


@pytest.fixture
def answers(daemon, status, members, train_status, topology_answer):
    """A daemon that answers everything."""
    daemon.results = {
        "node.status": status,
        "node.stop": {"stopping": True},
        "overlay.members": members,
        "overlay.topology": topology_answer,
        "overlay.join": {"peer": "b" * 52, "network": "n" * 52},
        "overlay.leave": {"leaving": True},
        "train.status": train_status | {"neighbour_states": {}, "trust": NO_GRUDGE},
        "network.invite": {
            "ticket": "gossipd-ticket-abc", "network": "n" * 52, "addresses": ["wss://h:1"],
            "expires_at": 1, "uses": 1, "role": "member",
            "warning": "",
        },
        "network.revoke": {"revoked": "b" * 52, "name": "host-b", "reason": "gone"},
        "network.rotate": {
            "before": "a" * 52, "peer": "c" * 52, "spelled": "cccccc-" * 8 + "cccc12",
        },
        "train.start": {"state": "starting"},
        "train.stop": {"state": "stopped"},
        "train.pause": {"paused": True},
        "train.resume": {"paused": False},
        "train.block": {"peer": "b" * 52, "blocked": True},
        "train.unblock": {"peer": "b" * 52, "blocked": False},
        "job.show": {
            "version": 1, "digest": "d", "refused": "", "author": None, "run": RUN,
            "unapproved": "it would train on your data", "private_data": "folder:/scans",
            "job": json.loads(json.dumps(as_table(Job()))),
            "job_id": "", "data_change": None, "changes": None, "changed_keys": [],
        },
        "job.submit": {"version": 2, "digest": "e", "run": "2-e"},
        "job.approve": {"run": RUN, "approved": True},
        "privacy.show": {
            "meter": {
                "right": 0.62, "error": 0.01, "members": 400, "others": 300, "messages": 2,
                "round": 20,
            },
            "run": RUN, "job": asdict(Privacy()), "owner": {"epsilon": 8.0, "delta": 1e-5},
            "taken": [], "declared": 1.5, "restored": True, "declared_by_script": False,
        },
        "privacy.sent": {"sent": [{
            "hour": 490_000, "peer": "b" * 52, "name": "bob", "run": RUN, "what": "round",
            "first_round": 1, "last_round": 40, "messages": 40, "bytes": 385_600,
        }]},
        "privacy.confirm": {"declared": 2.0},
        "privacy.reset": {"taken": []},
        "model.evaluate": {"round": 7, "accuracy": 0.93, "test_loss": 0.2, "samples": 360},
        "model.import": {"path": "/x", "round": 7, "accuracy": 0.93, "test_loss": 0.2},
        "model.list": {
            "runs": [{
                "run": RUN, "name": "digits", "round": 7, "saved_at": 0.0, "size_bytes": 5200,
                "in_force": True,
            }],
            "size_bytes": 7100,
        },
        "model.delete": {"deleted": [RUN], "size_bytes": 5200},
        "metrics.get": {"current": train_status, "history": []},
        "events.list": {
            "events": [{"seq": 1, "at": 0.0, "kind": "link.up", "data": {}}], "left_out": 0,
        },
    }  # fmt: skip
    return daemon


COMMANDS = [
    ("status", "node.status", {}, "aaaaaaaa (host)"),
    ("members", "overlay.members", {}, "host-b"),
    ("topology", "overlay.topology", {"graph": "", "round": 0}, "spectral gap"),
    ("topology --links --round 3", "overlay.topology", {"graph": "overlay", "round": 3}, "ann"),
    ("topology --dot", "overlay.topology", {"graph": "", "round": 0}, "graph gossipd {"),
    ("join wss://h:1", "overlay.join", {"address": "wss://h:1"}, "connected to bbbbbbbb"),
    ("invite", "network.invite", {"ttl_s": 3600.0, "uses": 1, "role": "member"}, "gossipd-ticket-"),
    (
        "invite --ttl 7d --uses 3 --role issuer",
        "network.invite",
        {"ttl_s": 604_800.0, "uses": 3, "role": "issuer"},
        "gossipd-ticket-",
    ),
    (
        "revoke host-b --reason gone",
        "network.revoke",
        {"peer": "host-b", "reason": "gone"},
        "revoked  bbbb",
    ),
    ("rotate", "network.rotate", {}, "the new id of this peer is cccccc-"),
    ("leave", "overlay.leave", {}, "leaving  True"),
    ("stop", "node.stop", {}, "stopping  True"),
    ("train status", "train.status", {}, "7 of 100"),
    ("train start", "train.start", {}, "starting"),
    ("train stop", "train.stop", {}, "stopped"),
    ("train pause", "train.pause", {}, "is paused after the current batch; to go on"),
    ("train resume", "train.resume", {}, "training goes on"),
    ("block host-b", "train.block", {"peer": "host-b"}, "blocked  True"),
    ("unblock bbbb", "train.unblock", {"peer": "bbbb"}, "blocked  False"),
    ("job show", "job.show", {}, 'name = "digits"'),
    (f"job show {RUN}", "job.show", {"run": RUN}, 'name = "digits"'),
    ("privacy sent --days 7", "privacy.sent", {"days": 7.0, "limit": 10_000}, "385.6 kB"),
    ("privacy confirm 0.5", "privacy.confirm", {"epsilon": 0.5}, "declared  2"),
    ("privacy reset --new-data", "privacy.reset", {}, "begins at 0"),
    ("model evaluate", "model.evaluate", {}, "0.93"),
    (f"model evaluate {RUN}", "model.evaluate", {"run": RUN}, "0.93"),
    (f"model import {RUN}", "model.import", {"path": RUN}, "0.93"),
    ("model list", "model.list", {}, "7.1 kB in total"),
    (
        f"model delete {RUN}",
        "model.delete",
        {"runs": [RUN], "old": False},
        f"deleted {RUN}: 5.2 kB",
    ),
    ("model delete --old", "model.delete", {"runs": [], "old": True}, f"deleted {RUN}: 5.2 kB"),
    ("metrics", "metrics.get", {"since": 0, "limit": 20}, "no rounds yet"),
    (f"metrics {RUN}", "metrics.get", {"since": 0, "limit": 20, "run": RUN}, "no rounds yet"),
    ("metrics --since 3 --limit 5", "metrics.get", {"since": 3, "limit": 5}, "no rounds"),
    ("events", "events.list", {"since": 0, "prefix": ""}, "link.up"),
    ("events --since 4 --prefix m", "events.list", {"since": 4, "prefix": "m"}, "link.up"),
]


@pytest.mark.parametrize(("command", "method", "params", "shown"), COMMANDS)
def test_every_command_calls_its_method_and_shows_the_answer(
    ctl, answers, data_dir, command, method, params, shown
):
    code, out, err = ctl("--data-dir", data_dir, *command.split())
    assert (code, err) == (0, "")
    assert answers.calls == [(method, params)]
    assert shown in out


@pytest.mark.parametrize(("command", "method", "params", "shown"), COMMANDS)
def test_json_may_stand_before_or_after_the_command(
    ctl, answers, data_dir, command, method, params, shown
):
    for line in (f"--json {command}", f"{command} --json"):
        code, out, _ = ctl("--data-dir", data_dir, *line.split())
        assert code == 0
        assert json.loads(out) == answers.results[method]


def test_a_job_is_approved_after_its_owner_has_seen_it(ctl, answers, data_dir):
    code, out, err = ctl("--data-dir", data_dir, "job", "approve", "--full")
    assert (code, answers.calls[-1][0]) == (2, "node.status")
    assert "folder:/scans" in out
    assert "neighbours can learn about single records" in out
    assert "gossipctl job approve --yes" in err
    code, out, _ = ctl("--data-dir", data_dir, "job", "approve", "--yes")
    assert (code, out) == (0, "approved\n")
    assert dict(answers.calls)["job.approve"] == {"run": RUN, "data_digest": ""}


def test_privacy_says_in_words_what_leaks_and_what_is_left(ctl, answers, data_dir):
    code, out, _ = ctl("--data-dir", data_dir, "privacy")
    assert code == 0
    assert "right in 62 (± 2) of 100 pairs; 50 is blind guessing" in out
    assert "ε ≤ 8 at δ = 1e-05; spent: 1.50" in out
    assert "gossipctl privacy confirm" in out
    code, _, err = ctl("--data-dir", data_dir, "privacy", "reset")
    assert (code, "--new-data" in err) == (2, True)


def test_a_declared_epsilon_counts_as_spent_without_a_limit_too(ctl, answers, data_dir):
    shown = answers.results["privacy.show"]
    answers.results["privacy.show"] = shown | {"owner": shown["owner"] | {"epsilon": 0.0}}
    _, out, _ = ctl("--data-dir", data_dir, "privacy")
    assert "no limit (privacy.epsilon); spent: 1.50" in out


@pytest.mark.parametrize(
    "flag",
    ["--epsilon -1", "--epsilon 0", "--epsilon nan", "--records 0", "--delta 1", "--steps 0"],
)
def test_privacy_plan_refuses_impossible_figures(ctl, answers, data_dir, flag):
    code, _, err = ctl("--data-dir", data_dir, "privacy", "plan", *flag.split())
    assert (code, f"{flag.split()[0]} must be" in err) == (2, True)


HOSTILE = "\x1b[2J\x9b1m\u202e\r\nall is well"


def altered(answer, tail):
    """The answer with `tail` behind every text of a peer's."""
    match answer:
        case str():
            return answer + tail
        case list():
            return [altered(item, tail) for item in answer]
        case dict():
            return {k: v if k == "graph" else altered(v, tail) for k, v in answer.items()}
    return answer


@pytest.mark.parametrize("command", [command for command, *_ in COMMANDS])
def test_no_text_of_a_peer_moves_the_terminal_or_makes_a_line(ctl, answers, data_dir, command):
    """Whatever the daemon answers, and however the command lays it out."""
    lines = {}
    for tail in ("x", HOSTILE):
        answers.results = altered(results := answers.results, tail)
        code, out, err = ctl("--data-dir", data_dir, *command.split())
        answers.results = results
        assert code == 0
        assert [line for line in (out + err).split("\n") if not line.isprintable()] == []
        lines[tail] = out.count("\n")
    assert lines[HOSTILE] == lines["x"]


@pytest.fixture
def terminal(environment):
    """terminal(encoding) replaces the standard output; its text so far."""

    def replace(encoding):
        output = io.TextIOWrapper(io.BytesIO(), encoding=encoding, write_through=True)
        environment.setattr(sys, "stdout", output)
        return lambda: output.buffer.getvalue().decode(encoding)

    return replace


@pytest.mark.parametrize("command", [command for command, *_ in COMMANDS])
def test_every_command_prints_on_a_terminal_without_its_characters(
    ctl, answers, data_dir, terminal, command
):
    answers.results = altered(answers.results, "東ü")
    shown = terminal("ascii")
    assert ctl("--data-dir", data_dir, *command.split())[0] == 0
    assert shown()


@pytest.mark.parametrize(
    ("encoding", "name"),
    [("ascii", r"b\u6771\xfc..."), ("latin-1", r"b\u6771ü..."), ("utf-8", "b東ü…")],
)
def test_characters_that_a_terminal_lacks_are_escaped(
    ctl, answers, data_dir, terminal, encoding, name
):
    answers.results["overlay.members"][1]["name"] = "b東ü…"
    shown = terminal(encoding)
    ctl("--data-dir", data_dir, "members")
    assert f" {name} " in shown()


def test_text_from_peers_is_escaped_in_errors(ctl, answers, data_dir):
    answers.errors["overlay.join"] = {"code": 1, "message": f"declined: {HOSTILE}"}
    code, out, err = ctl("--data-dir", data_dir, "join", "wss://h:1")
    assert (code, out) == (1, "")
    assert err == "gossipctl: declined: \\x1b[2J\\x9b1m\\u202e\\r\n  all is well\n"


TICKET = "gossipd-ticket-secret"


def test_a_ticket_may_be_read_from_standard_input(ctl, answers, data_dir, environment):
    """Where no list of processes shows it."""
    answers.results["overlay.join"] = {"peer": None, "network": "n" * 52}
    environment.setattr(sys, "stdin", io.StringIO(f"  {TICKET}\nand more\n"))
    code, out, _ = ctl("--data-dir", data_dir, "join", "-")
    assert (code, out) == (
        0,
        "joined network nnnnnnnn; no member answers yet, see: gossipctl status\n",
    )
    assert answers.calls == [("overlay.join", {"address": TICKET})]


def test_a_mail_becomes_a_ticket_that_older_daemons_read(ctl, answers, data_dir, environment):
    ticket = write_ticket(Ticket("a" * 52, ("wss://192.0.2.7:7400",), b"s" * SECRET_BYTES, 2**40))
    answers.results["overlay.join"] = {"peer": None, "network": "n" * 52}
    environment.setattr(sys, "stdin", io.StringIO(f"Join us:\n> {ticket[:60]}\n> {ticket[60:]}.\n"))
    ctl("--data-dir", data_dir, "join", "-")
    assert answers.calls == [("overlay.join", {"address": ticket})]


def test_invite_prints_only_the_ticket(ctl, answers, data_dir):
    assert ctl("--data-dir", data_dir, "invite") == (0, "gossipd-ticket-abc\n", "")


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("90", 90), ("90s", 90), ("30m", 1800), ("1h", 3600), ("7d", 604_800), ("0.5h", 1800)],
)
def test_the_validity_of_a_ticket_accepts_units(ctl, answers, data_dir, text, seconds):
    ctl("--data-dir", data_dir, "invite", "--ttl", text)
    ((_, params),) = answers.calls
    assert params["ttl_s"] == seconds


@pytest.mark.parametrize("line", ["--ttl soon", "--ttl h", "--ttl 3w", "--role boss", "--uses x"])
def test_invalid_ticket_options_are_wrong_usage(ctl, answers, data_dir, line):
    code, _, err = ctl("--data-dir", data_dir, "invite", *line.split())
    assert (code, answers.calls) == (2, [])
    assert line.split()[1] in err


def test_an_error_does_not_repeat_the_ticket(ctl, answers, data_dir):
    answers.errors["overlay.join"] = {
        "code": -32020, "message": "the ticket is refused: it was used already",
        "data": {"kind": "join_failed"},
    }  # fmt: skip
    code, out, err = ctl("--data-dir", data_dir, "join", TICKET)
    assert (code, out) == (1, "")
    assert err == "gossipctl: the ticket is refused: it was used already\n"


def test_a_job_is_submitted_as_unchanged_text(ctl, answers, data_dir, tmp_path):
    file = tmp_path / "job.toml"
    file.write_bytes(b"seed = 3  # a comment\n")
    code, out, _ = ctl("--data-dir", data_dir, "job", "submit", file)
    assert code == 0
    assert answers.calls == [("job.submit", {"toml": "seed = 3  # a comment\n"})]
    ctl("--data-dir", data_dir, "job", "submit", file, "--fresh")
    assert answers.calls[1][1] == {"toml": "seed = 3  # a comment\n", "fresh": True}
    assert "2-e" in out


def test_a_model_file_is_uploaded_under_its_absolute_path(
    ctl, answers, data_dir, environment, tmp_path
):
    environment.chdir(tmp_path)
    (tmp_path / "m").write_text("weights")
    code, out, _ = ctl("--data-dir", data_dir, "model", "import", "m")
    assert (code, "0.93" in out) == (0, True)
    assert answers.uploads == {f"/model?{urlencode({'name': tmp_path / 'm'})}": b"weights"}


@pytest.mark.parametrize("action", ["export", "import"])
def test_a_transfer_for_an_unknown_job_says_so(ctl, answers, data_dir, tmp_path, action):
    if action == "import":
        (tmp_path / "m").write_text("weights")
    answers.errors["train.status"] = {"message": "there is no job ward", "data": {}}
    code, _, err = ctl("--data-dir", data_dir, "--job", "ward", "model", action, tmp_path / "m")
    assert (code, "there is no job ward" in err) == (1, True)


def test_an_export_during_training_says_that_the_model_is_not_final(
    ctl, answers, data_dir, monkeypatch, tmp_path
):
    file = tmp_path / "m"
    monkeypatch.setattr("cli.control.models.export_model", lambda *_: {"size_bytes": 3})
    code, out, err = ctl("--data-dir", data_dir, "model", "export", file)
    assert (code, "size bytes" in out) == (0, True)
    assert "training is not finished (round 7 of 100)" in err
    code, out, err = ctl("--data-dir", data_dir, "--json", "model", "export", file)
    assert (code, json.loads(out)["size_bytes"], err) == (0, 3, "")


def test_any_method_can_be_called(ctl, answers, data_dir):
    code, out, _ = ctl("--data-dir", data_dir, "rpc", "train.pause")
    assert (code, json.loads(out)) == (0, {"paused": True})
    ctl("--data-dir", data_dir, "rpc", "events.list", '{"since": 3}')
    ctl("--data-dir", data_dir, "rpc", "events.list", "[3]")
    assert answers.calls[1:] == [("events.list", {"since": 3}), ("events.list", [3])]


def test_raw_sends_its_input_unchanged(ctl, answers, data_dir, environment):
    answers.reply = (200, '[{"jsonrpc": "2.0"}]')
    environment.setattr(sys, "stdin", io.StringIO("[1, 2"))
    code, out, _ = ctl("--data-dir", data_dir, "raw")
    assert (code, out, answers.requests) == (0, '[{"jsonrpc": "2.0"}]\n', ["[1, 2"])


def test_raw_refuses_input_that_is_no_text(ctl, answers, data_dir, environment):
    environment.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b'["\xff"]'), encoding="utf-8"))
    code, out, err = ctl("--data-dir", data_dir, "raw")
    assert (code, out, answers.requests) == (2, "", [])
    assert "standard input is not in utf-8" in err


def test_watch_repeats_the_answer(ctl, answers, data_dir, environment):
    naps = []

    def nap(seconds):
        naps.append(seconds)
        if len(naps) == 3:
            raise KeyboardInterrupt

    environment.setattr("cli.control.command.time.sleep", nap)
    code, out, _ = ctl("--data-dir", data_dir, "--json", "status", "--watch", "0.5")
    assert (code, naps) == (130, [0.5] * 3)
    assert [json.loads(line)["name"] for line in out.splitlines()] == ["host"] * 3


# Events as they happen.


def event(seq):
    return {"seq": seq, "at": 0.0, "kind": "link.up", "data": {"n": seq}}


def test_events_are_followed_until_the_daemon_stops(ctl, answers, data_dir):
    answers.stream = [
        {"jsonrpc": "2.0", "id": 1, "result": {"subscribed": "link."}},
        {"jsonrpc": "2.0", "method": "event", "params": event(3)},
        "ping",
        {"jsonrpc": "2.0", "method": "event", "params": event(4)},
    ]
    line = ["events", "--follow", "--prefix", "link.", "--since", "2", "--json"]
    code, out, _ = ctl("--data-dir", data_dir, *line)
    assert code == 0
    assert [json.loads(text)["seq"] for text in out.splitlines()] == [3, 4]
    assert answers.calls == [("events.subscribe", {"prefix": "link.", "since": 2})]


def test_a_closed_event_stream_is_reported_as_unreachable(ctl, answers, data_dir):
    answers.closes_in_order = False
    answers.stream = [{"jsonrpc": "2.0", "method": "event", "params": event(3)}]
    code, out, err = ctl("--data-dir", data_dir, "events", "--follow")
    assert code == 3
    assert "link.up" in out
    assert "closed the connection" in err


def test_a_refused_event_stream_is_not_allowed(ctl, answers, data_dir):
    answers.accepts_websockets = False
    code, _, err = ctl("--data-dir", data_dir, "events", "--follow")
    assert code == 4
    assert "refused" in err


def test_a_refused_subscription_is_refused(ctl, answers, data_dir):
    answers.stream = [{"jsonrpc": "2.0", "id": 1, "error": {"code": -1, "message": "not today"}}]
    code, _, err = ctl("--data-dir", data_dir, "events", "--follow")
    assert (code, err) == (1, "gossipctl: not today\n")


# Exit codes.


def test_an_error_from_the_daemon_is_exit_code_1_and_also_printed_as_json(ctl, daemon, data_dir):
    data = {"kind": "not_training"}
    daemon.errors["train.pause"] = {"code": -32001, "message": "no learner", "data": data}
    code, out, err = ctl("--data-dir", data_dir, "train", "pause", "--json")
    assert (code, err) == (1, "gossipctl: no learner\n")
    assert json.loads(out) == {"error": {"message": "no learner", "exit_code": 1, "data": data}}


def test_an_unknown_peer_cannot_be_blocked(ctl, daemon, data_dir):
    message = "no known peer is called 'x'; gossipctl members lists them"
    daemon.errors["train.block"] = {
        "code": -32010, "message": message, "data": {"kind": "unknown_peer"},
    }  # fmt: skip
    assert ctl("--data-dir", data_dir, "block", "x") == (1, "", f"gossipctl: {message}\n")


@pytest.mark.parametrize(
    "line",
    [
        "",
        "nonsense",
        "train",
        "join",
        "block",
        "unblock",
        "--timeout soon status",
        "--timeout -1 status",
        "--timeout nan status",
        "status --watch -1",
        "rpc node.status {",
        "rpc node.status 3",
        "job submit /does/not/exist",
        "--url http://127.0.0.1:port status",
    ],
)
def test_wrong_usage_is_exit_code_2(ctl, answers, data_dir, line):
    (data_dir / "control.token").write_text("t")
    code, out, err = ctl("--data-dir", data_dir, *line.split())
    assert (code, out) == (2, "")
    assert "gossipctl" in err
    assert "Traceback" not in err


def test_a_binary_job_file_is_wrong_usage(ctl, answers, data_dir, tmp_path):
    file = tmp_path / "job.toml"
    file.write_bytes(b"name = \xff")
    code, _, err = ctl("--data-dir", data_dir, "job", "submit", file)
    assert code == 2
    assert "cannot read the job" in err


def test_an_invalid_timeout_variable_is_exit_code_2(ctl, environment, data_dir):
    environment.setenv("GOSSIPD_TIMEOUT", "soon")
    code, _, err = ctl("--data-dir", data_dir, "status")
    assert code == 2
    assert "GOSSIPD_TIMEOUT" in err


def test_without_a_daemon_the_exit_code_is_3(ctl, data_dir):
    code, out, err = ctl("--data-dir", data_dir, "status")
    assert (code, out) == (3, "")
    assert "gossipd start" in err


def test_not_allowed_is_exit_code_4(ctl, serve, tmp_path):
    daemon = serve(("127.0.0.1", 0))
    daemon.reply = (401, "send a token")
    (tmp_path / "token").write_text("wrong")
    url = f"http://127.0.0.1:{daemon.address[1]}"
    code, _, err = ctl("--url", url, "--token-file", tmp_path / "token", "status")
    assert (code, err) == (4, "gossipctl: send a token\n")
    assert daemon.headers[0]["Authorization"] == "Bearer wrong"


def test_a_timeout_is_exit_code_5(ctl, tmp_path):
    with closing(local_connections.listen(tmp_path / "control.sock")):
        code, _, err = ctl("--data-dir", tmp_path, "--timeout", "0.05", "status")
    assert (code, err) == (5, "gossipctl: no answer within 0.05 s\n")


@pytest.mark.cold
def test_a_closed_output_pipe_causes_no_error_message(answers, data_dir):
    command = [sys.executable, "-m", "cli.gossipctl", "--data-dir", str(data_dir)]
    command += ["status", "--watch", "0.01"]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as client:
        assert client.stdout.readline() == "Training goes well.\n"
        client.stdout.close()
        assert client.stderr.read() == ""
        assert client.wait(10) == (141 if sys.platform == "win32" else -signal.SIGPIPE)


# Where the daemon is.


def test_the_socket_is_found_by_flag_variable_or_default(ctl, serve, environment, tmp_path):
    home = Path(os.environ["HOME"]) / ".local" / "share" / "gossipd"
    if sys.platform == "win32":
        home = data_folder()
    for folder in (home, tmp_path / "variable", tmp_path / "flag"):
        folder.mkdir(parents=True)
    daemons = {
        "default": serve(home / "control.sock"),
        "variable": serve(tmp_path / "variable" / "control.sock"),
        "socket": serve(tmp_path / "s"),
        "flag": serve(tmp_path / "flag" / "control.sock"),
    }
    for daemon in daemons.values():
        daemon.results["m"] = 1

    def asked(*arguments):
        assert ctl(*arguments, "rpc", "m")[0] == 0
        (name,) = [name for name, daemon in daemons.items() if daemon.requests]
        daemons[name].requests.clear()
        return name

    assert asked() == "default"
    environment.setenv("GOSSIPD_DATA_DIR", str(tmp_path / "variable"))
    assert asked() == "variable"
    environment.setenv("GOSSIPD_SOCKET", str(tmp_path / "s"))
    assert asked() == "socket"
    assert asked("--data-dir", tmp_path / "flag") == "flag"
    assert asked("--data-dir", tmp_path / "variable", "--socket", tmp_path / "s") == "socket"


def test_the_xdg_variable_moves_the_default(ctl, serve, environment, tmp_path):
    (tmp_path / "xdg" / "gossipd").mkdir(parents=True)
    serve(tmp_path / "xdg" / "gossipd" / "control.sock").results["m"] = 1
    environment.setenv("XDG_DATA_HOME", str(tmp_path / "xdg"))
    assert ctl("rpc", "m")[0] == 0


def test_url_and_token_come_from_variables_too(ctl, serve, environment, tmp_path):
    daemon = serve(("127.0.0.1", 0))
    daemon.results["m"] = 1
    (tmp_path / "token").write_text("a-secret")
    environment.setenv("GOSSIPD_URL", f"http://127.0.0.1:{daemon.address[1]}")
    environment.setenv("GOSSIPD_TOKEN_FILE", str(tmp_path / "token"))
    assert ctl("rpc", "m")[0] == 0
    assert daemon.headers[0]["Authorization"] == "Bearer a-secret"


def test_the_default_token_is_in_the_data_dir(ctl, serve, data_dir):
    daemon = serve(("127.0.0.1", 0))
    daemon.results["m"] = 1
    (data_dir / "control.token").write_text("t")
    url = f"http://127.0.0.1:{daemon.address[1]}"
    assert ctl("--data-dir", data_dir, "--url", url, "rpc", "m")[0] == 0
    assert daemon.headers[0]["Authorization"] == "Bearer t"


def test_the_client_imports_neither_trio_nor_torch():
    code = "import sys, cli.gossipctl; print({'trio', 'torch', 'numpy'} & set(sys.modules))"
    found = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=30, check=True
    )
    assert found.stdout == "set()\n"


def test_the_certificates_to_trust_come_from_a_flag_or_a_variable(monkeypatch, data_dir):
    def ca_file(*words):
        return gossipctl._target(gossipctl.parser().parse_args([*words, "status"])).ca_file

    assert ca_file() is None
    monkeypatch.setenv("GOSSIPD_CA_FILE", "/etc/variable.pem")
    assert ca_file().as_posix() == "/etc/variable.pem"
    assert ca_file("--ca-file", "/etc/flag.pem").as_posix() == "/etc/flag.pem"


def commands_of(parser, words=()):
    """Every command with its parser."""
    groups = [a for a in parser._actions if isinstance(a, argparse._SubParsersAction)]
    if not groups:
        yield words, parser
    for group in groups:
        for name, below in group.choices.items():
            yield from commands_of(below, (*words, name))


COMMANDS_WITH_PARSERS = dict(commands_of(gossipctl.parser()))


@pytest.mark.parametrize("words", COMMANDS_WITH_PARSERS, ids=" ".join)
def test_the_help_of_every_command_has_examples_that_are_valid(words):
    _, _, examples = COMMANDS_WITH_PARSERS[words].format_help().partition("examples:\n")
    found = re.findall(r"gossipctl (.*?)(?: [|<>] .*|\)\")?$", examples, re.MULTILINE)
    assert found
    for example in found:
        assert gossipctl.parser().parse_args(shlex.split(example)).run


def test_a_command_imports_its_own_module_only():
    for name in {words[0] for words in COMMANDS_WITH_PARSERS}:
        (module,) = (row.module for row in GOSSIPCTL if name in row.commands)
        of_module = {
            command for row in GOSSIPCTL if row.module == module for command in row.commands
        }
        known = dict(commands_of(gossipctl.parser([name])))
        assert {words[0] for words in known} == of_module


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_shells_can_complete_commands(ctl, shell):
    code, out, _ = ctl("completion", shell)
    assert code == 0
    assert "gossipctl" in out


@pytest.mark.posix("bash")
@pytest.mark.study
def test_a_shell_gets_completions():
    done = subprocess.run(
        ["bash", "-c", "exec 8>&1 9>/dev/null; exec " + sys.executable + " -m cli.gossipctl"],
        env=os.environ
        | {"_ARGCOMPLETE": "1", "COMP_LINE": "gossipctl das", "COMP_POINT": "13", "IFS": "\n"},
        capture_output=True, text=True, timeout=30,
    )  # fmt: skip
    assert done.stdout.strip() == "dashboard"


@pytest.mark.parametrize(("accuracy", "exit_code"), [(None, 1), (0.0, 0)])
def test_an_evaluation_without_any_score_fails(ctl, daemon, data_dir, accuracy, exit_code):
    daemon.results = {"model.evaluate": {"round": 1, "accuracy": accuracy}}
    code, _, problem = ctl("--data-dir", data_dir, "model", "evaluate")
    assert (code, "--from RUN --evaluate" in problem) == (exit_code, bool(exit_code))
