"""The messages that an attacker sends to its neighbours."""

import math

import numpy
import pytest
import torch

from learner.attacks.build import build
from learner.attacks.live_attacker import Attacker, training_data
from learner.data.dataset import Dataset
from learner.errors import LearnerError

OWN = torch.tensor([[1.0, 2.0, -1.0]])
OBSERVED = {
    "a": torch.tensor([2.0, 0.0, 4.0]),
    "b": torch.tensor([3.0, 1.0, 0.0]),
    "c": torch.tensor([-1.0, 5.0, 2.0]),
}


def attacker(attack, accomplices=(), observed=OBSERVED):
    made = Attacker(attack, accomplices)
    made.observe(observed)
    return made


def close(found, expected):
    torch.testing.assert_close(found, torch.as_tensor(expected, dtype=torch.float32))


def test_an_attack_uses_all_observed_messages_and_the_own_one():
    forged = attacker("SignFlipping").forge(OWN, ("a", "b"), 5)
    mean = torch.stack([*OBSERVED.values(), OWN[0]]).mean(0)
    close(forged, torch.stack([-mean, -mean]))


def test_before_the_first_message_the_own_one_is_assumed_for_all_neighbours():
    forged = Attacker("SignFlipping:scale=3", ()).forge(OWN, ("a", "b"), 1)
    close(forged, [[-3, -6, 3]] * 2)
    # Dissensus amplifies differences, and here there are none.
    close(Attacker("Dissensus", ()).forge(OWN, ("a", "b"), 1), torch.cat([OWN, OWN]))


def test_for_a_new_neighbour_the_own_message_is_assumed():
    forged = attacker("Mimic:epsilon=1").forge(OWN, ("b", "z"), 1)  # nothing is known of z
    close(forged, torch.cat([OWN, OWN]))


def test_only_the_messages_of_the_last_round_are_used():
    made = attacker("SignFlipping")
    made.observe({"a": torch.tensor([5.0, 5, 5])})
    close(made.forge(OWN, ("a",), 2), [[-3, -3.5, -2]])


def test_observed_messages_are_copied():
    buffers = {peer: message.clone() for peer, message in OBSERVED.items()}
    made = attacker("SignFlipping", observed=buffers)
    before = made.forge(OWN, ("a",), 2)
    for buffer in buffers.values():
        buffer.fill_(99)
    assert torch.equal(made.forge(OWN, ("a",), 2), before)


def test_observed_messages_with_nan_or_infinity_are_ignored():
    poisoned = {**OBSERVED, "d": torch.tensor([1.0, math.nan, 0]), "e": torch.full((3,), math.inf)}
    expected = attacker("ALittleIsEnough").forge(OWN, ("a",), 1)
    assert torch.equal(
        attacker("ALittleIsEnough", observed=poisoned).forge(OWN, ("a",), 1), expected
    )


def test_accomplices_get_the_true_message_and_theirs_are_not_used():
    forged = attacker("SignFlipping", ("b", "d")).forge(OWN, ("a", "b", "d"), 5)
    mean = torch.stack([OBSERVED["a"], OBSERVED["c"], OWN[0]]).mean(0)
    close(forged, torch.stack([-mean, OWN[0], OWN[0]]))
    close(attacker("SignFlipping", ("b", "d")).forge(OWN, ("a",), 5), -mean[None])


@pytest.mark.parametrize("attack", ["SignFlipping", "Dissensus", "Spectral", "Equivocation"])
def test_accomplices_alone_get_no_forged_message(attack):
    forged = attacker(attack, ("a", "b")).forge(OWN, ("b", "a"), 5)
    assert torch.equal(forged, torch.cat([OWN, OWN]))
    assert attacker(attack).forge(OWN, (), 5).shape == (0, 3)


@pytest.mark.parametrize("accomplices", [(), ("d",), ("d", "e")])
def test_dissensus_assumes_a_complete_graph_and_counts_the_accomplices(accomplices):
    forged = attacker("Dissensus:epsilon=1.5", accomplices).forge(OWN, ("b", "a"), 5)
    x = {peer: message.numpy().astype(float) for peer, message in OBSERVED.items()}
    for lie, victim in zip(forged, "ba", strict=True):
        pull = sum(x[peer] - x[victim] for peer in "abc")  # all weights are equal
        expected = x[victim] - 1.5 * pull / (1 + len(accomplices))
        numpy.testing.assert_allclose(lie.numpy(), expected, rtol=1e-5)


def test_dissensus_with_epsilon_one_stops_the_neighbours_in_a_plain_mean():
    forged = attacker("Dissensus:epsilon=1").forge(OWN, ("a", "b", "c"), 5)
    for lie, victim in zip(forged, "abc", strict=True):
        close((sum(OBSERVED.values()) + lie) / 4, OBSERVED[victim])


def test_noise_depends_on_the_round():
    made = attacker("Gaussian:sigma=2")
    honest = torch.stack([*OBSERVED.values(), OWN[0]])
    first, second = made.forge(OWN, ("a",), 1), made.forge(OWN, ("a",), 2)
    assert torch.equal(first[0], build("Gaussian", {"sigma": 2})(honest, round=1))
    assert not torch.equal(first, second)


def test_the_own_message_is_not_changed():
    own = OWN.clone()
    forged = attacker("LabelFlipping").forge(own, ("a", "b"), 1)
    attacker("Dissensus").forge(own, ("a", "b"), 1)
    assert torch.equal(own, OWN)
    assert torch.equal(forged, torch.cat([OWN, OWN]))


@pytest.mark.parametrize(
    ("attack", "complaint"),
    [
        ("SignFliping", "lie.attack: there is no 'SignFliping'; did you mean"),
        ("Gaussian:mu", "lie.attack: 'mu' is no parameter"),
        ("Mimic:epsilon=0.5", "must be a whole number"),
    ],
)
def test_an_unknown_attack_is_refused(attack, complaint):
    for make in (lambda: Attacker(attack, ()), lambda: training_data(some_data(), attack)):
        with pytest.raises(LearnerError) as caught:
            make()
        assert caught.value.kind == "job"
        assert complaint in str(caught.value)


def some_data():
    x, y = torch.arange(8.0).view(4, 2), torch.tensor([0, 1, 2, 4])
    return Dataset(x, y, x[:2], y[:2], 5)


def test_only_label_flipping_changes_the_training_data():
    honest = some_data()
    lying = training_data(honest, "LabelFlipping")
    assert lying.y_train.tolist() == [4, 3, 2, 0]
    assert lying.y_test.tolist() == honest.y_train.tolist()[:2]
    assert torch.equal(lying.x_train, honest.x_train)
    assert honest.y_train.tolist() == [0, 1, 2, 4]
    assert training_data(honest, "SignFlipping") is honest
