"""Each run has a folder of its own, and a trainer resumes only the checkpoints of its run."""

import pytest

import gossipd
from gossipd import client
from gossipd.client import locate
from gossipd.script.runs import asking, identity
from gossipd.script.runs import config as config_module
from gossipd.script.runs.config import DeclaredConfig
from learner.imports import torchvision
from tests.gossipd.test_trainers import beside, hugging_face, lightning_fit

pytestmark = pytest.mark.filterwarnings("ignore")  # of the libraries


@pytest.fixture
def start(monkeypatch, folder):
    """Act as a new process with this config, whose daemon gives these answers in turn."""

    def new_process(values, *changes, peer="ann", followed=0):
        usual = {"action": "attach", "experiment": 3, "run": "3-ab", "reason": ""}
        usual |= {"is_idle": False, "is_leader_starting": False}
        answers = [usual | change for change in changes]

        def call(target, method, params=None):
            if method == "node.info":
                return {"peer": peer}
            # Once the run is identified, `attach` meets a learner without a daemon.
            return answers.pop(0) if answers else client.call(target, method, params)

        monkeypatch.setattr(config_module, "_declared", DeclaredConfig(values, followed))
        monkeypatch.setattr(identity, "call", call)
        monkeypatch.setattr(asking, "call", call)

    monkeypatch.chdir(folder)
    return new_process


def test_only_the_same_run_of_the_same_owner_gets_the_same_folder(start):
    def folder_of(values, *changes, run="", **process):
        start(values, *changes, **process)
        return gossipd.run_folder(run=run)

    first = folder_of({"lr": 0.1}, {"action": "submit", "run": "2-cd"})
    assert first.is_dir()
    assert folder_of({"lr": 0.1}, {}) == first
    assert folder_of({"lr": 0.1}, {"action": "submit", "run": "7-ef"}) == first
    assert folder_of({"lr": 0.1}, followed=3) == first
    others = [
        folder_of({"lr": 0.2}, {}),
        folder_of({"lr": 0.1}, {"action": "submit", "experiment": 4}),
        folder_of({"lr": 0.1}, {}, peer="bob"),
        folder_of({"lr": 0.1}, {}, run="../a"),
        folder_of({"lr": 0.1}, {}, run="./a"),
    ]
    assert len({first, *others}) == 6
    assert {other.parent for other in others} == {first.parent}


def test_a_follower_waits_until_the_leader_has_begun_its_experiment(start):
    start({}, {"action": "wait", "experiment": 0, "reason": "not begun"}, {"experiment": 5})
    assert gossipd.run_folder(run="fold1").name.startswith("5-fold1-")


@pytest.mark.parametrize(("current", "is_new"), [("", True), ("2-cd", True), ("7-ef", False)])
def test_an_interrupted_run_that_is_submitted_again_is_not_new(start, current, is_new):
    start({"lr": 0.1}, {"action": "submit", "run": current})
    assert identity.identify(locate(), "").is_new == is_new


def test_a_folder_needs_a_config_or_a_name_and_a_daemon(monkeypatch, folder):
    monkeypatch.setattr(config_module, "_declared", DeclaredConfig())
    with pytest.raises(gossipd.Refused, match=r"Call gossipd\.config before"):
        gossipd.run_folder(folder)
    with pytest.raises(gossipd.NotRunning, match="GOSSIPD_ALONE=1"):
        gossipd.run_folder(folder, run="a", data_dir=folder)
    assert gossipd.run_folder(folder, run="a", alone=True).name.startswith("0-a-")


def with_hugging_face(folder):
    trainer, rates = hugging_face(folder, max_steps=6, save_strategy="steps", save_steps=2)
    checkpoint = folder / "out" / "checkpoint-2"
    return lambda: trainer.train(str(checkpoint) if checkpoint.exists() else None), rates


def with_lightning(folder):
    fit, _, rates = lightning_fit(folder, "lightning.pytorch", max_epochs=3)
    return lambda: fit(ckpt_path=next(folder.rglob("*.ckpt"), None)), rates


@pytest.mark.parametrize("make_trainer", [with_hugging_face, with_lightning])
def test_a_trainer_resumes_only_its_own_runs_checkpoint(
    learner, folder, wait_for_learner, start, capsys, make_trainer
):
    torchvision()
    train, _ = make_trainer(folder)
    start({})
    beside(learner, lambda: (wait_for_learner(), train()))

    for values, answer in [({"lr": 0.5}, {}), ({}, {"action": "submit"})]:
        start(values, answer)
        train, rates = make_trainer(folder)
        with pytest.raises(gossipd.Refused, match="a checkpoint of another run"):
            train()
        assert not rates

    start({}, {})
    train, _ = make_trainer(folder)
    train()
    assert "this trainer takes its final model" in capsys.readouterr().err
