"""Quadratic losses with exact gradients, f_i(x) = ½‖A_i x − b_i‖², one for each peer."""

import torch

from learner import algorithms
from learner.data.batches import Batches
from learner.job.settings import Algorithm, Gossip, Job, Optimizer, Training
from learner.model.vector import Entry, Layout
from learner.training.trainer import Trainer

PLAIN = Optimizer(lr=0.05, momentum=0, clip_norm=0)


class Quadratics:
    """The gradients of n quadratics: `a` [n, k, d] and `b` [n, k], float64."""

    def __init__(self, a, b):
        self.a, self.b = a, b

    @classmethod
    def random(cls, peers, dimension=4, seed=1):
        """Well conditioned, each with another minimum."""
        generator = torch.Generator().manual_seed(seed)
        a = torch.randn(peers, dimension, dimension, generator=generator, dtype=torch.float64)
        a = torch.eye(dimension, dtype=torch.float64) + 0.2 * a
        b = 3 * torch.randn(peers, dimension, generator=generator, dtype=torch.float64)
        return cls(a, b)

    def gradients_and_losses(self, x, batches):
        away = (self.a @ x[:, :, None])[:, :, 0] - self.b
        return (away[:, None] @ self.a)[:, 0], away.square().sum(1) / 2

    def gradients(self, x):
        return self.gradients_and_losses(x, [])[0]

    def optimum(self, weights=None):
        """The minimum of the weighted sum."""
        weights = torch.ones(len(self.a)) if weights is None else torch.tensor(weights)
        weights = weights.double()
        left = torch.einsum("n,nkd,nke->de", weights, self.a, self.a)
        return torch.linalg.solve(left, torch.einsum("n,nkd,nk->d", weights, self.a, self.b))

    def row(self, index):
        return Quadratics(self.a[index : index + 1], self.b[index : index + 1])

    def state(self):
        return {}

    def restore(self, state):
        pass


def begin(
    name, compute, x=None, *, optimizer=PLAIN, samples=None, local_steps=1, rounds=50, fragments=1,
    delay=0, **how,
):  # fmt: skip
    """The algorithm `name` with options `how` on n quadratics, from x float64 [n, d] (default
    0)."""
    n, _, d = compute.a.shape
    x = torch.zeros(n, d, dtype=torch.float64) if x is None else x.clone()
    training = Training(local_steps=local_steps, rounds=rounds, delay=delay)
    job = Job(
        algorithm=Algorithm(name, **how), optimizer=optimizer, training=training,
        gossip=Gossip(fragments=fragments),
    )  # fmt: skip
    batches = [Batches(1, 1, torch.Generator(), shuffle=False) for _ in range(n)]
    trainer = Trainer(
        x, layout=Layout((Entry("x", (d,), "float64"),), 1), compute=compute, batches=batches,
        samples=samples or [1] * n, optimizer=optimizer, training=training,
    )  # fmt: skip
    return algorithms.build(trainer, job)


def mixed(algorithm, w, messages):
    """W @ messages, with W adapted by the algorithm if it computes its own weights."""
    if count := len(algorithm.scalars):
        w = algorithm.weigh(w, messages[:, -count:])
    return w.to(messages.dtype) @ messages


def play(algorithm, w, rounds):
    """Run these rounds for all stacked peers. Returns the models after them."""
    for number in rounds:
        algorithm.trainer.begin(number)
        algorithm.receive(mixed(algorithm, w, algorithm.message(number)))
    return algorithm.x


def play_apart(peers, w, rounds):
    """`play` with one object per peer; each mixes with its own row of W. Returns all models."""
    for number in rounds:
        for peer in peers:
            peer.trainer.begin(number)
        messages = torch.cat([peer.message(number) for peer in peers])
        for i, peer in enumerate(peers):
            peer.receive(mixed(peer, w[i : i + 1], messages))
    return torch.cat([peer.x for peer in peers])


def metropolis(*neighbours):
    """W float64 of an undirected graph, given each peer's neighbours."""
    n = len(neighbours)
    w = torch.zeros(n, n, dtype=torch.float64)
    for i, row in enumerate(neighbours):
        for j in row:
            w[i, j] = 1 / (1 + max(len(row), len(neighbours[j])))
        w[i, i] = 1 - w[i].sum()
    return w


def ring(n):
    return metropolis(*([(i - 1) % n, (i + 1) % n] for i in range(n)))


# Five peers, a path with one chord: all eigenvalues of W differ, and so do the weights.
PATH = metropolis([1, 2], [0, 2], [0, 1, 3], [2, 4], [3])
