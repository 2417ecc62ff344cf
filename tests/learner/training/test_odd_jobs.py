"""The guard costs healthy built-in jobs nothing, and one accident costs the joint model nothing."""

import pytest
import torch

from learner.job.settings import Optimizer
from learner.training.outliers import BatchGuard
from tests.gossipd import odd_scripts as odd

ROUNDS = 8
STEPS = 10
RATES = {"sgd": 0.03, "adam": 0.02}


def trainer_of(make_trainer, script, *, guard):
    """A built-in trainer whose batch number k is what the script draws in its step k."""
    rate = RATES[script.optimizer_name] * script.rate_scale
    optimizer = Optimizer(script.optimizer_name, lr=rate, momentum=0.0, clip_norm=0)
    trainer = make_trainer(optimizer, model=script.model, samples=1000, batch_size=1, shuffle=False)

    def loss(batch):
        script.step = int(batch)
        script.random.manual_seed(1000 * script.seed + script.step)
        return script.loss()

    trainer.compute._loss = loss
    trainer.guard = BatchGuard(trainer) if guard else None
    return trainer


def train(make_trainer, kind, optimizer, accidents=(), *, guard=True):
    """Average two trainers in each round. Returns the joint model, its error and the warnings."""
    scripts = [kind(optimizer, 0), kind(optimizer, 1, dict(accidents))]
    trainers = [trainer_of(make_trainer, script, guard=guard) for script in scripts]
    for number in range(1, ROUNDS + 1):
        for script, trainer in zip(scripts, trainers, strict=True):
            if number == 5 and kind is odd.ScriptRestart:
                trainer.restore(trainer.state())
                trainer.guard = BatchGuard(trainer) if guard else None
            trainer.begin(number)
            for _ in range(STEPS):
                trainer.lr_share = script.rate()
                trainer.run(1)
        joint = (trainers[0].x + trainers[1].x) / 2
        for trainer in trainers:
            trainer.put(joint)
    trainers[0].module()
    warnings = [str(trainer.guard.take_warning(ROUNDS)) for trainer in trainers if guard]
    return joint, scripts[0].error(), "".join(warnings)


class LargeNewData(odd.NewData):
    def truth(self):
        return odd.TRUTH if self.step < self.changes_at else 100 * odd.TRUTH


@pytest.mark.parametrize("optimizer", RATES)
@pytest.mark.parametrize(
    "kind",
    [
        odd.SparseRewards,
        odd.WarmUp,
        odd.RateRestarts,
        odd.ScriptRestart,
        odd.NewData,
        LargeNewData,
    ],
)
def test_a_healthy_job_has_the_same_bits_as_without_the_guard(make_trainer, kind, optimizer):
    guarded, _, warnings = train(make_trainer, kind, optimizer)
    assert not warnings
    assert torch.equal(guarded, train(make_trainer, kind, optimizer, guard=False)[0])


@pytest.mark.parametrize("optimizer", RATES)
@pytest.mark.parametrize("kind", [odd.LargeRewards, odd.HeavyBatches])
def test_a_job_with_rare_large_gradients_ends_as_well(make_trainer, kind, optimizer):
    _, error, _ = train(make_trainer, kind, optimizer)
    assert error < train(make_trainer, kind, optimizer, guard=False)[1] + 0.001 < 0.02


@pytest.mark.parametrize(
    ("kind", "optimizer", "accident"),
    [
        (odd.Regression, "sgd", ("target", 999)),
        (odd.Regression, "sgd", (1, 999999)),
        (odd.Regression, "adam", ("target", 999)),
        (odd.Normalized, "adam", (1, 999)),
    ],
)
def test_an_accident_in_any_round_costs_nothing(make_trainer, kind, optimizer, accident):
    _, healthy, _ = train(make_trainer, kind, optimizer)
    for step in (0, 19, 21, 38, 42, 57, 63, 70, 79):
        _, error, warnings = train(make_trainer, kind, optimizer, {step: accident})
        assert error < healthy + 0.001, step
        assert "1 batch was" in warnings, step
