"""With secure aggregation, owners come back with their own checkpoints, beside real daemons."""

import shutil

import pytest

from daemon.job.training.first_weights import HAS_TRAINED
from tests.system.desk import LIMIT_S
from tests.system.waiting import wait_until

pytestmark = pytest.mark.posix

OWNERS = ("alice", "bob", "carol")
SECURE = {
    "privacy": {"secure_aggregation": True},
    "training": {"min_peers": 3, "rounds": 6, "local_steps": 2},
}
# Each step adds 1 to the weight. In round 3, a script waits while the file "hold" exists.
SCRIPT = """
import os, time, torch, gossipd

model = torch.nn.Linear(1, 1, bias=False)
torch.nn.init.zeros_(model.weight)
optimizer = torch.optim.Adam(model.parameters(), lr=1.0, betas=(0.0, 0.0))
if os.path.exists("saved.pt"):
    optimizer.load_state_dict(torch.load("saved.pt"))
    torch.nn.init.constant_(model.weight, 7000.0)
peer = gossipd.attach(model, optimizer)
while not peer.finished:
    while peer.round == 3 and os.path.exists("../hold"):
        open("holds", "w").close()
        time.sleep(0.05)
    optimizer.zero_grad()
    (-model.weight.sum()).backward()
    optimizer.step()
    torch.save(optimizer.state_dict(), "saved.pt")
with open("final", "w") as file:
    print(model.weight.item(), file=file)
"""


def crash_in_round_three(desk, names, *, loses_checkpoints):
    (desk.folder / "hold").touch()
    desk.peers["alice"].end()
    for name in OWNERS:
        (desk.folder / name).mkdir(exist_ok=True)
        (desk.folder / name / "own.py").write_text(SCRIPT)
        desk.start(name, "own.py")
    desk.submit(**SECURE)
    wait_until(lambda: len(list(desk.folder.glob("*/holds"))) == 3, LIMIT_S, "round 3")
    for name in names:
        desk.peers[name].kill()
        if loses_checkpoints:
            shutil.rmtree(desk.peers[name].data_dir / "checkpoints")
    for name in names:
        desk.start(name)
    (desk.folder / "hold").unlink()


def final_weights(desk):
    files = [desk.folder / name / "final" for name in OWNERS]
    wait_until(lambda: all(f.exists() and f.read_text() for f in files), LIMIT_S, "the end")
    return [float(file.read_text()) for file in files]


@pytest.mark.parametrize(
    ("names", "loses_checkpoints"),
    [(["alice"], True), (OWNERS, False)],
    ids=["the leader without its daemon's checkpoint", "all at once"],
)
def test_owners_come_back_to_the_joint_model(desk, names, loses_checkpoints):
    crash_in_round_three(desk, names, loses_checkpoints=loses_checkpoints)
    assert final_weights(desk) == pytest.approx([12] * 3)


def test_if_the_joint_model_is_lost_the_status_has_the_whole_remedy_and_it_works(desk):
    crash_in_round_three(desk, OWNERS, loses_checkpoints=True)
    desk.until_status("alice", "no neighbour has a model")
    assert HAS_TRAINED in " ".join(desk.ctl("alice", "status").split())
    (desk.folder / "alice" / "saved.pt").unlink()
    desk.ctl("alice", "train", "start")
    assert final_weights(desk) == pytest.approx([12] * 3)
