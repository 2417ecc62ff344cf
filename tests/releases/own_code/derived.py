"""Algorithms as the docs of 10f101a and 0396abb advise: begun from a short built-in one, or derived
from one whose traits they repeat."""

import torch

from learner.algorithms import ALGORITHMS
from learner.algorithms.averaging import DPSGD
from learner.algorithms.base import Algorithm
from learner.algorithms.momentum import QGDSGDm
from learner.algorithms.tracking import GradientTracking
from learner.job.algorithms import TRAITS, Traits


def cautious(name):
    """A built-in algorithm that keeps its message, and goes half of the way to the average."""

    class Cautious(ALGORITHMS[name]):
        traits = TRAITS[name]

        def local(self, round):
            self.sent = super().local(round)
            return self.sent

        def mix(self, mixed):
            super().mix(mixed)
            if self.exchanged == ("model",) and not self.scalars:
                self.trainer.put((self.sent + self.x) / 2)

    return Cautious


globals().update({name.replace("-", "_"): cautious(name) for name in ALGORITHMS})


class Renamed(QGDSGDm):
    traits = TRAITS["qg-dsgdm"]


class Fragmentary(Algorithm):
    """Begun from D-PSGD as 10f101a has it."""

    traits = Traits(over_rounds=True)
    only_averages = True

    def local(self, round):
        self.trainer.run(self.trainer.steps_left)
        return self.take_fragment(round)

    def mix(self, mixed):
        self.put_fragment(self.models(mixed))


class Ranged(Algorithm):
    """Begun from D-PSGD as 0396abb has it."""

    traits = Traits(over_rounds=True)
    takes_over = only_averages = True

    def local(self, round):
        self.trainer.run(self.trainer.steps_left)
        return self.x

    def mix(self, mixed):
        self.trainer.put(mixed, self.exchanged_ranges)


class Pruned(DPSGD):
    """Changes the message that it gets from its base class in place."""

    traits = TRAITS["dpsgd"]

    def local(self, round):
        message = super().local(round)
        return message.masked_fill_(message.abs() < 0.02, 0)

    def mix(self, mixed):
        super().mix((mixed + self.x) / 2)


class Hooked(DPSGD):
    """Overrides only methods that its base class calls."""

    traits = TRAITS["dpsgd"]

    def take_fragment(self, round):
        return super().take_fragment(round).clamp(-0.1, 0.1)

    def put_fragment(self, mixed):
        super().put_fragment(0.99 * mixed)


class Longer(DPSGD):
    """Sends a second vector, and leaves the first one to its base class."""

    traits = Traits()
    exchanged = ("model", "square")

    def local(self, round):
        self._message = super().local(round)
        return torch.cat([self._message, self._message.square()], dim=1)

    def mix(self, mixed):
        super().mix(mixed)
        models, squares = self.split(mixed)
        self.trainer.put(self.x + (squares - models.square()) * (self._message - models))


class Signed(GradientTracking):
    traits = TRAITS["gt"]

    def direction(self):
        return 0.1 * super().direction().sign()


class Counting(Algorithm):
    """Own steps, memory, a scalar and own weights, and what the job says of itself."""

    traits = Traits(own_steps=True, robust=False)
    scalars, reweighs = ("samples",), True

    def local(self, round):
        velocity = 0.5 * self.memory.get("velocity", self.zeros()) + self.trainer.gradients()
        self.memory = {"velocity": velocity}
        rate = self.trainer.lr / (2 if self.settings.exchanges_over_rounds else 1)
        samples = self.x.new_tensor(self.trainer.samples)[:, None]
        return torch.cat([self.with_own_buffers(self.x - rate * velocity), samples], dim=1)

    def weigh(self, weights, scalars):
        scaled = weights * scalars[:, 0]
        return scaled / scaled.sum(dim=1, keepdim=True)

    def mix(self, mixed):
        self.trainer.put(self.split(mixed)[0])
