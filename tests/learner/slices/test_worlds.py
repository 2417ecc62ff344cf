"""Seeded histories with overlapping faults. `World.check` has what must hold in each."""

import pytest

from tests.conftest import SEED
from tests.learner.slices.world import (
    EXCHANGE_S,
    STATE_S,
    TURN_S,
    World,
    interrupted_world_of,
    world_of,
)

HEALED_WITHIN_S = 3 * (TURN_S + EXCHANGE_S) + STATE_S


def check(owners, seeds, world_of=world_of, *, fragments=None):
    for seed in seeds:
        print(f"{owners} owners, seed {seed}")
        assert world_of(owners, seed, fragments).check() <= HEALED_WITHIN_S


@pytest.mark.quick
@pytest.mark.parametrize(("owners", "count"), [(2, 20), (3, 12), (4, 8)])
def test_a_few_histories_heal(owners, count):
    check(owners, range(count))


@pytest.mark.quick
def test_a_member_that_returns_to_a_head_does_not_encode_for_it_again():
    check(3, [1334], fragments=1)


@pytest.mark.gate
def test_two_streaming_owners_gain_less_training_than_three():
    check(5, [22395841042], interrupted_world_of)


@pytest.mark.quick
def test_a_new_history_ends_beside_an_owner_that_is_far_ahead_without_one():
    check(4, [536206283145], fragments=1)


@pytest.mark.quick
def test_a_member_that_changes_its_history_twice_in_a_turn_is_not_counted_without_steps():
    check(3, [881667911196], fragments=1)


@pytest.mark.quick
def test_a_history_without_reducers_does_not_end_during_a_download():
    check(3, [5000512], fragments=1)


@pytest.mark.gate
@pytest.mark.parametrize(("owners", "count"), [(2, 100), (3, 100), (4, 60), (9, 12), (32, 1)])
def test_fixed_histories_heal(owners, count):
    check(owners, range(100, 100 + count))


@pytest.mark.parametrize(("owners", "count"), [(2, 620), (3, 620), (4, 620), (9, 130), (32, 10)])
def test_2000_drawn_histories_heal(owners, count):
    first = 1000 * (1 + SEED)
    check(owners, range(first, first + count))


@pytest.mark.quick
@pytest.mark.parametrize(("owners", "seed"), [(3, 21), (3, 29), (5, 6), (5, 10), (5, 17)])
def test_a_majority_that_has_restarted_keeps_its_model_when_a_minority_returns(owners, seed):
    check(owners, [seed], interrupted_world_of, fragments=1)


@pytest.mark.gate
@pytest.mark.parametrize(("owners", "count"), [(3, 24), (4, 12), (9, 4)])
def test_fixed_histories_with_pauses_and_restarts_of_all_heal(owners, count):
    check(owners, range(100, 100 + count), interrupted_world_of)


@pytest.mark.parametrize(("owners", "count"), [(3, 160), (4, 80), (5, 48), (9, 12)])
def test_300_drawn_histories_with_pauses_and_restarts_of_all_heal(owners, count):
    first = 1000 * (1 + SEED)
    check(owners, range(first, first + count), interrupted_world_of)


@pytest.mark.quick
@pytest.mark.parametrize("owners", [2, 4])
def test_a_flapping_link_makes_no_fork(owners):
    for seed in range(5):
        world = World(owners, seed)
        world.add_faults(["flap"])
        world.check()
        assert not world.downloads
