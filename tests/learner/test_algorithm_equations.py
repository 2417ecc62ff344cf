"""Each algorithm compared with its paper's equations in float64 NumPy.

Peer i has the loss ½‖A_i x − b_i‖², so gradients are exact. A reference implementation takes
(G, W, X, h, o): a function for the gradients of all rows, the mixing matrix, the initial models,
the number of local steps and the `Hyperparameters`. It yields the models after each round.
"""

import dataclasses

import numpy
import pytest
import torch

from learner.job.algorithms import ALGORITHMS, TRAITS
from learner.job.settings import Optimizer
from tests.learner.quadratics import (
    PATH,
    PLAIN,
    Quadratics,
    begin,
    metropolis,
    mixed,
    play,
    play_apart,
    ring,
)

pytestmark = pytest.mark.quick

ROUNDS = 9


@dataclasses.dataclass(frozen=True)
class Hyperparameters:
    """All differ from the defaults."""

    lr: float = 0.06
    momentum: float = 0.6  # of qg-dsgdm and gt-nsgdm
    decay: float = 0.0  # is in G too
    mu: float = 0.25
    beta1: float = 0.8
    beta2: float = 0.95
    cap: float = 40.0  # low enough to bind
    epsilon: float = 1e-3  # large enough that its place in the formula matters
    outer_lr: float = 0.8
    outer_momentum: float = 0.4
    outer_pull: float = 0.55

    @property
    def how(self):
        names = {field.name for field in dataclasses.fields(self)} - {"lr", "momentum", "decay"}
        return {name: getattr(self, name) for name in names}


def descend(gradients, x, steps, lr):
    for _ in range(steps):
        x = x - lr * gradients(x)
    return x


# The references.


def dgd(G, W, x, h, o):
    while True:
        y = W @ x
        x = y - o.lr * G(y)
        yield x


def dgd_classic(G, W, x, h, o):
    while True:
        x = W @ x - o.lr * G(x)
        yield x


def dpsgd(G, W, x, h, o):
    while True:
        x = W @ descend(G, x, h, o.lr)
        yield x


def qg_dsgdm(G, W, x, h, o):
    """As in epfml's decentralized_qg_sgd.py, with Nesterov momentum."""
    buffer = 0 * x
    while True:
        half, m = x, buffer
        for _ in range(h):
            g = G(half)
            m = o.momentum * m + g
            half = half - o.lr * (g + o.momentum * m)
        after = W @ half
        buffer = (1 - o.mu) * buffer + o.mu * (x - after) / (h * o.lr)
        x = after
        yield x


def d2(G, W, x, h, o):
    """With (W + I) / 2 in place of W, to fulfil its condition on the eigenvalues."""
    W = (W + numpy.eye(len(W))) / 2
    before, x = x, W @ (x - o.lr * G(x))
    yield x
    while True:
        before, x = x, W @ (2 * x - before - o.lr * (G(x) - G(before)))
        yield x


def exact_diffusion(G, W, x, h, o):
    W, correction = (W + numpy.eye(len(W))) / 2, 0 * x
    while True:
        stepped = descend(G, x, h, o.lr)
        x = W @ (stepped + correction)
        correction = x - stepped
        yield x


def gt(G, W, x, h, o):
    """As NVFlare's GTExecutor: tracker and old gradient begin at 0."""
    s, old = 0 * x, 0 * x
    while True:
        x = W @ x - o.lr * s
        g = G(x)
        s, old = W @ s + g - old, g
        yield x


def gt_atc(G, W, x, h, o):
    y = g = G(x)
    while True:
        x = W @ (x - o.lr * y)
        new = G(x)
        y, g = W @ y + new - g, new
        yield x


def gtadam(G, W, x, h, o):
    """As NVFlare's GTADAMExecutor: ε inside the root, no bias correction."""
    s, old, m, v = 0 * x, 0 * x, 0 * x, 0 * x
    while True:
        m = o.beta1 * m + (1 - o.beta1) * s
        v = numpy.minimum(o.beta2 * v + (1 - o.beta2) * s**2, o.cap)
        x = W @ x - o.lr * m / numpy.sqrt(v + o.epsilon)
        g = G(x)
        s, old = W @ s + g - old, g
        yield x


def gt_nsgdm(G, W, x, h, o):
    """One step of the paper takes two rounds; the models do not change in the first."""
    y, v = 0 * x, 0 * x
    while True:
        yield x
        new = o.momentum * v + (1 - o.momentum) * G(x)
        y, v = W @ (y + new - v), new
        x = W @ (x - o.lr * y / numpy.linalg.norm(y, axis=1, keepdims=True))
        yield x


def sgp(G, W, z, h, o):
    """Numerator and mass; the gradient is taken at their ratio and applied to the numerator."""
    x, w = z, numpy.ones((len(z), 1))
    while True:
        update = descend(G, x / w, h, o.lr) - x / w
        x, w = W @ (x + update), W @ w
        yield x / w


def gossip_learning(G, W, x, h, o):
    ages = numpy.zeros(len(x))
    while True:
        x, ages = descend(G, x, h, o.lr), ages + h
        merged, oldest = x.copy(), ages.copy()
        for i, row in enumerate(W):
            there = [j for j, weight in enumerate(row) if weight > 0]
            merged[i] = sum(ages[j] * x[j] for j in there) / sum(ages[j] for j in there)
            oldest[i] = max(ages[j] for j in there)
        x, ages = merged, oldest
        yield x


def gradient_gossip(G, W, x, h, o):
    """Gradients are mixed; weight decay is applied by each peer's optimizer and not mixed."""
    while True:
        decay = o.decay * x
        x = x - o.lr * (W @ (G(x) - decay) + decay)
        yield x


def gossip_nesterov(G, W, x, h, o):
    """DiLoCo's outer optimizer is torch's SGD with nesterov=True on x − x'."""
    start = torch.from_numpy(x.copy())
    outer = torch.nn.Parameter(start)
    steps = torch.optim.SGD([outer], lr=o.outer_lr, momentum=o.outer_momentum, nesterov=True)
    while True:
        x = outer.detach().numpy().copy()
        outer.grad = torch.from_numpy(x - descend(G, x, h, o.lr))
        steps.step()
        outer.data = torch.from_numpy(W @ outer.detach().numpy())
        yield outer.detach().numpy()


def noloco(G, W, phi, h, o):
    delta = 0 * phi
    while True:
        update = phi - descend(G, phi, h, o.lr)  # the paper's Δ: start minus end
        delta = o.outer_momentum * delta - o.outer_lr * W @ update - o.outer_pull * (phi - W @ phi)
        phi = phi + delta
        yield phi


REFERENCES = {
    reference.__name__.replace("_", "-"): reference
    for reference in (
        dgd, dgd_classic, dpsgd, qg_dsgdm, d2, exact_diffusion, gt, gt_atc, gtadam, gt_nsgdm, sgp,
        gossip_learning, gradient_gossip, gossip_nesterov, noloco,
    )
}  # fmt: skip
NAMES = tuple(REFERENCES)


def start(peers=5, d=4):
    generator = torch.Generator().manual_seed(7)
    return torch.randn(peers, d, generator=generator, dtype=torch.float64)


def optimizer(name, given):
    momentum = given.momentum if TRAITS[name].own_steps else 0
    return Optimizer(lr=given.lr, momentum=momentum, clip_norm=0, weight_decay=given.decay)


@pytest.mark.parametrize("decay", [0.0, 0.2])
@pytest.mark.parametrize("steps", [1, 3])
@pytest.mark.parametrize("name", NAMES)
def test_an_algorithm_follows_its_papers_equations(name, steps, decay):
    problem, given, x = Quadratics.random(5), Hyperparameters(decay=decay), start()
    algorithm = begin(
        name, problem, x, optimizer=optimizer(name, given), local_steps=steps, **given.how
    )

    def gradients(rows):
        return problem.gradients(torch.from_numpy(rows)).numpy() + decay * rows

    expected = REFERENCES[name](gradients, PATH.numpy(), x.numpy(), steps, given)
    for round in range(1, ROUNDS + 1):
        play(algorithm, PATH, [round])
        torch.testing.assert_close(
            algorithm.x, torch.from_numpy(next(expected)), rtol=1e-9, atol=1e-9,
            msg=lambda text, round=round: f"round {round}: {text}",
        )  # fmt: skip


def test_every_algorithm_that_trains_has_a_reference():
    by_the_same_steps = {"ad-psgd": "dpsgd"}  # it only mixes with other weights
    elsewhere = "scaffold"  # in test_scaffold.py
    assert {*NAMES, *by_the_same_steps, elsewhere, "consensus"} == set(ALGORITHMS)


# Consensus.


def test_consensus_multiplies_by_w():
    problem, x = Quadratics.random(5), start()
    algorithm = begin("consensus", problem, x)
    for round in range(1, ROUNDS + 1):
        play(algorithm, PATH, [round])
        expected = torch.linalg.matrix_power(PATH, round) @ x
        torch.testing.assert_close(algorithm.x, expected)
    assert algorithm.take_progress().losses is None


def test_accelerated_consensus_is_chebyshevs_polynomial_of_w():
    """x_k = T_k(W / λ) / T_k(1 / λ) x_0, by W's eigenvectors."""
    contraction, x = 0.95, start()
    algorithm = begin("consensus", Quadratics.random(5), x, contraction=contraction)
    values, vectors = numpy.linalg.eigh(PATH.numpy())
    for round in range(1, ROUNDS + 1):
        play(algorithm, PATH, [round])
        chebyshev = numpy.polynomial.Chebyshev.basis(round)
        scaled = chebyshev(values / contraction) / chebyshev(1 / contraction)
        expected = vectors @ numpy.diag(scaled) @ vectors.T @ x.numpy()
        torch.testing.assert_close(algorithm.x, torch.from_numpy(expected))


def rounds_until_agreed(w, x, **how):
    algorithm = begin("consensus", Quadratics.random(len(x), x.shape[1]), x, **how)
    mean = x.mean(0)
    for round in range(1, 2000):
        play(algorithm, w, [round])
        torch.testing.assert_close(algorithm.x.mean(0), mean)
        if float((algorithm.x - mean).abs().max()) < 1e-6:
            return round
    raise AssertionError("never agreed")


def test_acceleration_needs_fewer_rounds_on_a_ring_and_preserves_the_mean():
    w, x = ring(16), start(16, 2)
    second = float(torch.linalg.eigvalsh(w)[-2])
    plain = rounds_until_agreed(w, x)
    accelerated = rounds_until_agreed(w, x, contraction=second)
    assert plain > 200
    assert accelerated < plain / 4


def test_six_peers_converge_to_the_mean_of_their_initial_values():
    w = metropolis(
        [1, 2, 3, 5], [0, 3, 4, 5], [0, 3, 4], [0, 1, 2, 4, 5], [1, 2, 3, 5], [0, 1, 3, 4]
    )
    x = torch.tensor([[1.0], [5], [9], [0], [10], [1]], dtype=torch.float64)
    algorithm = begin("consensus", Quadratics.random(6, 1), x)
    models = play(algorithm, w, range(1, 51))
    torch.testing.assert_close(models, torch.full_like(x, 26 / 6), rtol=1e-9, atol=1e-9)


def test_accelerated_consensus_restarts_when_the_peers_change():
    """Otherwise the earlier values of the departed peer would change the mean of the others."""
    x = start(4, 2)
    problem = Quadratics.random(1, 2)
    peers = [begin("consensus", problem, row[None], contraction=0.9) for row in x]
    play_apart(peers, ring(4), range(1, 3))
    stay = peers[:3]
    for peer in stay:
        peer.restart()
    mean = torch.cat([peer.x for peer in stay]).mean(0)
    models = play_apart(stay, ring(3), range(3, 40))
    torch.testing.assert_close(models, mean.expand(3, 2), rtol=1e-6, atol=1e-6)


# The invariants of trackers and masses.


def apart(name, problem, x, **how):
    n = len(x)
    return [begin(name, problem.row(i), x[i : i + 1], **how) for i in range(n)]


def total(peers, key):
    return torch.cat([peer.memory[key] for peer in peers]).sum(0)


def tracked(name, peers, problem):
    """The required sum of the trackers: that of the gradients, or of the momenta for gt-nsgdm."""
    if name == "gt-nsgdm":
        return total(peers, "momentum")
    return problem.gradients(torch.cat([peer.x for peer in peers])).sum(0)


@pytest.mark.parametrize("name", ["gt", "gt-atc", "gtadam", "gt-nsgdm"])
def test_the_sum_of_the_trackers_is_right_before_and_after_a_peer_leaves(name):
    problem, x = Quadratics.random(5), start()
    peers = apart(name, problem, x, optimizer=Optimizer(lr=0.02, momentum=0.6, clip_norm=0))
    for round in range(1, 7):
        play_apart(peers, PATH, [round])
        torch.testing.assert_close(total(peers, "tracker"), tracked(name, peers, problem))

    peers, problem = peers[:4], Quadratics(problem.a[:4], problem.b[:4])
    assert not torch.allclose(total(peers, "tracker"), tracked(name, peers, problem), rtol=0.01)
    for peer in peers:
        peer.restart()
    for round in range(7, 13):
        play_apart(peers, ring(4), [round])
        torch.testing.assert_close(total(peers, "tracker"), tracked(name, peers, problem))


def test_the_sum_of_the_masses_is_the_number_of_peers_before_and_after_one_leaves():
    problem, x = Quadratics.random(5), start()
    peers = apart("sgp", problem, x)
    play_apart(peers, torch.roll(torch.eye(5), 1, 0) / 2 + torch.eye(5) / 2, range(1, 3))
    play_apart(peers, PUSH, range(3, 8))
    assert float(total(peers, "mass")) == pytest.approx(5)
    stay = peers[:4]
    for peer in stay:
        peer.restart()
    play_apart(stay, ring(4), range(8, 12))
    assert float(total(stay, "mass")) == pytest.approx(4)


def test_gtadam_keeps_its_moment_estimates_at_a_restart():
    algorithm = begin("gtadam", Quadratics.random(5), start())
    play(algorithm, PATH, range(1, 5))
    before = dict(algorithm.memory)
    algorithm.restart()
    assert algorithm.memory.keys() == {"mean", "square"}
    assert all(torch.equal(algorithm.memory[key], before[key]) for key in algorithm.memory)


@pytest.mark.parametrize("name", ["d2", "exact-diffusion", "gt-nsgdm"])
def test_local_work_can_be_repeated_before_mixing(name):
    """A learner may crash between local work and mixing, and resume from a checkpoint."""
    problem = Quadratics.random(5)
    optimizer = Optimizer(lr=0.02, momentum=0.6, clip_norm=0)
    plain, twice = (begin(name, problem, start(), optimizer=optimizer) for _ in range(2))
    play(plain, PATH, range(1, 5))
    play(twice, PATH, range(1, 5))
    for algorithm, times in ((plain, 1), (twice, 2)):
        for _ in range(times):
            message = algorithm.local(5)
        algorithm.mix(PATH @ message)
    if name != "gt-nsgdm":
        play(plain, PATH, range(6, 200))
        play(twice, PATH, range(6, 200))
        torch.testing.assert_close(twice.x, plain.x, rtol=1e-3, atol=1e-3)
    else:
        torch.testing.assert_close(twice.memory["tracker"].sum(0), twice.memory["momentum"].sum(0))


# Convergence.


@pytest.mark.parametrize(
    ("name", "exact"),
    [
        ("d2", True),
        ("exact-diffusion", True),
        ("gt", True),
        ("gt-atc", True),
        ("dpsgd", False),
        ("dgd", False),
    ],
)
def test_which_algorithms_reach_the_common_optimum_with_a_constant_step(name, exact):
    problem = Quadratics.random(5)
    optimizer = Optimizer(lr=0.1, momentum=0, clip_norm=0)
    x = play(begin(name, problem, start(), optimizer=optimizer), PATH, range(1, 301))
    distance = float((x - problem.optimum()).norm())
    assert distance < 1e-5 if exact else distance > 0.1


# Column-stochastic and strongly connected; its rows do not sum to one.
PUSH = torch.tensor(
    [
        [0.5, 0.0, 0.3, 0.0, 0.2],
        [0.5, 0.2, 0.0, 0.0, 0.0],
        [0.0, 0.8, 0.4, 0.5, 0.0],
        [0.0, 0.0, 0.3, 0.25, 0.0],
        [0.0, 0.0, 0.0, 0.25, 0.8],
    ],
    dtype=torch.float64,
)
FALLING = Optimizer(lr=0.05, momentum=0, clip_norm=0, schedule="linear")


@pytest.mark.parametrize("weighting", ["equal", "samples"])
def test_push_sum_finds_the_right_optimum_on_a_directed_graph(weighting):
    assert torch.allclose(PUSH.sum(0), torch.ones(5, dtype=torch.float64))
    problem, samples = Quadratics.random(5), [1, 2, 3, 2, 4]
    how = {"optimizer": FALLING, "rounds": 400, "samples": samples}
    x = play(begin("sgp", problem, **how, weighting=weighting), PUSH, range(1, 401))
    right, other = problem.optimum(samples), problem.optimum()
    if weighting == "equal":
        right, other = other, right
    assert float((x - right).norm(dim=1).max()) < 0.05
    assert float((x - other).norm(dim=1).min()) > 0.9


def test_plain_averaging_on_a_directed_graph_is_biased():
    problem = Quadratics.random(5)
    rows = PUSH / PUSH.sum(1, keepdim=True)  # row-stochastic, as plain averaging needs
    algorithm = begin("dpsgd", problem, optimizer=FALLING, rounds=400)
    x = play(algorithm, rows, range(1, 401))
    assert float((x - problem.optimum()).norm(dim=1).min()) > 0.2


def test_push_sum_without_training_averages_on_a_directed_graph():
    x = start()
    still = Optimizer(lr=0, momentum=0, clip_norm=0)
    models = play(begin("sgp", Quadratics.random(5), x, optimizer=still), PUSH, range(1, 150))
    torch.testing.assert_close(models, x.mean(0).expand(5, 4), rtol=1e-6, atol=1e-6)


def test_the_models_in_push_sum_messages_are_the_ratios():
    algorithm = begin("sgp", Quadratics.random(5), start())
    play(algorithm, PUSH, range(1, 4))
    messages = algorithm.local(4)
    pushed, mass = messages[:, :-1], messages[:, -1:]
    assert not torch.allclose(mass, torch.ones_like(mass))
    assert torch.equal(algorithm.models(messages), pushed / mass)


# Gossip learning.


def test_a_model_of_little_age_has_little_influence():
    problem, x = Quadratics.random(2), start(2)
    old, new = apart("gossip-learning", problem, x)
    alone = torch.eye(1, dtype=torch.float64)
    play(old, alone, range(1, 100))
    old.trainer.begin(100)
    before = [old.local(100), new.local(100)]
    assert [float(message[0, -1]) for message in before] == [100, 1]
    messages, row = torch.cat(before), torch.full((1, 2), 0.5, dtype=torch.float64)
    for peer in (old, new):
        peer.mix(mixed(peer, row, messages))
        expected = (100 * messages[:1, :-1] + messages[1:, :-1]) / 101
        torch.testing.assert_close(peer.x, expected)
        assert float(peer.memory["age"]) == 100


def test_old_models_with_weight_zero_in_w_are_ignored():
    algorithm = begin("gossip-learning", Quadratics.random(2), start(2))
    ages = torch.tensor([[3.0], [1.0], [1000.0]])
    weights = algorithm.weigh(torch.tensor([[0.9, 0.1, 0.0], [0.0, 0.0, 1.0]]), ages)
    torch.testing.assert_close(weights, torch.tensor([[0.75, 0.25, 0.0], [0.0, 0.0, 1.0]]))
    assert algorithm.memory["age"].tolist() == [[3.0], [1000.0]]


# Special cases.


def test_normalised_tracking_with_zero_gradients_gives_no_nan():
    problem = Quadratics(torch.eye(3, dtype=torch.float64)[None], torch.zeros(1, 3).double())
    algorithm = begin("gt-nsgdm", problem)
    assert not play(algorithm, torch.eye(1), range(1, 5)).any()


def test_normalised_tracking_that_starts_in_an_even_round_only_averages():
    x = start()
    algorithm = begin("gt-nsgdm", Quadratics.random(5), x)
    torch.testing.assert_close(play(algorithm, PATH, [2]), PATH @ x)
    algorithm.restart()
    torch.testing.assert_close(play(algorithm, PATH, [4]), PATH @ PATH @ x)


def test_quasi_global_momentum_allows_a_learning_rate_of_zero():
    still = dataclasses.replace(PLAIN, lr=0, momentum=0.9)
    algorithm = begin("qg-dsgdm", Quadratics.random(5), start(), optimizer=still)
    torch.testing.assert_close(play(algorithm, PATH, [1]), PATH @ start())
    assert not algorithm.memory["momentum"].any()


def test_with_fragments_the_momentum_counts_from_exchange_to_exchange():
    problem, given, x, steps, count = Quadratics.random(5), Hyperparameters(), start(), 2, 2
    algorithm = begin(
        "qg-dsgdm", problem, x, optimizer=optimizer("qg-dsgdm", given), local_steps=steps,
        fragments=count, mu=given.mu,
    )  # fmt: skip
    w, momentum, before, moved = PATH.numpy(), numpy.zeros((5, 4)), x.numpy().copy(), [0, 0]
    x, m = before.copy(), momentum.copy()
    for round in range(1, ROUNDS + 1):
        for _ in range(steps):
            g = problem.gradients(torch.from_numpy(x)).numpy()
            m = given.momentum * m + g
            x = x - given.lr * (g + given.momentum * m)
        part, number = numpy.s_[:, :2] if round % 2 else numpy.s_[:, 2:], (round - 1) % count
        moved = [sum + steps * given.lr for sum in moved]
        x[part] = w @ x[part]
        change = (before[part] - x[part]) / moved[number]
        momentum[part] = m[part] = (1 - given.mu) * momentum[part] + given.mu * change
        before[part], moved[number] = x[part], 0
        torch.testing.assert_close(play(algorithm, PATH, [round]), torch.from_numpy(x))


@pytest.mark.parametrize("name", NAMES)
def test_a_single_peer_finds_the_minimum_with_every_algorithm(name):
    problem = Quadratics.random(1)
    falling = Optimizer(lr=0.15, momentum=0, clip_norm=0, schedule="linear")
    how = {"optimizer": falling, "rounds": 150, "epsilon": 1e-3}
    x = play(begin(name, problem, **how), torch.eye(1), range(1, 151))
    assert float((x - problem.optimum()).norm()) < 0.02
