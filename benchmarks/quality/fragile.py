"""Scripts that a stale correction or an outer momentum can harm.

They draw their records as they go, and their scores are errors. Nothing here knows of gossipd.
"""

from __future__ import annotations

import abc
import math
from collections.abc import Sequence
from itertools import pairwise

import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.optim import Optimizer

BATCH = 32
TEST_RECORDS = 2000


def network(*widths: int, activation: type[nn.Module] = nn.ReLU) -> nn.Sequential:
    """Linear layers of these widths, with an activation between them."""
    layers: list[nn.Module] = [nn.Linear(widths[0], widths[1])]
    for inputs, outputs in pairwise(widths[1:]):
        layers += [activation(), nn.Linear(inputs, outputs)]
    return nn.Sequential(*layers)


class FragileScript(abc.ABC):
    """Trains on the records of the owners in `own`: one of `owners`, or all in pooled training."""

    samples = 1000
    rate = 0.003

    def __init__(self, own: Sequence[int], owners: int, seed: int) -> None:
        self._own = own
        self._owners = owners
        self._random = torch.Generator().manual_seed(1000 * seed + own[0])
        torch.manual_seed(seed)
        self.model = self._build()
        self.optimizers = self._build_optimizers(self.rate)

    @abc.abstractmethod
    def step(self) -> Tensor:
        """Take one step, and return its loss."""

    def score(self) -> float | None:
        """Return the error on the records of all owners; None if training has diverged."""
        self._random.manual_seed(0)
        with torch.no_grad():
            error = float(self._test_error())
        return error if math.isfinite(error) else None

    @abc.abstractmethod
    def _build(self) -> nn.Module:
        """Make the model and the owners' distributions."""

    @abc.abstractmethod
    def _test_error(self) -> Tensor:
        """See `score`."""

    def _build_optimizers(self, rate: float) -> list[Optimizer]:
        return [torch.optim.Adam(self.model.parameters(), rate, fused=True)]

    def _descend(self, loss: Tensor, optimizer: int = 0, *, clip: float = 0.0) -> Tensor:
        self.optimizers[optimizer].zero_grad()
        torch.autograd.backward(loss)
        if clip:
            nn.utils.clip_grad_norm_(self.model.parameters(), clip, foreach=True)
        self.optimizers[optimizer].step()
        return loss.detach()

    def _normal(self, *shape: int) -> Tensor:
        return torch.randn(shape, generator=self._random)

    def _batch_owners(self, count: int = BATCH) -> Tensor:
        """Return the owner of each record in a batch."""
        return torch.tensor(self._own).repeat(count)

    def _test_owners(self) -> Tensor:
        return torch.arange(TEST_RECORDS) % self._owners


class Heads(FragileScript):
    """Each owner has the targets of one head, and the first owner's are `scale` times as large.
    The error is 1 − R² of the worst head."""

    scale = 20.0

    def _build(self) -> nn.Module:
        self._truth = network(10, 16, self._owners, activation=nn.Tanh).requires_grad_(False)
        self._spread, self._mean = torch.std_mean(self._truth(2 * torch.randn(2000, 10)), 0)
        self._body = nn.Sequential(nn.Linear(10, 48), nn.ReLU())
        self._heads = self._build_heads()
        return nn.ModuleList([self._body, *self._heads])

    def _build_heads(self) -> list[nn.Module]:
        return [nn.Linear(48, 1) for _ in range(self._owners)]

    def _predict(self, hidden: Tensor, owner: int) -> Tensor:
        outputs: Tensor = self._heads[owner](hidden)
        return outputs[:, 0]

    def _error(self, owner: int, count: int, noise: float) -> Tensor:
        x = self._normal(count, 10)
        targets = ((self._truth(2 * x) - self._mean) / self._spread)[:, owner]
        targets += noise * self._normal(count)
        if owner == 0:
            targets *= self.scale
        return functional.mse_loss(self._predict(self._body(x), owner), targets)

    def step(self) -> Tensor:
        errors = [self._error(owner, BATCH, 0.3) for owner in self._own]
        return self._descend(torch.stack(errors).mean())

    def _test_error(self) -> Tensor:
        errors = torch.stack([self._error(owner, TEST_RECORDS, 0) for owner in range(self._owners)])
        errors[0] /= self.scale**2
        return errors.max()


class HeadRows(Heads):
    """The heads are rows of one tensor, and their scales differ more."""

    scale = 100.0

    def _build_heads(self) -> list[nn.Module]:
        return [nn.Linear(48, self._owners)]

    def _predict(self, hidden: Tensor, owner: int) -> Tensor:
        outputs: Tensor = self._heads[0](hidden)
        return outputs[:, owner]


class Shifted(FragileScript):
    """One regression, but each owner's features have other means. The error is the squared one."""

    rate = 0.01

    def _build(self) -> nn.Module:
        self._slopes = torch.randn(10) / 3
        self._means = 2 * torch.randn(self._owners, 10)
        return network(10, 32, 1)

    def _error(self, owners: Tensor) -> Tensor:
        x = self._means[owners] + self._normal(len(owners), 10)
        targets = x @ self._slopes + x[:, 0].sin() + 0.3 * self._normal(len(owners))
        return functional.mse_loss(self.model(x)[:, 0], targets)

    def step(self) -> Tensor:
        return self._descend(self._error(self._batch_owners()))

    def _test_error(self) -> Tensor:
        return self._error(self._test_owners())


class Gan(FragileScript):
    """A GAN for points in the plane, of which each owner has one cloud. The error is the sliced
    Wasserstein distance between generated and real points."""

    rate = 0.001

    def _build(self) -> nn.Module:
        self._centres = 2 + torch.randn(self._owners, 2)
        self._critic = network(2, 32, 32, 1, activation=nn.LeakyReLU)
        self._generator = network(4, 32, 2)
        return nn.ModuleList([self._critic, self._generator])

    def _build_optimizers(self, rate: float) -> list[Optimizer]:
        return [
            torch.optim.Adam(part.parameters(), rate, betas=(0.5, 0.999), fused=True)
            for part in (self._critic, self._generator)
        ]

    def _real_and_generated(self, owners: Tensor) -> tuple[Tensor, Tensor]:
        real = self._centres[owners] + 0.5 * self._normal(len(owners), 2)
        return real, self._generator(self._normal(len(owners), 4))

    def step(self) -> Tensor:
        real, generated = self._real_and_generated(self._batch_owners())
        of_real, of_generated = self._critic(torch.stack([real, generated.detach()]))
        self._descend((functional.softplus(-of_real) + functional.softplus(of_generated)).mean())
        return self._descend(functional.softplus(-self._critic(generated)).mean(), 1)

    def _test_error(self) -> Tensor:
        points = torch.stack(self._real_and_generated(self._test_owners()))
        directions = functional.normalize(self._normal(2, 64), dim=0)
        real, generated = (points @ directions).sort(1).values
        return functional.l1_loss(generated, real)


FRAGILE: dict[str, type[FragileScript]] = {
    "heads": Heads,
    "head-rows": HeadRows,
    "shifted": Shifted,
    "gan": Gan,
}
