"""A script for owners in threads, which records what it is promised while a model is streamed."""

import math
import time
from dataclasses import dataclass, field

import torch
from torch import nn
from torch.nn.functional import cross_entropy

import gossipd
from tests.daemon import unreliable_peers

CLASSES = 8
BOUND = 0.125  # to which the script clamps its first layer


class Model(nn.Module):
    """The first layer has more than half of the weights. One layer is used twice, one is personal,
    one frozen, and `still` has the learning rate 0."""

    def __init__(self, random):
        super().__init__()
        self.first = nn.Linear(64, 96)
        self.norm = nn.BatchNorm1d(96)
        self.second = nn.Linear(96, 24)
        self.still = nn.Linear(24, 24)
        self.twice = nn.Linear(24, 24)
        self.again = nn.Linear(24, 24)
        self.again.weight = self.twice.weight
        self.head = nn.Linear(24, CLASSES)
        self.offset = nn.Parameter(torch.zeros(CLASSES))
        self.register_buffer("calls", torch.zeros(1))
        for weight in self.parameters():
            nn.init.uniform_(weight, -0.15, 0.15, generator=random)
        nn.init.ones_(self.norm.weight)
        self.frozen = nn.Parameter(torch.zeros(24), requires_grad=False)

    def forward(self, inputs):
        self.calls += self.training
        hidden = self.second(self.norm(self.first(inputs)).relu()).relu()
        hidden = hidden + self.again(self.twice(self.still(hidden)).tanh())
        return self.head(hidden + self.frozen) + self.offset

    def shared(self):
        weights = (weight for name, weight in self.named_parameters() if "." in name)
        return torch.cat([weight.detach().flatten() for weight in weights])

    def with_statistics(self):
        return torch.cat([self.shared(), self.norm.running_mean, self.norm.running_var])


@dataclass
class Seen:
    """What a script has seen. Models are by the number of steps done."""

    positions: list = field(default_factory=list)  # `round` and `steps_done` before each step
    joint: dict = field(default_factory=dict)  # what `peer.joint_model` has shown after a turn
    evaluated: dict = field(default_factory=dict)


class Script(unreliable_peers.Script):
    """Each owner has two of the classes. `owner.after_step` and `after_loop` may edit the weights.
    `owner.spoilt` has the steps with an extreme batch."""

    def run(self):
        owner = self.owner
        random = torch.Generator().manual_seed(4)
        self.x = torch.randn(1200, 64, generator=random)
        self.y = (self.x @ torch.randn(64, CLASSES, generator=random)).argmax(1)
        self.model = model = Model(random)
        owner.on_model(model)
        self.first_weights = model.still.weight.detach().clone()
        self.seen = seen = Seen()
        trained = [weight for name, weight in model.named_parameters() if "still" not in name]
        groups = [{"params": trained}, {"params": model.still.parameters(), "lr": 0.0}]
        optimizer = torch.optim.SGD(groups, 0.02, momentum=0.8)
        optimizer.register_step_post_hook(lambda *_: model.first.weight.data.clamp_(-BOUND, BOUND))
        own = torch.nonzero(self.y % 4 == owner.number % 4)[:, 0]
        if owner.has_all_classes:
            own = torch.arange(len(self.y))
            random.manual_seed(owner.number)

        def evaluate():
            if self.peer and self.peer.is_joint:  # the first of a step; comparisons may follow
                seen.evaluated.setdefault(self.peer.steps_done, model.with_statistics())
            return {"accuracy": self.accuracy()}

        while not (self.folder / "control.script").exists() and not self.is_killed:
            time.sleep(0.002)
        options = {"evaluate": evaluate, "personal": [model.offset], "data_dir": self.folder}
        try:
            self.peer = peer = gossipd.attach(model, optimizer, **options)
        except (gossipd.NotRunning, gossipd.Refused):
            assert self.is_killed
            return
        while not (peer.finished or self.is_killed) and len(seen.positions) < owner.steps_left:
            seen.positions.append((peer.round, peer.steps_done))
            step = len(seen.positions)
            batch = own[torch.randint(len(own), (16,), generator=random)]
            loss = cross_entropy(model.train()(self.x[batch]), self.y[batch])
            loss = loss * owner.spoilt.get(step, 1.0)
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
            owner.after_step(model, optimizer, step)
            if peer.step(loss=loss):
                with peer.joint_model():
                    if peer.is_joint:
                        seen.joint[peer.steps_done] = model.with_statistics()
        owner.after_loop(model)
        if not self.is_killed:
            peer.wait()
        peer.close()

    def accuracy(self):
        """Without the personal offset, which favours the owner's classes."""
        with torch.no_grad():
            logits = self.model.eval()(self.x) - self.model.offset
        return (
            float((logits.argmax(1) == self.y).double().mean())
            if logits.isfinite().all()
            else math.nan
        )
