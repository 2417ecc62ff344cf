"""Scripts that the leader offers, beside real daemons."""

import json

import pytest

from gossipd.client import REFUSED, USAGE, ControlError
from learner.sandbox.confinement import not_prevented
from tests.system.desk import LIMIT_S, approving_flags, by_owner
from tests.system.waiting import wait_until

pytestmark = pytest.mark.skipif(
    bool(not_prevented()), reason="this system cannot confine processes"
)

ALONE = {"evaluate_every": 1, "min_peers": 1, "start_wait_s": 0}  # the leader waits for nobody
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
    bob = desk.start("bob", "{offer}")
    (desk.folder / "bob" / "private.txt").write_text("private")
    desk.edit("alice", "train.py", "import gossipd\n", f"import gossipd\n{PROBES}")
    desk.submit(training=ALONE)
    desk.run("--offer")
    desk.approve("bob")
    desk.submit()
    desk.run("--offer", "--set", "lr=0.25")
    worked = bob.data_dir / "offered" / "work" / "worked.json"
    wait_until(lambda: worked.exists() and worked.read_text(), LIMIT_S, "the script")
    assert json.loads(worked.read_text()) == ["data", "status"]


def test_a_torch_script_with_loader_workers_and_a_saved_model_runs_confined(desk):
    bob = desk.start("bob", "{offer}")
    (desk.folder / "alice" / "train.py").write_text(WITH_TORCH)
    desk.submit()
    desk.run("--queue", "--offer")
    desk.approve("bob")
    assert by_owner(desk.until_finished(1, "alice", "bob"), "rounds") == {"alice": 2, "bob": 2}
    wait_until(lambda: bob.events("script.ended"), LIMIT_S, "the script's end")
    assert list((bob.data_dir / "offered" / "work").rglob("model.pt"))
    assert "a DataLoader gets no workers here" in (bob.data_dir / "script.log").read_text()


def test_a_missing_package_is_named_and_an_owner_without_an_offer_says_so(desk, monkeypatch):
    desk.start("bob", "{offer}")
    desk.submit(training=ALONE)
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
