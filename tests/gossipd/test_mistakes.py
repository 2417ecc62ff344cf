"""What tells an optimizer with master weights from a model that has converged."""

import pytest

from gossipd.script.turns.mistakes import has_undone_mixing


@pytest.mark.parametrize(
    ("mixed", "now", "expected"),
    [(1.1, 1.001, True), (1.1, 1.099, False), (1 + 2**-23, 1.0, False)],
    ids=["master weights", "an ordinary step", "rounding"],
)
def test_only_a_real_change_counts_as_undone(mixed, now, expected):
    assert has_undone_mixing([1.0], [mixed], [now]) == expected
