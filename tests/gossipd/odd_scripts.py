"""Seeded scripts that are healthy but look odd, and two real learners that train them."""

import math
import threading
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import mkdtemp

import torch
from torch import nn

import gossipd
from learner.protocol.messages import AwaitScript, Failed, Mix, RunLocal
from tests.gossipd.conftest import LIMIT_S, LearnerThread, _await_learner

TRUTH = torch.linspace(-0.5, 0.5, 8)
OPTIMIZERS = {
    "sgd": lambda weights, scale=1: torch.optim.SGD(weights, lr=0.03 * scale),
    "momentum": lambda weights, scale=1: torch.optim.SGD(weights, lr=0.005 * scale, momentum=0.9),
    "adam": lambda weights, scale=1: torch.optim.Adam(weights, lr=0.02 * scale),
}


@dataclass
class Regression:
    """A linear model of TRUTH. Subclasses change its batches or its learning rate."""

    optimizer_name: str
    seed: int
    accidents: dict = field(default_factory=dict)  # by step: the column or "target", and a value
    names_optimizer = True
    restarts_at = 0  # the step before which the script begins anew
    rate_scale = 1

    def __post_init__(self):
        self.random = torch.Generator().manual_seed(self.seed)
        self.model = self.new_model()
        self.step = 0

    def new_model(self):
        model = nn.Linear(8, 1, bias=False)
        nn.init.zeros_(model.weight)
        return model

    def truth(self):
        return TRUTH

    def rate(self):
        return 1.0

    def batch(self):
        x = torch.randn(32, 8, generator=self.random)
        y = x @ self.truth() + 0.05 * torch.randn(32, generator=self.random)
        place, value = self.accidents.get(self.step, (None, 0))
        if place == "target":
            y[0] = value
        elif place is not None:
            x[0, place] = value
        return x, y

    def loss(self):
        x, y = self.batch()
        return nn.functional.mse_loss(self.model(x)[:, 0], y)

    def error(self):
        """The share of the variance that the model does not explain."""
        x = torch.randn(512, 8, generator=torch.Generator().manual_seed(0))
        with torch.no_grad():
            y = x @ self.truth()
            return float((self.model.eval()(x)[:, 0] - y).square().mean() / y.var())

    def train(self, folder):
        """Attach to the learner in `folder`, and train until its job is finished."""
        optimizer = OPTIMIZERS[self.optimizer_name](self.model.parameters(), self.rate_scale)
        base_rate = optimizer.defaults["lr"]
        named = optimizer if self.names_optimizer else None
        peer = gossipd.attach(self.model, named, data_dir=folder)
        while not peer.finished:
            optimizer.param_groups[0]["lr"] = base_rate * self.rate()
            optimizer.zero_grad()
            loss = self.loss()
            loss.backward()
            optimizer.step()
            peer.step(loss=loss)
            self.step += 1
            if self.step == self.restarts_at:
                peer.close()
                self.train(folder)
                return


class UnnamedOptimizer(Regression):
    names_optimizer = False


class Normalized(Regression):
    def new_model(self):
        return nn.Sequential(nn.BatchNorm1d(8, affine=False), super().new_model())


class HeavyBatches(Regression):
    def loss(self):
        is_heavy = torch.rand((), generator=self.random) < 0.04
        return super().loss() * (25 if is_heavy else 1)


class WarmUp(Regression):
    def rate(self):
        return 0.001 if self.step < 43 else 1.0


class RateRestarts(Regression):
    rate_scale = 8

    def rate(self):
        return (1 + math.cos(math.pi * (self.step % 40 + 1) / 40)) / 2 + 1e-4


class ScriptRestart(Regression):
    restarts_at = 64


class NewData(Regression):
    changes_at = 38

    def truth(self):
        return TRUTH if self.step < self.changes_at else TRUTH + 1


class SparseRewards(Regression):
    """REINFORCE. An episode earns a reward only if all its three moves are right."""

    reward = 1.0
    cost = 0.001

    def __post_init__(self):
        super().__post_init__()
        self.rate_scale = 8 if self.optimizer_name == "adam" else 100 / self.reward

    def new_model(self):
        return nn.ParameterList([torch.zeros(3, 4)])

    def loss(self):
        chances = self.model[0].softmax(1)
        moves = torch.multinomial(chances, 4, replacement=True, generator=self.random)
        rewards = self.reward * (moves == 0).all(0) - self.cost
        return -(rewards * chances.gather(1, moves).log().sum(0)).mean()

    def error(self):
        """The share of episodes without a reward."""
        return 1 - float(self.model[0].detach().softmax(1)[:, 0].prod())


class LargeRewards(SparseRewards):
    reward = 1000.0
    cost = 0.0


class PositiveRewards(SparseRewards):
    cost = -0.001


@dataclass
class Outcome:
    error: float  # of the first owner's model
    warnings: list[str]
    steps: list[list[int]]  # by owner and round


def train_together(folder, scripts, *, rounds=12, **settings):
    """Run a job in which the scripts' learners average in each round. An idle one follows."""
    learners = [LearnerThread(Path(mkdtemp(dir=folder, prefix=""))) for _ in scripts]
    errors = []

    def run(script, learner):
        try:
            _await_learner(learner.folder)
            script.train(learner.folder)
        except BaseException as error:
            errors.append(error)

    threads = []
    for script, learner in zip(scripts, learners, strict=True):
        threads.append(threading.Thread(target=run, args=(script, learner), daemon=True))
        threads[-1].start()
        learner.configure(rounds=rounds, local_steps=10, **settings)
    replies = []
    try:
        for number in range(1, rounds + 1):
            replies.append(_round(learners, number))
        for learner, thread in zip(learners, threads, strict=True):
            learner.finish()
            thread.join(LIMIT_S)
    finally:
        for learner in learners:
            learner.close()
    assert not errors
    warnings = [str(done.outlier) for round in replies for done in round if done.outlier]
    steps = [[done.steps for done in owner] for owner in zip(*replies, strict=True)]
    return Outcome(scripts[0].error(), warnings, steps)


def _round(learners, number):
    replies = []
    messages = []
    for learner in learners:
        learner.ask(AwaitScript())
        done, sent = learner.ask(RunLocal(number))
        if isinstance(done, Failed):  # the script has begun anew
            learner.ask(AwaitScript())
            done, sent = learner.ask(RunLocal(number))
        replies.append(done)
        messages.append(sent.numpy().tobytes())
    active = [bool(done.steps) for done in replies]
    if not any(active):
        active = [True] * len(learners)
    weights = [is_active / sum(active) for is_active in active]
    for own, learner in enumerate(learners):
        others = [other for other in range(len(learners)) if other != own and active[other]]
        mix = Mix.of_whole(number, weights[own], tuple(weights[other] for other in others))
        reply, _ = learner.ask(mix, b"".join(messages[other] for other in others))
        assert not isinstance(reply, Failed), reply
    return replies
