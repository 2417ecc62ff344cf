"""The comparison of answers lets the wording change, and nothing else."""

import pytest

from tests.releases.answers import comparable

SENTENCE = "The effect at 3 sites is -0.25."


@pytest.mark.parametrize(
    ("then", "now", "is_same"),
    [
        ({"a": 1}, {"a": 1, "b": 2}, True),
        ({"a": 1, "b": 2}, {"a": 1}, False),
        ([{"a": SENTENCE}], [{"a": "It is -0.25, over all 3 sites"}], True),
        ([SENTENCE], ["It is near to -0.25.", "There are only 3 sites."], True),
        (SENTENCE, SENTENCE.replace("25", "26"), False),
        (SENTENCE, SENTENCE.replace("-", ""), False),
        ("no site has answered", "", False),
        ([], [SENTENCE], False),
        ("has withdrawn", "has approved", False),
        ("61 (50 to 70)", "50 (61 to 70)", False),
        ('{"title": "a b c d e"}', '{"title": "a b c d f"}', False),
    ],
)
def test_answers_are_compared_by_keys_and_numbers(then, now, is_same):
    before, after = comparable(then, now)
    assert (before == after) == is_same
