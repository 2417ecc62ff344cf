"""What a command or a job's file does not name keeps its value, with real daemons."""

import contextlib
import shlex
import sys

from tests.system.namespaces import open_internet
from tests.system.swarm import open_swarm
from tests.system.waiting import wait_until

WAIT_S = 120
SCRIPT = """
import pathlib, numpy, gossipd
with pathlib.Path("starts").open("a") as starts:
    starts.write("x")
peer = gossipd.attach({"w": numpy.zeros(4, "float32")}, steps=20)
while not peer.finished:
    peer.step()
"""


def test_a_bare_start_runs_the_script_in_its_folder_and_waits_for_a_partner(
    tmp_path, tmp_path_factory
):
    (tmp_path / "train.py").write_text(SCRIPT)
    (tmp_path / "job.toml").write_text("training.evaluate_every = 1\n")
    starts = tmp_path / "starts"
    starts.touch()
    flags = ("--train", shlex.join([sys.executable, "train.py"]), "--job", "job.toml")
    with open_swarm(tmp_path_factory.mktemp("r"), "--log-level", "info") as swarm:
        with contextlib.chdir(tmp_path):
            first = swarm.start("a", *flags, "--profile", "local")
        wait_until(starts.read_text, WAIT_S, "the first script")
        first.call("node.stop")
        first.process.wait(WAIT_S)
        starts.write_text("")

        again = swarm.start("a")
        wait_until(starts.read_text, WAIT_S, "the second script")
        wait_until(lambda: again.call("train.status")["state"] == "waiting", WAIT_S, "the wait")
        training = again.call("job.show")["job"]["training"]
        assert (training["min_peers"], training["evaluate_every"]) == (2, 1)
        assert again.log.count("has the profile local") == 2


def test_a_ticket_for_another_machine_implies_the_profile_wan(tmp_path_factory):
    folder = tmp_path_factory.mktemp("r")
    with open_internet(0.0) as internet, open_swarm(folder, "--no-learner") as swarm:
        founder = swarm.start("a", "--listen=", prefix=internet.public().prefix)
        assert "the profile wan" not in founder.log
        ticket = founder.call("network.invite", remote=True)["ticket"]
        machine = internet.public().prefix
        joiner = swarm.start("b", "--listen=", "--outbound-only", "--join", ticket, prefix=machine)
        assert "the profile wan" in founder.log
        assert "the profile wan" in joiner.log
