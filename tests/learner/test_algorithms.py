"""Properties that all algorithms must have."""

import dataclasses

import pytest
import torch
from torch import nn

from learner import algorithms
from learner.algorithms import ALGORITHMS
from learner.job import settings as job
from learner.job.algorithms import TRAITS
from learner.job.settings import Algorithm, Model, Optimizer, Training
from learner.training import assembly
from learner.training.gradients import ManyPeers
from tests.learner.quadratics import PATH, mixed, play, play_apart

PARTS = [torch.arange(0, 20), torch.arange(20, 37), torch.arange(37, 49), torch.arange(49, 60)]
PARTS = [*PARTS, torch.arange(60, 66)]
TRAINING = sorted(ALGORITHMS.keys() - {"consensus"})
each = pytest.mark.parametrize("name", ALGORITHMS)
each_that_trains = pytest.mark.parametrize("name", TRAINING)


def a_job(name, **changes):
    """A small MLP trained by this algorithm, with ReLUs and batches of different sizes."""
    steps = 1 if name in ("d2", "gt-nsgdm") else 2
    given = job.Job(
        algorithm=Algorithm(name), model=Model("mlp", {"hidden": [4]}),
        optimizer=Optimizer(lr=0.05, momentum=0.6, weight_decay=0.01),
        training=Training(local_steps=steps, batch_size=8, rounds=20),
    )  # fmt: skip
    return dataclasses.replace(given, **changes)


def together(name, dataset, **changes):
    """One algorithm object for all five peers."""
    given = a_job(name, **changes)
    (trainer,) = assembly.many_peers(given, dataset, PARTS)
    assert isinstance(trainer.compute, ManyPeers)
    return algorithms.build(trainer, given)


def apart(name, dataset, parts=PARTS, **changes):
    """One algorithm object per peer."""
    given = a_job(name, **changes)
    return [
        algorithms.build(assembly.one_peer_on(given, dataset.only(part), peer), given)
        for peer, part in enumerate(parts)
    ]


def scattered(algorithm_or_peers):
    """Give each peer another initial model, the same for one object and for one object per peer."""
    peers = algorithm_or_peers if isinstance(algorithm_or_peers, list) else [algorithm_or_peers]
    rows = sum(len(peer.trainer) for peer in peers)
    generator = torch.Generator().manual_seed(3)
    moved = 0.1 * torch.randn(rows, peers[0].dimension, generator=generator)
    for row in range(rows):
        peer, at = (peers[row], 0) if len(peers) > 1 else (peers[0], row)
        peer.x[at] += moved[row]
    return algorithm_or_peers


def same(left, right):
    return left.keys() == right.keys() and all(torch.equal(left[k], right[k]) for k in left)


def copied(tensors):
    return {name: tensor.clone() for name, tensor in tensors.items()}


# The registry.


def test_the_names_are_those_in_the_job():
    assert tuple(ALGORITHMS) == job.ALGORITHMS


@each
def test_a_job_builds_the_algorithm_that_it_names(name, few_samples):
    (algorithm,) = apart(name, few_samples, PARTS[:1])
    assert type(algorithm) is ALGORITHMS[name]


def test_which_algorithms_keep_a_sum():
    keeping = {name for name, traits in TRAITS.items() if traits.keeps_sum}
    assert keeping == {"d2", "exact-diffusion", "gt", "gt-atc", "gtadam", "gt-nsgdm", "sgp"}


# Messages.


@each
def test_a_message_has_the_announced_length_and_its_own_memory(name, few_samples):
    algorithm = together(name, few_samples)
    for round in (1, 2):
        messages = algorithm.message(round)
        assert messages.shape == (5, algorithm.message_values)
        assert messages.dtype == torch.float32
        before = messages.clone()
        assert messages.data_ptr() != algorithm.x.data_ptr()
        inbox = mixed(algorithm, PATH, messages)
        given = inbox.clone()
        algorithm.receive(inbox)
        algorithm.message(round + 1)
        assert torch.equal(messages, before)
        assert torch.equal(inbox, given)
        assert algorithm.models(messages).shape == (5, algorithm.dimension)


@each
def test_a_message_is_vectors_followed_by_scalars(name, few_samples):
    algorithm = together(name, few_samples)
    parts = algorithm.split(algorithm.local(1))
    widths = [part.shape[1] for part in parts]
    assert widths[: len(algorithm.exchanged)] == [algorithm.dimension] * len(algorithm.exchanged)
    assert sum(widths[len(algorithm.exchanged) :]) == len(algorithm.scalars)


# All peers at once must equal separate peers.


@each
def test_stacked_peers_equal_separate_peers(name, few_samples):
    whole, peers = scattered(together(name, few_samples)), scattered(apart(name, few_samples))
    for round in range(1, 7):
        play(whole, PATH, [round])
        models = play_apart(peers, PATH, [round])
        scale = float(models.abs().max())
        torch.testing.assert_close(whole.x, models, rtol=1e-5, atol=1e-5 * scale)
    losses = whole.take_progress().losses
    for row, peer in enumerate(peers):
        expected = peer.take_progress().losses
        if expected is None:
            assert losses is None
        else:
            torch.testing.assert_close(losses[row], expected[0], rtol=1e-4, atol=1e-5)


# State.


@each
@pytest.mark.parametrize("rounds", [3, 4])
def test_training_from_a_restored_state_is_bit_identical(name, few_samples, rounds):
    straight = scattered(together(name, few_samples))
    play(straight, PATH, range(1, rounds + 1))
    saved = copied(straight.state())
    play(straight, PATH, range(rounds + 1, rounds + 5))
    resumed = together(name, few_samples)
    play(resumed, PATH, [1])  # `restore` must replace all earlier state
    resumed.restore(saved)
    play(resumed, PATH, range(rounds + 1, rounds + 5))
    assert same(resumed.state(), straight.state())


@each
def test_a_state_saved_between_local_work_and_mixing_is_complete(name, few_samples):
    straight, resumed = (scattered(together(name, few_samples)) for _ in range(2))
    play(straight, PATH, range(1, 4))
    messages = mixed(straight, PATH, straight.local(4))
    resumed.restore(copied(straight.state()))
    for algorithm in (straight, resumed):
        algorithm.mix(messages)
    play(straight, PATH, range(5, 8))
    play(resumed, PATH, range(5, 8))
    assert same(resumed.state(), straight.state())


@each
def test_memory_tensors_are_never_changed_in_place(name, few_samples):
    algorithm = scattered(together(name, few_samples))
    for round in range(1, 6):
        for work in ("local", "mix"):
            shallow, deep = dict(algorithm.memory), copied(algorithm.memory)
            if work == "local":
                messages = algorithm.local(round)
            else:
                algorithm.mix(mixed(algorithm, PATH, messages))
            assert same(shallow, deep), (round, work)


@each
def test_state_tensors_do_not_share_storage(name, few_samples):
    """safetensors refuses to write such tensors, and a checkpoint may be saved at any time."""
    (algorithm,) = apart(name, few_samples, PARTS[:1])
    for round in (1, 2, 3):
        for work in ("local", "mix"):
            if work == "local":
                messages = algorithm.local(round)
            else:
                algorithm.mix(messages)
            tensors = [tensor for tensor in algorithm.state().values() if tensor.numel()]
            assert len({tensor.untyped_storage().data_ptr() for tensor in tensors}) == len(tensors)


@each
def test_a_restart_resets_only_state_with_a_constant_sum(name, few_samples):
    algorithm = scattered(together(name, few_samples))
    play(algorithm, PATH, range(1, 4))
    x = algorithm.x.clone()
    algorithm.restart()
    assert torch.equal(algorithm.x, x)
    gone = {"tracker", "gradient", "mass", "before", "step", "momentum", "turn"}
    if algorithm.traits.keeps_sum:
        assert not algorithm.memory.keys() & gone
    play(algorithm, PATH, range(4, 7))  # it still trains
    assert algorithm.x.isfinite().all()


@each
def test_forget_resets_all_state(name, few_samples):
    used, fresh = together(name, few_samples), together(name, few_samples)
    play(used, PATH, range(1, 5))
    used.forget()
    assert used.memory == {}
    assert not [key for key in used.state() if key.startswith(("memory.", "optimizer."))]
    assert fresh.memory == {}


# Training.


def alone(algorithm, rounds):
    for round in rounds:
        algorithm.mix(mixed(algorithm, torch.eye(len(algorithm.x)), algorithm.local(round)))


@each_that_trains
def test_a_peer_without_neighbours_trains(name, few_samples):
    optimizer = Optimizer(lr=0.2, momentum=0.6)
    (algorithm,) = apart(name, few_samples, PARTS[:1], optimizer=optimizer)
    alone(algorithm, range(1, 5))
    first = float(algorithm.take_progress().losses)
    alone(algorithm, range(5, 20))
    algorithm.take_progress()
    alone(algorithm, range(20, 25))
    assert float(algorithm.take_progress().losses) < 0.97 * first


def test_consensus_without_neighbours_changes_nothing(few_samples):
    (algorithm,) = apart("consensus", few_samples, PARTS[:1])
    before = algorithm.x.clone()
    alone(algorithm, range(1, 5))
    assert torch.equal(algorithm.x, before)
    assert (algorithm.take_progress().losses, algorithm.take_progress().steps) == (None, 0)


@each_that_trains
def test_the_learning_rate_schedule_ends_with_the_job(name, few_samples):
    """Independent of the number of updates that an algorithm makes per round."""
    falling = Optimizer(lr=0.1, momentum=0.6, schedule="linear")
    lasting = Training(local_steps=4, batch_size=8, rounds=10)
    algorithm = together(name, few_samples, training=lasting, optimizer=falling)
    assert algorithm.trainer.lr == pytest.approx(0.1)
    play(algorithm, PATH, range(1, 6))
    assert algorithm.trainer.lr == pytest.approx(0.05, rel=0.25)
    play(algorithm, PATH, range(6, 11))
    assert algorithm.trainer.lr == pytest.approx(0, abs=0.011)


# BatchNorm's statistics are in the vector too. They are averaged like weights, but not trained.


def normed(input_shape, classes):
    return nn.Sequential(nn.Linear(*input_shape, 4), nn.BatchNorm1d(4), nn.Linear(4, classes))


@each_that_trains
def test_batchnorm_statistics_converge_without_overshooting(name, few_samples):
    """With tiny steps and always the same batch, running_mean and running_var move from 0 and 1 to
    the batch's values. An algorithm's momentum must not move them farther: a negative variance
    gives NaN."""
    whole = Training(local_steps=1, batch_size=20, shuffle=False, rounds=200)
    hardly, model = Optimizer(lr=1e-7), Model(f"{__name__}:normed")
    (algorithm,) = apart(
        name, few_samples, PARTS[:1], model=model, optimizer=hardly, training=whole
    )
    trained = algorithm.trainer.layout.trained
    with torch.no_grad():
        hidden = algorithm.trainer.compute.module(algorithm.x)[0](few_samples.x_train[PARTS[0]])
    start, end = algorithm.x[0, trained:].clone(), torch.cat([hidden.mean(0), hidden.var(0)])
    least, most = torch.minimum(start, end) - 1e-4, torch.maximum(start, end) + 1e-4
    for round in range(1, 51):
        alone(algorithm, [round])
        now = algorithm.x[0, trained:]
        assert ((now >= least) & (now <= most)).all(), (round, now, end)
    torch.testing.assert_close(now, end, rtol=0.05, atol=0.05)


@each_that_trains
def test_frozen_parameters_do_not_change(name, few_samples):
    optimizer = Optimizer(
        "adamw" if not TRAITS[name].own_steps else "sgd", weight_decay=0.3, lr=0.1
    )
    (algorithm,) = apart(
        name, few_samples, PARTS[:1], model=Model(f"{__name__}:half_frozen"), optimizer=optimizer
    )
    before = algorithm.x.clone()
    alone(algorithm, range(1, 5))
    torch.testing.assert_close(algorithm.x[:, :20], before[:, :20], rtol=1e-6, atol=1e-7)
    assert not torch.allclose(algorithm.x[:, 24:], before[:, 24:])


@pytest.mark.parametrize("name", [n for n, t in TRAITS.items() if t.over_rounds])
def test_an_exchange_over_rounds_keeps_variances_positive(name, few_samples):
    """The neighbour's variance is smaller by more than this peer's; adding half of the difference
    would make the current variance negative."""
    (algorithm,) = apart(name, few_samples, PARTS[:1], model=Model(f"{__name__}:normed"))
    trained, before = algorithm.trainer.layout.trained, algorithm.x.clone()
    mine, theirs = before + 2, before.clone()
    theirs[:, trained:] = 0.5
    algorithm.meet(mine, theirs)
    torch.testing.assert_close(algorithm.x[:, :trained], before[:, :trained] - 1)
    torch.testing.assert_close(algorithm.x[:, trained:], (before[:, trained:] + 0.5) / 2)
    before = algorithm.x.clone()
    algorithm.meet(mine, mine)
    assert torch.equal(algorithm.x, before)


@pytest.mark.parametrize("name", [n for n, t in TRAITS.items() if t.over_rounds])
def test_an_exchange_over_rounds_does_not_change_frozen_parameters(name, few_samples):
    model = Model(f"{__name__}:half_frozen")
    one, other = apart(name, few_samples, PARTS[:2], model=model)
    mine, theirs = one.message(1), other.message(1)
    before = one.x.clone()
    one.meet(mine, theirs)
    assert torch.equal(one.x[:, :20], before[:, :20])
    expected = before + (one.models(theirs) - one.models(mine)) / 2
    assert torch.equal(one.x[:, 24:], expected[:, 24:])


def half_frozen(input_shape, classes):
    model = nn.Sequential(nn.Linear(*input_shape, 4), nn.Linear(4, classes))
    model[0].weight.requires_grad_(False)
    return model


def test_weighting_by_quality_gives_better_models_more_weight(few_samples):
    given = job.Job(
        algorithm=Algorithm("dpsgd", weighting="quality"),
        model=Model("linear"),
        training=Training(),
    )
    (trainer,) = assembly.many_peers(given, few_samples, PARTS)
    algorithm = algorithms.build(trainer, given)
    sent = algorithm.local(1)
    assert sent.shape == (len(PARTS), algorithm.dimension + 1)
    quality = sent[:, -1:]
    assert ((quality > 0) & (quality <= 1)).all()
    row = torch.full((1, len(PARTS)), 1 / len(PARTS), dtype=torch.float64)
    weighed = algorithm.weigh(row, quality)
    assert float(weighed.sum()) == pytest.approx(1)
    assert torch.equal(weighed[0].argsort(), quality[:, 0].argsort())
    algorithm.mix((weighed.float() @ sent).expand_as(sent))
    assert algorithm.x.isfinite().all()
