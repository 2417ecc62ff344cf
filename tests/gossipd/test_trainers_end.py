"""A trainer returns with the joint model, whatever its other callbacks load at the end."""

import pytest
import torch
from torch import nn

from gossipd.script.turns.joint_model import check_at_exit
from learner.imports import torchvision
from tests.gossipd.test_trainers import beside, hugging_face, trained

pytestmark = pytest.mark.filterwarnings("ignore")  # of the libraries
RESTORED = "has replaced the joint model by other weights"


@pytest.fixture(autouse=True)
def _libraries():
    torchvision()
    yield
    check_at_exit(None)


def load_ones(model):
    for weight in model.parameters():
        weight.data.fill_(1.0)


@pytest.mark.parametrize("is_first", [True, False])
@pytest.mark.parametrize("kind", ["StochasticWeightAveraging", "WeightAveraging", "own", "none"])
def test_lightning(learner, folder, wait_for_learner, capsys, kind, is_first):
    lightning = pytest.importorskip("lightning.pytorch")
    from gossipd.lightning import GossipCallback

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.layer = nn.Linear(4, 1)

        def training_step(self, batch, index):
            return self.layer(batch).square().mean()

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), lr=0.1)

    others = {
        "StochasticWeightAveraging": lightning.callbacks.StochasticWeightAveraging(0.1, 1),
        "WeightAveraging": lightning.callbacks.WeightAveraging(),
        "own": lightning.callbacks.LambdaCallback(on_train_end=lambda _, module: load_ones(module)),
        "none": lightning.Callback(),
    }
    callback = GossipCallback()
    trainer = lightning.Trainer(
        max_epochs=3,
        callbacks=[callback, others[kind]] if is_first else [others[kind], callback],
        accelerator="cpu",
        default_root_dir=folder,
        logger=False,
        enable_progress_bar=False,
    )
    model = Module()
    data = torch.utils.data.DataLoader(torch.ones(4, 4), batch_size=2)
    _, weights = beside(learner, lambda: (wait_for_learner(), trainer.fit(model, data)))
    assert torch.equal(trained(model), weights)
    assert callback.peer.is_joint
    printed = capsys.readouterr().err
    assert (RESTORED in printed) == (kind != "none")
    assert (f"{kind} keeps a copy of the model" in printed) == kind.endswith("Averaging")


def test_hugging_face(learner, folder, wait_for_learner, capsys):
    class Loading(pytest.importorskip("transformers").TrainerCallback):
        def on_train_end(self, args, state, control, model, **context):
            load_ones(model)

    trainer, _ = hugging_face(folder, callbacks=[Loading()], max_steps=6)
    callbacks = list(trainer.callback_handler.callbacks)
    _, weights = beside(learner, lambda: (wait_for_learner(), trainer.train()))
    assert torch.equal(trained(trainer.model), weights)
    assert RESTORED in capsys.readouterr().err
    assert trainer.callback_handler.callbacks == callbacks


def test_ignite(learner, wait_for_learner, capsys):
    ignite = pytest.importorskip("ignite")
    from gossipd.ignite import GossipHandler

    model = nn.Linear(2, 1)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
    engine = ignite.engine.create_supervised_trainer(model, optimizer, nn.MSELoss())
    GossipHandler(model, optimizer).attach(engine)
    engine.add_event_handler(ignite.engine.Events.COMPLETED, lambda: load_ones(model))
    batches = [(torch.ones(2, 2), torch.ones(2, 1))] * 6
    _, weights = beside(learner, lambda: (wait_for_learner(), engine.run(batches)))
    assert torch.equal(trained(model), weights)
    assert RESTORED in capsys.readouterr().err
