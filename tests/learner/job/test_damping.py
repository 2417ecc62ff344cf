"""How owners agree on their damping."""

import itertools

import pytest

from learner.job.damping import UNKNOWN, agreed

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(
    ("announced", "expected"),
    [
        ([0.5, 1.0], 0.75),
        ([UNKNOWN, 0.2], 0.2),
        ([UNKNOWN, UNKNOWN], UNKNOWN),
    ],
)
def test_a_joiner_follows_its_partners(announced, expected):
    assert agreed(announced) == expected


def test_all_members_get_the_same_bits():
    assert len(set(map(agreed, itertools.permutations([0.1, 0.7, 0.3, 1 / 3])))) == 1
