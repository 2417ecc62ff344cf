"""Masks of pruning stay masks."""

import pytest
import torch
from torch import nn
from torch.nn.utils import prune

import gossipd
from gossipd.script.model.pruning import is_outvoted
from learner.imports import torchvision
from learner.protocol.messages import Failed, RunLocal, SaveCheckpoint, Snapshot
from learner.script.shared_model import NamedTensors, stored_layout
from tests.gossipd.test_streamed_turns import final_model


def pruned_layer():
    layer = nn.Linear(4, 1, bias=False)
    prune.identity(layer, "weight")
    return layer


def step(layer, optimizer):
    layer(torch.ones(4)).sum().backward()
    optimizer.step()


@pytest.mark.parametrize("delay", [0, 1])
def test_the_majority_decides_in_the_script_and_in_the_export(learner, training, folder, delay):
    def train():
        layer = pruned_layer()
        optimizer = torch.optim.SGD(layer.parameters(), 0.01)
        peer = gossipd.attach(layer, optimizer)
        prune.custom_from_mask(layer, "weight", torch.tensor([[0.0, 0.0, 1.0, 1.0]]))
        masks = []
        while not peer.finished:
            step(layer, optimizer)
            masks.append(layer.weight_mask[0].tolist())
        return masks

    script = training(train)
    learner.configure(delay=delay, guard=False)
    for round in (1, 2, 3):  # of the partners, none, a few, a few and most keep each weight
        learner.round(round, theirs=torch.tensor([0, 0, 0, 0, 0.0, 0.6, 0.0, 0.6]))
    learner.finish()
    script.join(60)
    assert {value for mask in script.ended() for value in mask} == {0.0, 1.0}
    assert script.ended()[-1] == [0, 0, 0, 1]
    vector = learner.ask(Snapshot())[1]
    learner.ask(SaveCheckpoint())
    exported = NamedTensors(stored_layout(folder / "checkpoints"), vector).state_dict()
    assert exported["weight_mask"].tolist() == [[0, 0, 0, 1]]


@pytest.mark.parametrize(("zeros_of_partner", "is_told"), [(0, True), (18, False)])
def test_a_script_is_told_if_pruning_is_outvoted(zeros_of_partner, is_told):
    own = (torch.arange(40) >= 20).float()
    partners = (torch.arange(40) >= zeros_of_partner).float()
    assert is_outvoted((own + 2 * partners) / 3) == is_told


def test_a_mask_that_is_made_later_is_refused(learner, training):
    def train():
        layer = nn.Linear(4, 1, bias=False)
        optimizer = torch.optim.SGD(layer.parameters(), 0.01)
        gossipd.attach(layer, optimizer)
        prune.l1_unstructured(layer, "weight", 0.5)
        step(layer, optimizer)
        with pytest.raises(gossipd.Refused, match=r'prune.identity\(layer, "weight"\)'):
            step(layer, optimizer)

    script = training(train)
    learner.configure(guard=False)
    first = learner.ask(Snapshot())[1]
    assert isinstance(learner.ask(RunLocal(1))[0], Failed)
    script.join(60)
    script.ended()
    assert learner.ask(Snapshot())[1].equal(first)


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("is_permanent", [True, False])
@pytest.mark.parametrize("is_first", [True, False])
def test_lightning_returns_the_joint_model_pruned(folder, training, is_permanent, is_first):
    torchvision()
    lightning = pytest.importorskip("lightning.pytorch")
    from gossipd.lightning import GossipCallback

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.layer = nn.Linear(64, 1, bias=False)

        def training_step(self, batch):
            return (self.layer(batch) - 1).square().mean()

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.001)

    def train():
        pruning = lightning.callbacks.ModelPruning(
            "random_unstructured", amount=8, make_pruning_permanent=is_permanent
        )
        callbacks = [GossipCallback(), pruning][:: 1 if is_first else -1]
        quiet = {"logger": False, "enable_checkpointing": False, "enable_progress_bar": False}
        module = Module()
        trainer = lightning.Trainer(max_epochs=4, callbacks=callbacks, **quiet)
        trainer.fit(module, torch.utils.data.DataLoader(torch.randn(20, 64), 2))
        assert prune.is_pruned(module) != is_permanent
        return module.layer(torch.eye(64)).detach().flatten()

    weights, joint = final_model(folder, training, train, guard=False)
    assert weights.equal(joint[:64] * joint[64:])
    assert (weights == 0).sum() == 3 * 8
