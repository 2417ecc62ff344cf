"""A credential in a script's config, with two real daemons."""

import os
import subprocess
import sys

import pytest

from gossipd.launch import module_command
from gossipd.script.runs.config_consent import ALLOWED
from gossipd.script.runs.credentials import HIDDEN
from tests.system.waiting import wait_until

pytestmark = [pytest.mark.gate, pytest.mark.posix("pseudo-terminals")]

LIMIT_S = 120
SECRET = "swordfish"
DOUBTFUL = "k3Jd8Wq1Zp5Ty7Vb2Nm9"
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


def start_script(peer, token, terminal=None, key="hf_token", allowed=""):
    return subprocess.Popen(
        [sys.executable, peer.data_dir.parent / "train.py", token, key],
        env=os.environ | {"GOSSIPD_DATA_DIR": str(peer.data_dir), ALLOWED: allowed},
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


@pytest.mark.parametrize(("key", "value"), [("db_password", SECRET), ("cache_key", DOUBTFUL)])
def test_without_a_terminal_it_stays_at_home(pair, key, value):
    ann, bob = pair
    leader = start_script(ann, value, key=key, allowed="other")
    _, errors = leader.communicate(timeout=LIMIT_S)
    assert leader.returncode != 0
    assert f"{ALLOWED}=other,{key}" in errors
    assert value not in errors
    assert config_at(ann) == config_at(bob) == {}


@pytest.mark.parametrize("key", ["hf_token", "cohere_key"])
def test_an_allowed_key_leaves_in_all_runs_and_is_shown_to_no_outsider(pair, tmp_path, key):
    ann, bob = pair
    tokens = [f"{SECRET}-{DOUBTFUL}{number}" for number in (1, 2)]
    for token, allowed in zip(tokens, (key, ""), strict=True):
        leader = start_script(ann, token, key=key, allowed=allowed)
        wait_until(lambda t=token: config_at(bob).get(key) == t, LIMIT_S, "the config")
        output, errors = start_script(bob, "", key=key).communicate(timeout=LIMIT_S)
        assert output == f"{token}\n"
        assert SECRET not in leader.communicate(timeout=LIMIT_S)[1] + errors

    # Programs find their runs by a value that only might be a credential.
    is_doubtful = key == "cohere_key"
    for peer in pair:
        found = sorted(run["config"][key] for run in peer.call("job.runs")["runs"])
        assert found == (tokens if is_doubtful else [HIDDEN, HIDDEN])

    commands = (
        "model export model.safetensors",
        "report --output report.html",
        "metrics --csv",
        "metrics --csv 1 2",
        *(f"--json {command}" for command in ("status", "events", "audit")),
    )
    for peer in pair:
        folder = tmp_path / peer.name
        folder.mkdir()
        ctl = [*module_command("cli.gossipctl"), "--data-dir", peer.data_dir]
        texts = {"log": peer.log}
        if not is_doubtful:
            texts["page"] = peer.call("job.show", hide_credentials=True)
            texts["runs"] = subprocess.check_output([*ctl, "--json", "job", "runs"])
        for command in commands:
            texts[command] = subprocess.check_output([*ctl, *command.split()], cwd=folder)
        texts |= {file.name: file.read_bytes() for file in folder.iterdir()}
        assert [name for name, text in texts.items() if SECRET in str(text)] == []
        assert HIDDEN in str(texts["model.safetensors"])
