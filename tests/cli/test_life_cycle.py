"""Real daemons are started, used and stopped with only the means that every system has."""

import json
import subprocess
import sys
from contextlib import closing, suppress
from http.client import HTTPConnection
from urllib.parse import urlsplit

import psutil
import pytest

import gossipd
from cli.local.daemons import end_process, local_peer, wait_until
from gossipd import client
from gossipd.launch import module_command
from gossipd.system import processes

pytestmark = pytest.mark.cold
LIMIT_S = 120
FLAGS = ("--no-learner", "--listen=127.0.0.1:0", "--name=Zürich-ε")


@pytest.fixture
def folder(tmp_path_factory, monkeypatch):
    """A data directory. Daemons that still run there in the end are stopped."""
    home = tmp_path_factory.mktemp("l")
    monkeypatch.setenv("XDG_DATA_HOME", str(home))
    monkeypatch.setenv("GOSSIPD_OVERLAY_MAP_PORT", "false")
    yield home / "Größe und Maße"
    for address in list(home.rglob("control.sock")):
        with suppress(client.ControlError):
            client.call(client.Target(address), "node.stop")


def run(program, folder, *words):
    command = [*module_command(f"cli.{program}"), *words, f"--data-dir={folder}"]
    done = processes.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=LIMIT_S)
    assert done.returncode == 0, done.stderr
    return done.stdout.decode()


def wait_for_orderly_end(folder):
    wait_until(lambda: not (folder / "control.sock").exists(), LIMIT_S, "the daemon has ended")


def test_an_opened_daemon_serves_its_page_and_returns_after_a_kill(folder):
    link = urlsplit(json.loads(run("gossipd", folder, "open", "--json", *FLAGS))["url"])
    for status in (200, 401):
        with closing(HTTPConnection(link.netloc, timeout=LIMIT_S)) as page:
            page.request("POST", "/session", link.fragment, {"Origin": f"http://{link.netloc}"})
            assert page.getresponse().status == status
    assert "Zürich-ε" in run("gossipctl", folder, "status")
    killed = psutil.Process(gossipd.connect(folder).call("node.info")["pid"])
    killed.kill()
    psutil.wait_procs([killed], 2)  # it stays a zombie where no process adopts it
    assert "start" in run("gossipctl", folder, "audit")
    run("gossipctl", folder, "model", "list")  # through a reader
    run("gossipd", folder, "open", "--json", *FLAGS)
    run("gossipctl", folder, "studies")
    run("gossipctl", folder, "stop")
    wait_for_orderly_end(folder)


def test_a_daemon_ends_in_order_after_its_program_has_died(folder):
    code = "import gossipd, os, sys; gossipd.start(sys.argv[1], flags=sys.argv[2:]); os._exit(7)"
    assert processes.run([sys.executable, "-c", code, str(folder), *FLAGS]).returncode == 7
    wait_for_orderly_end(folder)


def test_a_relay_is_added_and_a_refused_upload_gets_its_reason(folder):
    words = ["relay", "--json", "--listen=127.0.0.1:0", f"--data-dir={folder.with_name('r')}"]
    command = [*module_command("cli.gossipd"), *words]
    with local_peer("a", folder, FLAGS) as peer:
        with processes.start(command, stdout=subprocess.PIPE) as relay:
            try:
                code = json.loads(relay.stdout.readline())["code"]
                run("gossipctl", folder, "relay", "add", code)
                wait_until(lambda: peer.events("relay.changed"), LIMIT_S, "the relay has joined")
                with closing(gossipd.connect(folder).events("relay.changed", since=0)) as events:
                    assert next(events)["kind"] == "relay.changed"
            finally:
                end_process(relay)
        headers = {"Origin": "null"}
        with client.request(peer.target, "PUT", "/model", bytes(30 << 20), headers) as response:
            assert b"web pages" in response.read()
    assert peer.process.returncode == 0
