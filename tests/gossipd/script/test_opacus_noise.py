"""A script's own opacus draws secret noise while it is attached."""

import weakref

import pytest
import torch
from torch.utils.data import DataLoader, TensorDataset

import gossipd
from gossipd.script.hooks import opacus_noise

opacus = pytest.importorskip("opacus")

pytestmark = pytest.mark.filterwarnings(
    "ignore:Secure RNG turned off", "ignore:Full backward hook is firing"
)

VALUES = 20_000
BATCH = 4
WAYS = {
    "flat": {},
    "per layer": {"clipping": "per_layer", "max_grad_norm": [0.5]},
    "ghost": {"grad_sample_mode": "ghost", "criterion": torch.nn.CrossEntropyLoss()},
    "adaptive": {
        "clipping": "adaptive",
        "target_unclipped_quantile": 0.5,
        "clipbound_learning_rate": 0.2,
        "max_clipbound": 10.0,
        "min_clipbound": 0.1,
        "unclipped_num_std": 2.0,
    },
}


def noise_of_a_step(way):
    """Take one step with a seed, on inputs whose gradient is zero."""
    torch.manual_seed(3)
    model = torch.nn.Linear(VALUES // 2, 2, bias=False)
    inputs, targets = torch.zeros(BATCH, VALUES // 2), torch.zeros(BATCH, dtype=torch.long)
    module, optimizer, *criteria, _ = opacus.PrivacyEngine().make_private(
        module=model,
        optimizer=torch.optim.SGD(model.parameters(), 0.1),
        data_loader=DataLoader(TensorDataset(inputs, targets), BATCH),
        **{"noise_multiplier": 2.0, "max_grad_norm": 0.5} | WAYS[way],
    )
    criterion = criteria[0] if criteria else torch.nn.CrossEntropyLoss()
    criterion(module(inputs), targets).backward()
    optimizer.step()
    return model.weight.grad.flatten()


@pytest.mark.parametrize("way", WAYS)
def test_a_seed_repeats_the_noise_only_outside_a_job(learner, training, capsys, monkeypatch, way):
    monkeypatch.setattr(opacus_noise, "_peers", weakref.WeakSet())  # without other tests' scripts
    opacus_noise._say_once.cache_clear()
    seeded = noise_of_a_step(way)

    def train():
        peer = gossipd.attach({"w": torch.zeros(1)})
        drawn = [noise_of_a_step(way), noise_of_a_step(way)]
        while not peer.finished:
            peer.step()
        return drawn, noise_of_a_step(way)

    running = training(train)
    learner.configure()
    learner.round(1)
    learner.finish()
    drawn, after_the_job = running.ended()
    assert torch.equal(after_the_job, seeded)
    # These bounds are seven standard errors, or more.
    correlations = torch.corrcoef(torch.stack([seeded, *drawn])) - torch.eye(3)
    assert correlations.abs().max() < 0.05
    for noise in drawn:
        assert float(noise.std()) == pytest.approx(float(seeded.std()), rel=0.06)
    assert capsys.readouterr().err.count("batches still follow the seed") == 1
