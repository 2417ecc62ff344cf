"""The count of a model's training."""

import pytest
from msgspec.structs import replace

from learner.job.plans import Turn
from learner.slices import training
from learner.slices.history import MAX_MEMBERS, Entry
from tests.learner.slices.play import new_head, result_of
from tests.learner.slices.world import terms_of

HEAD = new_head(terms_of(3), "abc", round=11)  # three owners have trained ten rounds


@pytest.mark.parametrize(
    ("contributors", "span", "count"),
    [
        (["abc", "abc", "abc"], 1, 33),
        (["ab", "ab", "ab"], 4, 38),
        (["abc", "abc"], 1, 32),  # the third slice is skipped
        (["abc", "ab", "abc"], 1, 32),  # a part of a round does not count
        ([], 1, 30),
    ],
)
def test_an_entry_adds_the_rounds_of_its_contributors(contributors, span, count):
    entry = Entry(replace(HEAD, turn=Turn(span)), dict(enumerate(map(result_of, contributors))))
    assert training.after_entry(entry) == count


def test_a_mean_has_the_highest_count_of_its_models_and_the_new_rounds():
    assert training.after_mean([30, 0, 26], active=2, span=3, round=13) == 36


def test_a_faulty_count_stays_within_what_a_message_can_have():
    assert training.after_mean([4, 2**53 - 1], active=2, span=1, round=3) == 3 * MAX_MEMBERS
    assert training.after_entry(Entry(replace(HEAD, training=2**53 - 1), {})) == 11 * MAX_MEMBERS
