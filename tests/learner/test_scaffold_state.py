"""The two states of `scaffold` in an algorithm's memory, and the checkpoints of releases."""

import dataclasses

import pytest
import torch

from learner.algorithms.scaffold_state import OwnState, SharedState, upgraded
from tests.learner.quadratics import PATH, Quadratics, begin, play

pytestmark = pytest.mark.quick

ONE = torch.ones(1, 1)


def test_the_two_states_have_all_of_the_memory_and_nothing_twice():
    algorithm = begin("scaffold", Quadratics.random(5), local_steps=3)
    play(algorithm, PATH, range(1, 4))
    algorithm.trainer.begin(4)
    algorithm.message(4)
    shared, own = (state.of(algorithm.memory).into({}) for state in (SharedState, OwnState))
    assert sorted([*shared, *own]) == sorted(algorithm.memory)


def test_a_state_replaces_only_its_own_entries_and_leaves_the_old_memory_alone():
    memory = {"start": ONE, "norm": ONE, "of a derived class": ONE}
    own = dataclasses.replace(OwnState.of(memory), norm=None, ahead_change=ONE)
    assert own.into(memory).keys() == {"start", "ahead.change", "of a derived class"}
    assert memory.keys() == {"start", "norm", "of a derived class"}


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        ({"tracker": [1, 2], "has_tracker": [1]}, {"has_tracker": [1]}),
        ({"tracker": [1, 2]}, {"tracker": [1, 2]}),  # a derived class's
        ({"beta": [0.5, 0.25], "gain": [1, 1], "limit": [1]}, {"beta": [0]}),
        ({"scaling": [1, 1, 0.5]}, {"damping": [0.5], "step_factor": [0.5]}),
        ({"scaling": [0, 1, 0.5], "beta": [0.5]}, {"beta": [0.5]}),
    ],
)
def test_the_memory_of_an_earlier_release_gets_todays_form(stored, expected):
    memory = upgraded({name: torch.tensor([values]) for name, values in stored.items()})
    assert {name: tensor[0].tolist() for name, tensor in memory.items()} == expected
