"""The leader's queue of experiments, beside real daemons."""

import http.client
import json
import subprocess
import sys
from contextlib import closing
from urllib.parse import urlsplit

import psutil
import pytest

from daemon.job.posting.attachments import MAX_KEPT
from gossipd.client import REFUSED, USAGE, ControlError
from tests.system.desk import LIMIT_S
from tests.system.test_offers import has_ended
from tests.system.test_training import fill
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


def test_a_failed_entry_is_queued_again_with_its_code_values_and_offer(desk):
    alice = desk.peers["alice"]
    desk.submit(training=ALONE)
    (desk.folder / "alice" / "fail").touch()
    desk.run("--queue", "--offer", "--set", "fail_in=2", "--set", "lr=0.25")
    desk.run("--queue", "--set", "fail_in=9")
    assert desk.until_queue_ends() == ["failed", "finished"]
    assert "--retry ENTRY" in desk.ctl("alice", "job", "queue")
    assert "no entry 2 has failed" in desk.ctl(
        "alice", "job", "queue", "--retry", "2", code=REFUSED
    )

    offer = alice.data_dir / "columns" / f"{desk.queue()[0]['start']['offer']}.json"
    offer.unlink()
    desk.edit("alice", "train.py", '+= config["lr"]', '+= 2 * config["lr"]')
    (desk.folder / "alice" / "fail").unlink()
    assert "entry 1 is queued again" in desk.ctl("alice", "job", "queue", "--retry", "1")
    assert desk.until_queue_ends() == ["finished", "finished"]
    assert [entry["number"] for entry in desk.queue()] == [2, 1]
    assert {run["config"]["lr"]: run["metrics"]["w"] for run in desk.runs().values()} == {
        0.25: 10.0,
        0.125: 5.0,
    }
    assert offer.exists()


@pytest.fixture
def small_disk(tmp_path):
    (disk := tmp_path / "small").mkdir()
    command = ["mount", "-t", "tmpfs", "-o", "size=32m", "tmpfs", disk]
    if (mounted := subprocess.run(command, capture_output=True, text=True)).returncode:
        pytest.skip(f"no tmpfs can be mounted here: {mounted.stderr.strip()}")
    yield disk
    subprocess.run(["umount", "--lazy", disk], check=True)


def test_a_script_that_meets_a_full_disk_waits_with_the_later_entries(desk, small_disk):
    alice = desk.peers["alice"]
    home = desk.folder / "alice"
    saves = """\
    while peer.round == 2 and not os.path.exists("filler"):
        if os.path.exists(f"{__file__}.has_room"):
            break
        time.sleep(0.05)
    with open(f"checkpoint-{os.getpid()}-{peer.round}", "w") as file:
        file.write("weights")
    peer.step("""
    desk.edit("alice", "train.py", "    peer.step(", saves)
    desk.submit(training=ALONE)
    command = [sys.executable, str(home / "train.py"), "--data", str(home / "data.txt")]
    for lr in (0.25, 0.5):
        alice.call("queue.add", command=command, folder=str(small_disk), values={"lr": lr})
    desk.until_round(1)
    fill(small_disk / "filling")
    (small_disk / "filling").rename(small_disk / "filler")
    wait_until(lambda: desk.queue()[0]["state"] != "running", LIMIT_S, "the script's end")
    wait_until(lambda: desk.queue()[0]["reason"], LIMIT_S, "the reason")
    assert f"entry 1: the disk of {small_disk} is full" in desk.ctl("alice", "job", "queue")
    assert [entry["state"] for entry in desk.queue()] == ["waiting", "waiting"]

    (home / "train.py.has_room").touch()
    (small_disk / "filler").unlink()
    assert desk.until_queue_ends() == ["finished", "finished"]
    assert [run["metrics"]["w"] for run in desk.runs().values()] in ([10.0, 20.0], [20.0, 10.0])
    assert len(alice.events("queue.started")) == 3


@pytest.mark.gate
def test_a_script_and_its_workers_end_with_a_daemon_that_is_killed(desk):
    # As torchrun's workers, this one has a session of its own.
    starts_worker = """\
import subprocess
worker = subprocess.Popen(["sleep", "300"], start_new_session=True)
with open("writing", "w") as file:
    file.write(f"{os.getpid()} {worker.pid}")
os.rename("writing", "pids")
time.sleep(300)
"""
    desk.edit("alice", "train.py", "import gossipd\n", f"import gossipd\n{starts_worker}")
    desk.submit(training=ALONE)
    desk.run("--queue")
    file = desk.folder / "alice" / "pids"
    wait_until(file.exists, LIMIT_S, "the worker")
    pids = [*map(int, file.read_text().split())]
    try:
        desk.peers["alice"].process.kill()
        wait_until(lambda: all(map(has_ended, pids)), 20, "the end of the script's processes")
    finally:
        for pid in pids:
            if not has_ended(pid):
                psutil.Process(pid).kill()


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
    for answer in (with_token("queue.add", **entry), with_token("queue.retry", number=1), offer):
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
