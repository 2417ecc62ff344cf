"""Which run a word names."""

import pytest

from gossipd.run_words import KnownRun, ids_named

BUILT_IN = KnownRun("1-0123456789abcdef")
FOLD = KnownRun("3-0123456789abcdef", 1, "fold")
NOT_BEGUN = KnownRun("13-0123456789abcdef", None, "next")


@pytest.mark.parametrize(
    ("word", "has_table", "named"),
    [
        ("1", True, [FOLD]),
        ("1", False, [BUILT_IN]),
        ("3", True, []),
        ("3", False, [FOLD]),
        ("next", True, [NOT_BEGUN]),
        ("None", True, []),
        ("", True, []),
    ],
)
def test_a_number_is_a_row_only_while_there_is_a_table(word, has_table, named):
    ids = ids_named(word, [BUILT_IN, FOLD, NOT_BEGUN], has_table=has_table)
    assert ids == [run.id for run in named]
