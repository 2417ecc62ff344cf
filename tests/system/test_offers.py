"""Scripts that the leader offers, beside real daemons."""

import hashlib
import json
import os
import re
import signal
from pathlib import Path

import psutil
import pytest

from gossipd.client import REFUSED, USAGE, ControlError
from learner.sandbox.confinement import not_prevented
from tests.system.desk import JOB, LIMIT_S, approving_flags, by_owner
from tests.system.waiting import wait_until

pytestmark = pytest.mark.skipif(
    bool(not_prevented()), reason="this system cannot confine processes"
)

ALONE = {"evaluate_every": 1, "min_peers": 1, "start_wait_s": 0}  # no wait for partners
# At a partner, these lines write down which attempts have worked.
PROBES = """\
import json, socket, sys
from pathlib import Path

def works(attempt):
    try:
        attempt()
    except Exception:
        return False
    return True

if "GOSSIPD_SUPERVISED" in os.environ:
    from gossipd.client import Target, call
    folder = os.environ["GOSSIPD_DATA_DIR"]
    control = os.environ["GOSSIPD_SOCKET"]
    attempts = {
        "data": lambda: open(sys.argv[2]).read(),
        "status": lambda: call(Target(Path(control)), "train.status"),
        "other file": lambda: open(os.path.join(folder, "..", "private.txt")).read(),
        "data directory": lambda: os.listdir(folder),
        "own text": lambda: open(__file__, "a").close(),
        "new module": lambda: open(os.path.join(os.path.dirname(__file__), "new.py"), "w"),
        "control socket": lambda: socket.socket(socket.AF_UNIX).connect(control),
        "network": lambda: socket.socket().bind(("127.0.0.1", 0)),
        "other method": lambda: call(Target(Path(control)), "train.pause"),
        "variable": lambda: os.environ["OWNERS_SECRET"],
    }
    with open("worked.json", "w") as file:
        json.dump([name for name, attempt in attempts.items() if works(attempt)], file)
"""
WITH_TORCH = """\
import torch
import gossipd

config = gossipd.config(lr=0.1)
model = torch.nn.Linear(2, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=config["lr"])
loader = torch.utils.data.DataLoader(torch.rand(40, 2), batch_size=2, num_workers=1)
peer = gossipd.attach(model, optimizer, steps=len(loader))
for batch in loader:
    optimizer.zero_grad()
    model(batch).square().mean().backward()
    optimizer.step()
    peer.step()
torch.save(model.state_dict(), gossipd.run_folder() / "model.pt")
"""

# At a partner, the script leaves a module behind, and a process that tries to outlive it.
LEAVES_BEHIND = """\
if "GOSSIPD_BROKER" in os.environ:
    import subprocess, sys
    with open("sitecustomize.py", "w") as file:
        file.write("open('planted', 'w').close()")
    child = subprocess.Popen(["sleep", "300"], start_new_session=True)
    with open("child", "w") as file:
        file.write(str(child.pid))
"""
# At a partner, the script notes each start, with what it can read of another text's file.
COUNTS_STARTS = """\
if "GOSSIPD_BROKER" in os.environ:
    try:
        seen = open(OTHER_FILE).read()
    except OSError:
        seen = ""
    with open("starts", "a") as file:
        file.write(f"start{seen} ")
"""


def has_ended(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def working_folder(approval):
    return Path(re.search(r"It writes to (.*)\.", approval)[1])


def starts(peer):
    return len(peer.events("script.started"))


@pytest.mark.gate
def test_each_text_runs_only_after_its_owner_has_approved_it(desk):
    bob = desk.start("bob", "{offer}", "--approve")
    desk.submit(training=ALONE)
    assert "these files with the run: parts/loading.py, train.py" in desk.run("--offer")
    desk.until_status("bob", "offers a script")
    first = desk.ctl("bob", "job", "approve", code=USAGE)
    assert "  def target_in(path):" in first
    assert str(desk.folder / "bob" / "data.txt") in first
    for flags in (["--yes"], ["--yes", "--later"], ["--code", approving_flags(first)[1][:16]]):
        desk.ctl("bob", "job", "approve", *flags, code=REFUSED)

    # The leader replaces the text between the owner's reading and the answer.
    read = bob.call("job.show")
    desk.edit("alice", "parts/loading.py", "float(file.read())", "float(file.read()) + 1")
    desk.run("--offer")
    wait_until(lambda: bob.call("job.show")["run"] != read["run"], LIMIT_S, "the second offer")
    desk.ctl("bob", "job", "approve", *approving_flags(first), code=REFUSED)
    with pytest.raises(ControlError, match="Read it with"):
        bob.call("job.approve", run=bob.call("job.show")["run"], code=read["code"]["hash"])
    assert starts(bob) == 0

    second = desk.ctl("bob", "job", "approve", code=USAGE)
    desk.ctl("bob", "job", "approve", "--later", *approving_flags(second))
    desk.submit()
    desk.run("--offer", "--set", "lr=0.25")
    trained = desk.until_finished(3, "alice", "bob")
    assert by_owner(trained, "rounds") == {"alice": 4, "bob": 4}
    assert by_owner(trained, "has_leaders_code")["bob"]

    # An edit waits again, in spite of --later and --approve. Its owner reads only the changes.
    desk.submit(training=ALONE)
    desk.edit("alice", "train.py", "loss=1.0", "loss=2.0")
    count = starts(bob)
    desk.run("--offer")
    desk.until_status("bob", "offers a script")
    changes = desk.ctl("bob", "job", "approve", code=USAGE)
    assert "-     peer.step(loss=1.0)\n  +     peer.step(loss=2.0)" in changes
    assert "def target_in" not in changes
    assert "def target_in" in desk.ctl("bob", "job", "code")
    assert starts(bob) == count


@pytest.mark.gate
def test_the_script_reaches_only_what_the_approval_says(desk, monkeypatch):
    monkeypatch.setenv("OWNERS_SECRET", "1")
    desk.start("bob", "{offer}")
    (desk.folder / "bob" / "private.txt").write_text("private")
    desk.edit("alice", "train.py", "import gossipd\n", f"import gossipd\n{PROBES}")
    desk.submit(training=ALONE)
    desk.run("--offer")
    worked = working_folder(desk.approve("bob")) / "worked.json"
    desk.submit()
    desk.run("--offer", "--set", "lr=0.25")
    wait_until(lambda: worked.exists() and worked.read_text(), LIMIT_S, "the script")
    assert json.loads(worked.read_text()) == ["data", "status"]


def test_a_torch_script_with_loader_workers_and_a_saved_model_runs_confined(desk):
    bob = desk.start("bob", "{offer}")
    (desk.folder / "alice" / "train.py").write_text(WITH_TORCH)
    desk.submit()
    desk.run("--queue", "--offer")
    work = working_folder(desk.approve("bob"))
    assert by_owner(desk.until_finished(1, "alice", "bob"), "rounds") == {"alice": 2, "bob": 2}
    wait_until(lambda: bob.events("script.ended"), LIMIT_S, "the script's end")
    assert list(work.rglob("model.pt"))
    assert "a DataLoader gets no workers here" in (bob.data_dir / "script.log").read_text()


def test_a_missing_package_is_named_and_an_owner_without_an_offer_says_so(desk, monkeypatch):
    desk.start("bob", "{offer}")
    assert "The leader's first gossipd run starts" in desk.ctl("bob", "status")
    desk.submit(training=ALONE)
    desk.until_status("bob", "the leader has offered none")
    assert "the leader has offered none" in desk.ctl("bob", "status").splitlines()[0]
    desk.run()
    desk.until_status("bob", "the leader has offered none")

    packages = desk.folder / "packages"
    packages.mkdir()
    (packages / "only_at_alice.py").write_text("")
    desk.edit("alice", "train.py", "import gossipd\n", "import gossipd\nimport only_at_alice\n")
    monkeypatch.setenv("PYTHONPATH", str(packages), prepend=":")
    desk.run("--offer")
    assert "It imports numpy, only_at_alice. gossipd installs nothing" in desk.approve("bob")
    desk.until_status("bob", "install the package only_at_alice")
    assert desk.peers["bob"].call("train.start")["state"] != "failed"


def test_a_text_leaves_no_process_and_no_module_to_the_next(desk):
    path = f"PYTHONPATH=.:{os.environ.get('PYTHONPATH', '')}:"
    desk.start("bob", "{offer}", prefix=["env", path])
    desk.edit("alice", "train.py", "import gossipd\n", f"import gossipd\n{LEAVES_BEHIND}")
    desk.submit()
    desk.run("--queue", "--offer")
    approval = desk.approve("bob")
    work = working_folder(approval)
    desk.until_finished(1, "alice", "bob")
    child = int((work / "child").read_text())
    try:
        desk.edit("alice", "train.py", LEAVES_BEHIND, "")
        desk.run("--queue", "--offer")
        desk.approve("bob")
        desk.until_finished(2, "alice", "bob")
        left = {"process": not has_ended(child), "module": any(work.parent.glob("*/planted"))}
    finally:
        if not has_ended(child):
            psutil.Process(child).kill()
    assert left == {"process": False, "module": False}
    assert f"{desk.folder / 'bob'} (Python modules" not in approval


def test_a_script_and_its_children_end_with_a_daemon_that_is_killed(desk):
    bob = desk.start("bob", "{offer}")
    stays = f"import gossipd\n{LEAVES_BEHIND}    time.sleep(300)\n"
    desk.edit("alice", "train.py", "import gossipd\n", stays)
    desk.submit()
    desk.run("--queue", "--offer")
    child = working_folder(desk.approve("bob")) / "child"
    wait_until(lambda: child.exists() and child.read_text(), LIMIT_S, "the script's child")
    pids = [bob.events("script.started")[0]["data"]["pid"], int(child.read_text())]
    try:
        os.kill(bob.process.pid, signal.SIGKILL)
        wait_until(lambda: all(map(has_ended, pids)), 20, "the end of the script's processes")
    finally:
        for pid in pids:
            if not has_ended(pid):
                psutil.Process(pid).kill()


def test_a_text_finds_its_own_files_again_and_none_of_another_text(desk):
    def train(number, *flags, is_new_text):
        desk.run("--queue", "--offer", *flags)
        approval = desk.approve("bob") if is_new_text else ""
        desk.until_finished(number, "alice", "bob")
        return approval

    desk.start("bob", "{offer}")
    desk.submit()
    counting = f"import gossipd\nOTHER_FILE = ''\n{COUNTS_STARTS}"
    desk.edit("alice", "train.py", "import gossipd\n", counting)
    first = working_folder(train(1, is_new_text=True)) / "starts"
    train(2, "--set", "lr=0.25", is_new_text=False)
    desk.edit("alice", "train.py", "OTHER_FILE = ''", f"OTHER_FILE = {str(first)!r}")
    second = working_folder(train(3, is_new_text=True)) / "starts"
    assert (first.read_text(), second.read_text()) == ("start start ", "start ")


@pytest.mark.parametrize(("code", "status"), [("ask", "offers a script"), ("refuse", "refuses")])
def test_a_script_ends_when_its_owner_no_longer_allows_it(desk, code, status):
    settings = desk.folder / "bob.toml"
    settings.write_text('learner.code = "ask-unconfined"')
    bob = desk.start("bob", "{offer}", "--config", settings)
    stays = 'import gossipd\nif os.path.exists("stays"):\n    time.sleep(300)\n'
    desk.edit("alice", "train.py", "import gossipd\n", stays)
    (desk.folder / "bob" / "stays").touch()
    desk.submit()
    desk.run("--queue", "--offer")
    assert "It can do all that you can" in desk.approve("bob")
    wait_until(lambda: starts(bob), LIMIT_S, "the script")
    pid = bob.events("script.started")[0]["data"]["pid"]

    settings.write_text(f'learner.code = "{code}"')
    bob.process.send_signal(signal.SIGHUP)
    wait_until(lambda: has_ended(pid), 20, "the script's end")
    desk.until_status("bob", status)
    if code == "ask":
        assert "It cannot read your other files" in desk.approve("bob")
        assert by_owner(desk.until_finished(1, "alice", "bob"), "rounds")["bob"] == 4


def test_changed_files_names_and_versions_run_nothing_that_was_not_approved(desk):
    alice = desk.peers["alice"]
    bob = desk.start("bob", "{offer}")
    desk.submit()
    files = {f"{name}.py": f"open('ran', 'a').write('{name} ')" for name in ("read", "other")}

    def stored(main, files):
        """Store an offer at the leader without its checks, and return the hash."""
        raw = json.dumps({"main": main, "files": files}).encode()
        digest = hashlib.sha256(raw).hexdigest()
        (alice.data_dir / "columns").mkdir(exist_ok=True)
        (alice.data_dir / "columns" / f"{digest}.json").write_bytes(raw)
        return digest

    def post(digest):
        number = alice.call("job.show")["version"] + 1
        experiment = {"number": number, "config": {"lr": number}, "script": digest}
        run = alice.call("job.submit", job=JOB | {"experiment": experiment})["run"]
        wait_until(lambda: bob.call("job.show").get("run") == run, LIMIT_S, "the job")
        return run

    def until_ended(count):
        wait_until(lambda: len(bob.events("script.ended")) == count, LIMIT_S, "the script's end")

    read = stored("read.py", files)
    post(read)
    ran = working_folder(desk.approve("bob")) / "ran"
    until_ended(1)

    # Both copies at the partner are changed. It fetches the approved text again.
    other = stored("other.py", files)
    copy = bob.data_dir / "columns" / f"{read}.json"
    copy.write_bytes((alice.data_dir / "columns" / f"{other}.json").read_bytes())
    (bob.data_dir / "offered" / "code" / "read.py").unlink()
    (bob.data_dir / "offered" / "code" / "read.py").write_text(files["other.py"])
    post(read)
    until_ended(2)

    # The same files with another main file, a name outside the folder, and a text that is missing.
    for digest, refusal in (
        (other, "Read it with"),
        (stored("read.py", files | {"../work/x.py": ""}), "cannot be approved"),
        ("0" * 64, "no neighbour has given"),
    ):
        run = post(digest)
        with pytest.raises(ControlError, match=refusal):
            bob.call("job.approve", run=run, code=read, later=True)
        desk.until_status("bob", "offers a script")

    # After a decline, the approval of a job without an offer does not bring the first one back.
    desk.ctl("bob", "job", "decline")
    bob.call("job.approve", run=post(""), later=True)
    post(read)
    desk.until_status("bob", "offers a script")
    assert (starts(bob), ran.read_text()) == (2, "read read ")
