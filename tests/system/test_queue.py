"""The leader's queue of experiments, beside real daemons."""

import http.client
import json
import sys
from contextlib import closing
from urllib.parse import urlsplit

import pytest

from daemon.job.posting.attachments import MAX_KEPT
from gossipd.client import REFUSED, USAGE, ControlError
from tests.system.desk import LIMIT_S
from tests.system.waiting import wait_until

pytestmark = pytest.mark.posix

ALONE = {"evaluate_every": 1, "min_peers": 1}
SLOW = ("--set", "pause_s=0.1")


def test_entries_keep_their_code_and_go_on_after_a_failure_or_a_cancellation(desk):
    alice = desk.peers["alice"]
    desk.submit(training=ALONE)
    (desk.folder / "alice" / "fail").touch()
    desk.ctl("alice", "job", "pause")
    desk.run("--queue", "--set", "fail_in=2")
    desk.run("--queue", "--set", "lr=0.5")
    desk.run("--queue", "--set", "fail_in=9")
    desk.edit("alice", "train.py", '+= config["lr"]', '+= 2 * config["lr"]')
    folder = str(desk.folder / "alice")
    command = [sys.executable, "train.py", "--data", "data.txt"]
    alice.call("queue.add", command=command, folder=folder, values={"fail_in": 9})
    desk.edit("alice", "parts/loading.py", "def target_in", "def renamed")
    desk.ctl("alice", "job", "queue", "--cancel", "2")
    assert "training is paused" in desk.ctl("alice", "job", "queue")

    desk.ctl("alice", "job", "resume")
    assert desk.until_queue_ends() == ["failed", "cancelled", "finished", "finished"]
    assert [desk.runs()[number]["metrics"]["w"] for number in (2, 3)] == [5.0, 10.0]
    lines = [" ".join(line.split()) for line in desk.ctl("alice", "job", "queue").splitlines()]
    assert "3 finished 2 --set fail_in=9 train.py --data data.txt" in lines
    assert "entry 1: ValueError: cannot use 2.5" in lines
    assert "no entry 3" in desk.ctl("alice", "job", "queue", "--cancel", "3", code=REFUSED)


@pytest.mark.parametrize("interruption", ["end", "kill", "stop"])
def test_an_interrupted_entry_continues_its_run(desk, interruption):
    desk.submit(training=ALONE)
    desk.run("--queue", "--fresh", *SLOW)
    desk.run("--queue", "--set", "lr=0.25")
    desk.until_round(2)
    if interruption == "stop":
        desk.ctl("alice", "job", "stop")
        wait_until(lambda: desk.queue()[0]["state"] == "waiting", LIMIT_S, "the script's end")
        desk.ctl("alice", "job", "resume")
    else:
        getattr(desk.peers["alice"], interruption)()
        desk.start("alice")
    assert desk.until_queue_ends() == ["finished", "finished"]
    runs = {number: (run["config"]["lr"], run["round"]) for number, run in desk.runs().items()}
    assert runs == {1: (0.125, 4), 2: (0.25, 4)}


def test_only_the_leader_queues_and_only_a_script(desk):
    desk.give_script("bob")
    bob = desk.start("bob")
    desk.submit()
    wait_until(lambda: bob.call("job.show")["job"], LIMIT_S, "the job")
    folder = str(desk.folder / "bob")
    with pytest.raises(ControlError, match="only the leader"):
        bob.call("queue.add", command=[sys.executable, "train.py"], folder=folder)
    with pytest.raises(ControlError, match="must name the script"):
        desk.peers["alice"].call("queue.add", command=["true"], folder=folder)


def test_no_token_starts_a_program_offers_a_file_or_reads_a_command(desk):
    desk.peers["alice"].end()
    alice = desk.start("alice", "", "--control-tcp", "127.0.0.1:0")
    address = urlsplit(alice.call("node.info")["control"][-1]).netloc
    token = alice.call("token.issue", name="ann")["token"]
    headers = {"Content-Type": "application/json", "Authorization": f"Bearer {token}"}

    def with_token(method, **params):
        body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        with closing(http.client.HTTPConnection(address, timeout=LIMIT_S)) as connection:
            connection.request("POST", "/rpc", body, headers)
            return json.load(connection.getresponse())

    desk.submit(training=ALONE)
    assert "result" in with_token("job.pause")
    folder = desk.folder / "alice"
    entry = {"command": [sys.executable, "train.py", "--password=Ann"], "folder": str(folder)}
    offer = with_token("script.prepare", offer=str(folder / "train.py"))
    for answer in (with_token("queue.add", **entry), offer):
        assert answer["error"]["data"]["kind"] == "not_allowed"
    assert desk.queue() == []
    assert not list(alice.data_dir.glob("columns/*"))

    alice.call("queue.add", **entry)
    assert with_token("queue.list")["result"]["entries"][0]["command"] == ["train.py"]


def test_the_offers_of_a_long_queue_stay_until_their_runs(desk):
    alice = desk.peers["alice"]
    desk.submit(training=ALONE)
    alice.call("job.pause")
    folder = desk.folder / "alice"
    for number in range(MAX_KEPT + 2):
        (folder / "edit.py").write_text(f"number = {number}")
        alice.call("queue.add", command=[sys.executable, "edit.py"], folder=str(folder), offer=True)
    stored = {file.stem for file in alice.data_dir.glob("columns/*")}
    assert stored == {entry["start"]["offer"] for entry in desk.queue()}


def test_a_runs_number_deletes_all_of_its_versions(desk):
    alice = desk.peers["alice"]
    desk.submit(training=ALONE)
    desk.run("--queue", *SLOW)
    desk.until_round(2)
    desk.ctl("alice", "job", "queue", "--cancel", "1")
    for flags in (("--set", "lr=0.25"), SLOW, ("--set", "lr=0.5")):
        desk.run("--queue", *flags)
    desk.until_queue_ends()
    versions = desk.runs()[1]["versions"]
    assert len(versions) == 2
    assert sorted(alice.call("model.delete", runs=["1"])["deleted"]) == versions


def test_null_replaces_a_text_with_none(desk):
    desk.edit("alice", "train.py", "pause_s=0.0", 'pause_s=0.0, schedule="cosine"')
    desk.submit(training=ALONE)
    command = [sys.executable, "train.py", "--data", "data.txt"]
    folder = str(desk.folder / "alice")
    desk.peers["alice"].call("queue.add", command=command, folder=folder, values={"schedule": None})
    assert desk.until_finished(1)["config"]["schedule"] is None


def test_the_first_entry_can_bring_the_job_and_a_later_one_cannot_change_it(desk):
    job = desk.folder / "alice" / "job.toml"
    job.write_text("training.min_peers = 1")  # as in the guide, it names no model
    desk.run("--queue", "--job", "job.toml")
    desk.until_finished(1)
    desk.run("--queue", "--job", "job.toml", "--set", "lr=0.25")
    job.write_text("training.min_peers = 2")
    assert "leave out --job" in desk.run("--queue", "--job", "job.toml", code=USAGE)
    assert desk.until_queue_ends() == ["finished", "finished"]
