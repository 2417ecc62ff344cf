"""The guide's recipe keeps each run's optimizer apart, beside real daemons."""

import sys

import pytest

from cli.local.daemons import local_peer
from gossipd.launch import module_command
from gossipd.system import shell
from tests.system.test_experiments import LIMIT_S, lines_of, running
from tests.system.waiting import wait_until

pytestmark = pytest.mark.posix
SCRIPT = """
import json, sys, torch, gossipd
config = gossipd.config(lr=0.5)
folder = gossipd.run_folder()
model = torch.nn.Linear(1, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=config["lr"])
if resumes := (folder / "optimizer.pt").exists():
    optimizer.load_state_dict(torch.load(folder / "optimizer.pt"))
peer = gossipd.attach(model, optimizer, steps=20)
while not peer.finished:
    optimizer.zero_grad()
    model(torch.ones(1)).square().backward()
    optimizer.step()
torch.save(optimizer.state_dict(), folder / "optimizer.pt")
assert gossipd.run_folder() == folder
line = {"lr": optimizer.param_groups[0]["lr"], "resumes": resumes, "folder": folder.name}
with open(sys.argv[1] + ".jsonl", "a") as file:
    print(json.dumps(line), file=file)
"""


def test_each_experiment_trains_with_its_own_rate(tmp_path_factory, monkeypatch):
    folder = tmp_path_factory.mktemp("f")
    monkeypatch.chdir(folder)
    (folder / "train.py").write_text(SCRIPT)
    train = ["--train", shell.join([sys.executable, "train.py", "bob"])]

    def lead(*flags):
        command = [*module_command("cli.gossipd"), "run", "--data-dir", "alice", *flags]
        with running([*command, "train.py", "alice"], folder, "alice.log") as leader:
            assert leader.wait(LIMIT_S) == 0, (folder / "alice.log").read_text()

    with (
        local_peer("alice", folder / "alice") as alice,
        local_peer("bob", folder / "bob", [*train, "--join", alice.ticket]),
    ):
        lead("--set", "lr=0.1")
        lead("--set", "lr=0.2")
        lead("--set", "lr=0.2", "--fresh")
        wait_until(lambda: len(lines_of(folder, "bob")) == 3, LIMIT_S, "bob's third run")
        lead("--set", "lr=0.2")

    *at_alice, again = lines_of(folder, "alice")
    at_bob = lines_of(folder, "bob")
    for lines in (at_alice, at_bob):
        assert [line["lr"] for line in lines] == [0.1, 0.2, 0.2]
        assert not any(line["resumes"] for line in lines)
    assert len({line["folder"] for line in at_alice + at_bob}) == 6
    assert again == at_alice[-1] | {"resumes": True}
