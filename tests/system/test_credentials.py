"""A credential in a script's config, with two real daemons."""

import os
import subprocess
import sys

import pytest

from gossipd.launch import module_command
from gossipd.script.runs.credentials import HIDDEN
from tests.system.waiting import wait_until

pytestmark = [pytest.mark.gate, pytest.mark.posix("pseudo-terminals")]

LIMIT_S = 120
SECRET = "swordfish"
JOB = 'model.name = "script"\ntraining = {rounds = 2, min_peers = 2}'
SCRIPT = """
import os, sys
import torch, gossipd

if sys.stdin.isatty():  # make it the controlling terminal, as a shell has
    os.close(os.open(os.ttyname(0), os.O_RDWR))
config = gossipd.config(**{sys.argv[2]: sys.argv[1]}, max_tokens=8)
peer = gossipd.attach(torch.nn.Linear(1, 1))
while not peer.finished:
    peer.step(loss=1.0)
print(config[sys.argv[2]])
"""


@pytest.fixture
def pair(network, monkeypatch):
    monkeypatch.setenv("GOSSIPD_OVERLAY_MAP_PORT", "false")
    (network.folder / "job.toml").write_text(JOB)
    (network.folder / "train.py").write_text(SCRIPT)
    return network.start("ann", "--job", str(network.folder / "job.toml")), network.start("bob")


def start_script(peer, token, terminal=None, key="hf_token"):
    return subprocess.Popen(
        [sys.executable, peer.data_dir.parent / "train.py", token, key],
        env=os.environ | {"GOSSIPD_DATA_DIR": str(peer.data_dir)},
        stdin=terminal or subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=terminal or subprocess.PIPE,
        text=True,
        start_new_session=True,
    )


def config_at(peer):
    return (peer.call("job.show")["job"] or {}).get("experiment", {}).get("config", {})


def test_on_a_terminal_it_leaves_only_after_a_yes(pair):
    ann, bob = pair
    for answer in ("", "y"):
        keyboard, terminal = os.openpty()
        os.write(keyboard, f"{answer}\n".encode())
        with start_script(ann, SECRET, terminal) as script:
            try:
                if answer:
                    wait_until(lambda: config_at(bob), LIMIT_S, "the config arrives")
                else:
                    assert script.wait(LIMIT_S) != 0
                    assert config_at(ann) == {}
                assert b"[y/N]" in os.read(keyboard, 4096)
            finally:
                script.kill()
                os.close(terminal)
                os.close(keyboard)


def test_a_doubtful_value_is_warned_of_once_and_its_run_is_found_by_it(pair):
    ann, bob = pair
    models = ["Llama-3.2-1B-Instruct-4bit", "Llama-3.2-3B-Instruct-8bit"]
    warnings = []
    for model in models:
        leader = start_script(ann, model, key="model_key")
        wait_until(lambda m=model: config_at(bob).get("model_key") == m, LIMIT_S, "the config")
        start_script(bob, "", key="model_key").communicate(timeout=LIMIT_S)
        warnings.append(leader.communicate(timeout=LIMIT_S)[1].count("might be a secret"))
    assert warnings == [1, 1]
    for peer in pair:
        found = [run["config"]["model_key"] for run in peer.call("job.runs")["runs"]]
        assert sorted(found) == models


def test_without_a_terminal_it_is_warned_of_and_shown_nowhere(pair, tmp_path):
    ann, bob = pair
    for token in (f"{SECRET}1", f"{SECRET}2"):
        leader = start_script(ann, token)
        wait_until(lambda t=token: config_at(bob).get("hf_token") == t, LIMIT_S, "the config")
        output, errors = start_script(bob, "").communicate(timeout=LIMIT_S)
        _, warning = leader.communicate(timeout=LIMIT_S)
        assert output == f"{token}\n"
        assert warning.count("a credential (hf_token)") == 1
        assert SECRET not in warning + errors

    commands = (
        "model export model.safetensors",
        "report --output report.html",
        "metrics --csv",
        *(f"--json {command}" for command in ("job runs", "status", "events", "audit")),
    )
    for peer in pair:
        folder = tmp_path / peer.name
        folder.mkdir()
        ctl = [*module_command("cli.gossipctl"), "--data-dir", peer.data_dir]
        texts = {"log": peer.log, "page": peer.call("job.show", hide_credentials=True)}
        for command in commands:
            texts[command] = subprocess.check_output([*ctl, *command.split()], cwd=folder)
        texts |= {file.name: file.read_bytes() for file in folder.iterdir()}
        assert [name for name, text in texts.items() if SECRET in str(text)] == []
        assert HIDDEN in str(texts["model.safetensors"])
