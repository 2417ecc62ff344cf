"""When the owner is called, and what the owner's command gets."""

import dataclasses
import json
import re
import socket
import subprocess
import sys
import threading
from pathlib import Path

import pytest
import trio

from daemon.advice import calling
from daemon.advice.calling import call_owner
from daemon.advice.finding import Finding
from gossipd.messages import Message
from gossipd.system import shell
from tests.daemon.test_session import linked, training

MAIL = Path(__file__).parents[3] / "deploy" / "notify" / "mail.py"


@pytest.fixture
def calls(monkeypatch):
    """The occasions for which the command runs."""
    made = []

    async def call(node, command, occasion, finding, job):
        made.append((occasion, finding.found))

    monkeypatch.setattr(calling, "_call", call)
    return made


async def watched(nursery, peer, **settings):
    """A peer with node.notify."""
    node = dataclasses.replace(peer.config.node, notify="x", **settings)
    peer.node.config = dataclasses.replace(peer.config, node=node)
    nursery.start_soon(call_owner, peer.node)


async def test_an_owner_is_called_once_for_each_thing_that_lasts(
    peers, small_job, calls, seldom_heartbeats
):
    async with trio.open_nursery() as nursery, peers() as start:
        founder = await start("founder", work_s=20)
        owner = await start("owner", work_s=20, learner={"approve": "always"})
        other = await start("other", work_s=20)
        await watched(nursery, owner)
        await linked(founder, owner, other)
        await founder.job.spreader.submit(training(small_job, rounds=100_000))
        await owner.until(lambda: calls == [("approve", "the job waits for your approval")])
        await trio.sleep(90)
        assert len(calls) == 1
        await owner.job.spreader.approve(owner.job.board.posted)
        await owner.until_state("training")
        start.cut_off("owner")
        await owner.until(lambda: len(calls) == 2)
        assert (calls[1][0], "cut off" in calls[1][1]) == ("cut off", True)
        start.cut_off()
        await linked(founder, owner, other)
        await trio.sleep(60)
        assert len(calls) == 2
        nursery.cancel_scope.cancel()


async def test_only_chosen_occasions_and_nothing_short(peers, small_job, calls):
    async with trio.open_nursery() as nursery, peers() as start:
        founder = await start("founder", work_s=20)
        owner = await start("owner", work_s=20, learner={"approve": "always"})
        await watched(nursery, owner, notify_about=("left out",))
        await linked(founder, owner)
        await founder.job.spreader.submit(training(small_job, rounds=100_000))
        await trio.sleep(90)
        assert calls == []
        nursery.cancel_scope.cancel()


# The command itself.


@pytest.fixture
def node(tmp_path):
    """As much of a node as a call needs."""
    reports = []
    me = type("Me", (), {"name": "$(touch x); lake"})()
    overlay = type("Overlay", (), {"my_id": "a" * 52, "network_id": "n" * 52})()
    overlay.members = type("Members", (), {"me": me})()
    found = type("Node", (), {"overlay": overlay, "reports": reports})()
    found.config = type("Config", (), {"data_dir": tmp_path})()
    found.report = lambda kind, data: reports.append((kind, data))
    return found


FOUND = Finding("training", "problem", Message('it\'s `odd` "text"\nfrom outside', "do this"))


def python_command(code):
    return shell.join([sys.executable, "-c", code])


async def test_the_command_reads_what_happened_from_its_standard_input(node, tmp_path):
    target = tmp_path / "read.json"
    code = f"import sys; open({str(target)!r}, 'w').write(sys.stdin.read())"
    await calling._call(node, python_command(code), "left out", FOUND)
    read = json.loads(target.read_text())
    assert (read["occasion"], read["found"], read["name"]) == (
        "left out", FOUND.found, "$(touch x); lake",
    )  # fmt: skip
    assert node.reports == [("owner.called", {"occasion": "left out", "failed": ""})]


@pytest.mark.parametrize(
    ("command", "why"),
    [
        ("/no/such/program", r"No such file|WinError [23]\]"),
        ('"open quote', "No closing quotation"),
        (python_command('raise SystemExit("mail server is down")'), "mail server is down"),
    ],
    ids=["missing", "open quote", "failing"],
)
async def test_a_command_that_fails_is_reported(node, command, why):
    await calling._call(node, command, "worse", FOUND)
    assert re.search(why, node.reports[0][1]["failed"])


async def test_a_command_that_hangs_is_ended(node, monkeypatch):
    monkeypatch.setattr(calling, "LIMIT_S", 0.5)
    await calling._call(node, python_command("import time; time.sleep(60)"), "worse", FOUND)
    assert node.reports[0][1]["failed"] == "it did not end within 0.5 s"


def mail_server(received):
    """A server for one mail; its address."""
    listener = socket.create_server(("127.0.0.1", 0))

    def serve():
        connection, _ = listener.accept()
        with listener, connection, connection.makefile("rw", newline="\r\n") as line:
            say = lambda text: (line.write(text + "\n"), line.flush())  # noqa: E731
            say("220 here")
            while command := line.readline().strip().upper():
                received.append(command)
                if command == "DATA":
                    say("354 go on")
                    while (text := line.readline().rstrip("\r\n")) != ".":
                        received.append(text)
                say("221 bye" if command == "QUIT" else "250 ok")
                if command == "QUIT":
                    return

    thread = threading.Thread(target=serve, daemon=True)
    thread.start()
    return f"127.0.0.1:{listener.getsockname()[1]}", thread


def test_the_example_sends_a_mail():
    received = []
    address, thread = mail_server(received)
    event = {
        "name": "lake",
        "occasion": "worse",
        "found": "it fell",
        "remedy": "look",
        "data_dir": "/d",
    }
    command = [sys.executable, str(MAIL), "--to", "owner@example.org", "--server", address]
    subprocess.run(command, input=json.dumps(event), text=True, check=True, timeout=30)
    thread.join(10)
    assert "Subject: gossipd: lake needs you (worse)" in received
    assert "it fell" in received
