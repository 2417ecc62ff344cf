import argparse
import json
import logging
import os
import re
import shlex
import subprocess
import sys
import tomllib
from types import SimpleNamespace

import pytest

from cli import gossipd
from daemon import main as node
from daemon.main import StartFailed
from daemon.storage.lock import AlreadyRunning
from learner.experiments.__main__ import parser as laboratory_parser
from learner.job.reading import job_from_file


@pytest.fixture
def run(environment, capsys):
    """run(*arguments) runs gossipd; its (exit code, standard output, standard error)."""

    def main(*arguments):
        try:
            code = gossipd.main([str(argument) for argument in arguments])
        except SystemExit as error:
            code = error.code
        return code, *capsys.readouterr()

    return main


@pytest.fixture
def started(monkeypatch):
    """What `gossipd start` would run: (config, job), instead of running it."""
    seen = []

    async def fake(config, job, ready, read_config):
        seen.append((config, job))
        me = SimpleNamespace(addresses=("wss://127.0.0.1:7400",), name=config.display_name)
        table = SimpleNamespace(me=me)
        overlay = SimpleNamespace(
            my_id="a" * 52, address="wss://127.0.0.1:7400",
            network_id="n" * 52,
            members=table,
        )  # fmt: skip
        plain = config.overlay.insecure
        ready(
            SimpleNamespace(
                config=config, overlay=overlay, control_binds=["unix:/x"],
                signer=None if plain else object(),
                credentials=SimpleNamespace(may_enrol=config.node.name != "member"),
            )
        )  # fmt: skip

    monkeypatch.setattr(node, "run_node", fake)
    monkeypatch.setattr(logging, "basicConfig", lambda **options: None)
    return seen


@pytest.mark.study
def test_init_writes_two_files_that_parse(run, tmp_path):
    code, out, _ = run("init", tmp_path / "new" / "folder")
    assert code == 0
    for name in ("gossipd.toml", "job.toml"):
        path = tmp_path / "new" / "folder" / name
        assert str(path) in out
        assert all(isinstance(table, dict) for table in tomllib.loads(path.read_text()).values())


@pytest.mark.parametrize("taken", [["gossipd.toml"], ["job.toml"], ["gossipd.toml", "job.toml"]])
@pytest.mark.study
def test_init_never_overwrites(run, tmp_path, taken):
    for name in taken:
        (tmp_path / name).write_text("mine")
    code, out, err = run("init", tmp_path)
    assert (code, out) == (1, "")
    assert "nothing written" in err
    assert all(name in err for name in taken)
    assert {path.name: path.read_text() for path in tmp_path.glob("*.toml")} == dict.fromkeys(
        taken, "mine"
    )


@pytest.mark.study
def test_init_into_a_path_that_is_not_a_folder_reports_an_error(run, tmp_path):
    (tmp_path / "file").write_text("")
    code, _, err = run("init", tmp_path / "file" / "below")
    assert code == 1
    assert err.startswith("gossipd: cannot write there")


@pytest.mark.study
def test_files_written_by_init_start_a_daemon_with_the_defaults(run, tmp_path, started):
    run("init", tmp_path)
    files = ["--config", tmp_path / "gossipd.toml", "--job", tmp_path / "job.toml"]
    assert run("start", *files)[0] == 0
    config, job = started[0]
    assert config.overlay.profile == "auto"
    assert job.name == "digits"


def test_problems_of_configuration_and_job_are_reported_together(run, tmp_path, started):
    (tmp_path / "c.toml").write_text("[overlay]\nprofil = 'lan'\n")
    (tmp_path / "j.toml").write_text("sed = 3\n[training]\nrounds = 0\n")
    files = ["--config", tmp_path / "c.toml", "--job", tmp_path / "j.toml"]
    code, out, err = run("start", *files, "--part", "9/3")
    assert (code, out) == (2, "")
    lines = err.splitlines()
    assert len(lines) == 4
    assert all(line.startswith("gossipd: ") for line in lines)
    for words in ("c.toml: overlay.profil", "j.toml: sed", "training.rounds", "data.part"):
        assert words in err
    assert not started


@pytest.mark.parametrize("command", ["start", "run"])
@pytest.mark.parametrize("content", [None, b"\xff\xfe\x00", b"a = \xff"])
def test_a_job_that_cannot_be_read_is_a_problem(run, tmp_path, started, command, content):
    if content is not None:
        (tmp_path / "j.toml").write_bytes(content)
    script = ["train.py"] if command == "run" else []
    code, _, err = run(command, "--job", tmp_path / "j.toml", *script)
    assert code == 2
    assert "cannot be read" in err or "is not" in err
    assert not started


def test_flags_reach_the_configuration(run, started, tmp_path):
    line = (
        f"start --name me --data-dir {tmp_path} --listen 127.0.0.1:1 --advertise ws://127.0.0.1:2"
        " --join ws://127.0.0.1:3 --join ws://localhost:4 --insecure --profile local"
        " --control-tcp 127.0.0.1:0"
        f" --no-learner --threads 2 --data folder:{tmp_path} --datasets {tmp_path / 'sets'}"
        " --part 2/3 --log-level debug"
    )
    assert run(*line.split())[0] == 0
    ((config, job),) = started
    assert job is None
    assert (config.node.name, config.node.log_level) == ("me", "debug")
    assert config.data_dir == tmp_path
    assert config.overlay.listen == "127.0.0.1:1"
    assert config.overlay.advertise == ("ws://127.0.0.1:2",)
    assert config.overlay.join == ("ws://127.0.0.1:3", "ws://localhost:4")
    assert (config.overlay.insecure, config.overlay.profile) == (True, "local")
    assert config.control.tcp == "127.0.0.1:0"
    assert (config.learner.enabled, config.learner.threads) == (False, 2)
    assert (config.data.source, config.data.dir) == (f"folder:{tmp_path}", str(tmp_path / "sets"))
    assert config.own_part == (1, 3)


def test_missing_flags_do_not_override_environment_variables(run, started, environment):
    environment.setenv("GOSSIPD_NAME", "variable")
    environment.setenv("GOSSIPD_OVERLAY_INSECURE", "true")
    environment.setenv("GOSSIPD_LEARNER_ENABLED", "false")
    run("start")
    config = started[0][0]
    assert config.node.name == "variable"
    assert config.overlay.insecure
    assert not config.learner.enabled


def test_start_reports_readiness_as_text_or_json(run, started):
    _, out, _ = run("start", "--name", "me")
    assert "peer aaaaaaaa (me)" in out
    assert f"invite a peer:    gossipctl --data-dir {started[0][0].data_dir} invite" in out
    assert "PLAIN" not in out
    _, out, _ = run("start", "--json")
    facts = json.loads(out)
    assert (facts["listen"], facts["pid"]) == ("wss://127.0.0.1:7400", os.getpid())


def test_readiness_is_one_write_before_the_approving_threads_can_print(run, started, monkeypatch):
    writes = []
    monkeypatch.setattr(sys.stdout, "write", writes.append)
    monkeypatch.setattr("cli.peer.approval.watch_jobs", lambda *_, **__: print("approved"))
    run("start", "--json", "--approve")
    assert writes[0].endswith("\n")
    assert json.loads(writes[0])["pid"] == os.getpid()
    assert "approved" in writes


def test_start_suggests_invite_only_to_issuers(run, started):
    _, out, _ = run("start", "--name", "member")
    assert "invite" not in out


def test_start_warns_about_unencrypted_links(run, started):
    _, out, _ = run("start", "--insecure")
    assert "gossipd start --insecure --join wss://127.0.0.1:7400 --data-dir ANOTHER" in out
    assert "links are PLAIN, neither encrypted nor authenticated (--insecure)" in out


@pytest.mark.parametrize("error", [AlreadyRunning("in use"), StartFailed("no room")])
def test_a_daemon_that_cannot_start_says_why(run, started, monkeypatch, error):
    async def fail(config, job, ready, read_config):
        raise error

    monkeypatch.setattr(node, "run_node", fail)
    assert run("start") == (1, "", f"gossipd: {error}\n")


@pytest.mark.parametrize("line", ["", "begin", "start --profile lam", "start --threads many"])
def test_wrong_usage_is_exit_code_2(run, line):
    assert run(*line.split())[0] == 2


@pytest.mark.posix("Windows has no exec")
def test_the_laboratory_gets_its_own_arguments(run, monkeypatch):
    started = []
    monkeypatch.setattr(os, "execve", lambda program, *given: started.append(given))
    assert run("lab", "run", "x.toml", "--json")[0] == 0
    ((words, environment),) = started
    assert words[3:] == ["learner.experiments", "run", "x.toml", "--json"]
    assert environment["PYTHONIOENCODING"].endswith(":backslashreplace")


@pytest.mark.cold
@pytest.mark.parametrize("line", ["start --help", "restore 東.tar --data-dir {}", "lab show 東"])
def test_gossipd_prints_on_a_terminal_that_lacks_characters(line, tmp_path):
    command = [sys.executable, "-m", "cli.gossipd", *line.format(tmp_path / "東").split()]
    environment = {**os.environ, "PYTHONIOENCODING": "ascii"}
    done = subprocess.run(command, capture_output=True, timeout=300, env=environment)
    assert b"Traceback" not in done.stderr
    assert done.stdout + done.stderr
    assert (done.stdout + done.stderr).isascii()


@pytest.mark.cold
@pytest.mark.parametrize("words", [[], ["--help"], ["run", "--help"]])
def test_the_help_of_the_laboratory_needs_no_torch(words):
    code = f"import sys, cli.gossipd\ntry: cli.gossipd.main(['lab', *{words}])\nexcept SystemExit:"
    done = subprocess.run(
        [sys.executable, "-c", f"{code} print('torch' in sys.modules)"],
        capture_output=True, text=True, timeout=60,
    )  # fmt: skip
    assert done.stdout.startswith("usage: gossipd lab")
    assert done.stdout.endswith("False\n")


def commands_of(parser):
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            yield from ((name, below) for name, below in action.choices.items())


@pytest.mark.parametrize(
    ("program", "parser"),
    [("gossipd", gossipd.parser()), ("gossipd lab", laboratory_parser())],
    ids=["gossipd", "lab"],
)
def test_the_help_of_every_command_has_examples_that_are_valid(program, parser):
    for name, command in commands_of(parser):
        if (program, name) == ("gossipd", "lab"):
            continue  # it has a help of its own
        _, _, examples = command.format_help().partition("examples:\n")
        found = re.findall(rf"{program} (.*)", examples)
        assert found, name
        for example in found:
            parser.parse_args(shlex.split(example))


@pytest.mark.parametrize(
    ("flags", "sites", "min_peers"),
    [
        (["--sites", "A, Long  Beach,C,D"], ("A", "Long Beach", "C", "D"), 3),
        (["--sites", "A,B,C,D", "--secure-aggregation"], ("A", "B", "C", "D"), 4),
        (["--sites", "A,B", "--sites", "C", "--owners", "3"], ("A", "B", "C"), 3),
        (["--owners", "3"], (), 3),
    ],
)
@pytest.mark.study
def test_a_draft_for_several_owners_waits_for_them(run, tmp_path, flags, sites, min_peers):
    assert run("init", tmp_path, *flags)[0] == 0
    job = job_from_file(tmp_path / "job.toml")
    assert (job.study.sites, job.training.min_peers) == (sites, min_peers)


@pytest.mark.parametrize(
    "flags", ["A", "A,a", "A,,B", "A,B --owners 1", "A,B --secure-aggregation"]
)
def test_init_refuses_a_wrong_roster(run, tmp_path, flags):
    assert run("init", tmp_path, "--sites", *flags.split())[0] != 0
    assert not (tmp_path / "job.toml").exists()


@pytest.mark.parametrize(
    ("epsilon", "said"), [("0", "from 0.1 to 100"), ("nan", "from 0.1"), ("3", "needs --data")]
)
@pytest.mark.study
def test_init_refuses_an_epsilon_that_it_cannot_use(run, tmp_path, epsilon, said):
    code, _, err = run("init", tmp_path, "--epsilon", epsilon)
    assert said in f"{code}{err}"
    assert not (tmp_path / "job.toml").exists()


@pytest.mark.study
def test_init_turns_secure_aggregation_on_in_both_files(run, tmp_path, started):
    assert run("init", tmp_path, "--secure-aggregation", "--owners", "2")[0] != 0
    assert run("init", tmp_path, "--secure-aggregation", "--owners", "5")[0] == 0
    assert (
        run("start", "--config", tmp_path / "gossipd.toml", "--job", tmp_path / "job.toml")[0] == 0
    )
    config, job = started[0]
    assert config.privacy.secure_aggregation
    assert (job.privacy.secure_aggregation, job.peers_needed) == (True, 5)


def test_a_start_says_what_it_remembers(run, started, tmp_path_factory, monkeypatch):
    folder = tmp_path_factory.mktemp("d")
    monkeypatch.chdir(folder)
    (folder / "ward.csv").touch()
    start = ("start", "--data-dir", folder)
    line = "data.source = " + json.dumps(f"csv:{folder / 'ward.csv'}")
    assert "remembered" not in run(*start, "--data", "ward.csv")[1]
    assert run(*start, "--data", "mistyped.csv")[0] == 2
    assert f"remembered:       {line}" in run(*start)[1]
    assert json.loads(run(*start, "--json")[1])["remembered"] == [line]
    assert "remembered" not in run(*start, "--forget")[1]
