"""Training scripts beside real daemons: crashes of either, and how they end."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

import gossipd
from cli.local.daemons import local_peer
from gossipd.system import shell
from tests.system.waiting import wait_until

pytestmark = pytest.mark.gate

COMMAND = [sys.executable, str(Path(__file__).with_name("training_script.py")), "0.01"]
LIMIT_S = 60.0


def job(**training):
    return {
        "model": {"name": "script"},
        "training": {"local_steps": 2, "rounds": 100_000, "min_peers": 1} | training,
    }


def status(peer):
    return peer.call("train.status")


def rounds(peer, least):
    wait_until(lambda: status(peer)["round"] >= least, LIMIT_S, f"round {least}")
    return status(peer)["round"]


def test_a_killed_script_is_back_at_its_neighbours_round_and_saves_at_the_end(tmp_path):
    train = ["--train", shell.join(COMMAND)]
    with local_peer("a", tmp_path / "a", train) as one:
        one.call("job.submit", job=job(min_peers=1))
        with local_peer("b", tmp_path / "b", [*train, "--join", one.ticket]) as two:
            rounds(two, 20)
            psutil.Process(two.events("script.started")[0]["data"]["pid"]).kill()
            wait_until(lambda: two.events("script.died"), LIMIT_S, "the daemon notices it")
            at = rounds(one, status(one)["round"] + 20)  # its neighbour goes on
            wait_until(lambda: len(two.events("script.started")) == 2, LIMIT_S, "it starts again")
            assert rounds(two, at) - status(one)["round"] < 50
        assert (tmp_path / "b" / "saved").read_text() == "the daemon stops"


def test_a_script_started_by_hand_trains_on_without_its_daemon_and_attaches_again(tmp_path):
    with local_peer("a", tmp_path / "a") as one:
        one.call("job.submit", job=job(checkpoint_every=5))
        environment = {**os.environ, "GOSSIPD_DATA_DIR": str(tmp_path / "a")}
        with (tmp_path / "log").open("wb") as log:
            script = subprocess.Popen(COMMAND, env=environment, stderr=log)
        try:
            at = rounds(one, 20)
            one.kill()
            wait_until(
                lambda: "Training continues alone" in (tmp_path / "log").read_text(),
                10,
                "it says so",
            )
            with local_peer("a", tmp_path / "a") as again:
                assert rounds(again, at + 20) > at
                assert script.poll() is None
                again.call("train.stop")
                assert script.wait(LIMIT_S) == 0
        finally:
            script.kill()
            script.wait()


def test_a_script_that_fails_before_its_first_turn_is_not_started_again(tmp_path):
    train = ["--train", shell.join([sys.executable, "-c", "import no_such_module"])]
    with local_peer("a", tmp_path / "a", train) as one:
        one.call("job.submit", job=job())
        wait_until(lambda: status(one)["state"] == "failed", LIMIT_S, "it fails")
        assert "No module named 'no_such_module'" in status(one)["reason"]
        assert len(one.events("script.started")) == 1
        one.call("train.stop")
        one.call("train.start")
        wait_until(lambda: len(one.events("script.ended")) == 2, LIMIT_S, "it is tried again")


@pytest.mark.cold
@pytest.mark.posix("SIGTERM")
def test_gossipd_run_ends_with_its_script_and_takes_the_daemon_along(tmp_path):
    (tmp_path / "learner.py").write_text("raise SystemExit('this module is the user’s own')")
    command = [sys.executable, "-P", "-m", "cli.gossipd", "run", "--data-dir", str(tmp_path / "a")]
    script = COMMAND[1:]
    run = subprocess.Popen([*command, "--listen", "127.0.0.1:0", *script], cwd=tmp_path)
    try:
        wait_until(lambda: (tmp_path / "a" / "control.script").exists(), LIMIT_S, "it starts")
        daemon = gossipd.connect(tmp_path / "a")
        assert daemon.call("job.show")["job"]["model"]["name"] == "script"
        wait_until(
            lambda: daemon.call("train.status")["state"] == "waiting", LIMIT_S, "it attaches"
        )
        run.terminate()
        assert run.wait(LIMIT_S) == 128 + signal.SIGTERM
        with pytest.raises(gossipd.ControlError, match="no daemon at"):
            gossipd.connect(tmp_path / "a")
    finally:
        run.kill()
        run.wait()


def test_gossipd_run_trains_a_job_to_its_end_and_stops_its_daemon(tmp_path):
    job_file = tmp_path / "job.toml"
    job_file.write_text('[model]\nname = "script"\n[training]\nrounds = 3\nmin_peers = 1\n')
    folder = tmp_path / "Größe und Maße"
    command = [sys.executable, "-P", "-m", "cli.gossipd", "run", "--job", str(job_file)]
    environment = {**os.environ, "GOSSIPD_DATA_DIR": str(folder)}
    subprocess.run(
        [*command, "--listen", "127.0.0.1:0", *COMMAND[1:]],
        env=environment,
        timeout=2 * LIMIT_S,
        check=True,
    )
    assert (folder / "saved").exists()
    with pytest.raises(gossipd.ControlError, match="no daemon at"):
        gossipd.connect(folder)
