import pytest
import torch

from learner.job.fields import MODEL, TRACKER, exact
from learner.model.fragments import Fragments, put, take
from learner.model.sent_values import SentValues


@pytest.mark.parametrize(
    ("count", "trained", "buffers"), [(1, 7, 3), (3, 7, 3), (4, 10, 0), (5, 5, 1), (9, 4, 2)]
)
def test_every_value_is_exchanged_in_equal_messages(count, trained, buffers):
    fragments, seen = Fragments(count, trained, buffers), set()
    vectors = torch.arange(float(trained + buffers))[None]
    for round in range(1, count + 1):
        values = take(vectors, fragments.ranges(round))
        seen |= set(values[0].tolist())
        assert values.shape == (1, fragments.values)
        assert (values[0] >= trained).tolist() == [
            number >= fragments.values - fragments.exact for number in range(fragments.values)
        ]
    assert seen == set(vectors[0].tolist())
    assert fragments.ranges(count + 1) == fragments.ranges(1)


def test_personal_values_are_never_exchanged():
    personal = (slice(0, 2), slice(4, 5), slice(9, 10))
    fragments = Fragments(1, 5, 4, fixed=2, personal=personal)  # weights, frozen ones, buffers
    vectors = torch.arange(11.0)[None]
    assert take(vectors, fragments.ranges(1)).tolist() == [[2, 3, 7, 8, 10]]
    assert (fragments.values, fragments.exact) == (5, 3)
    part = SentValues.of(fragments, 1, [MODEL, TRACKER, exact("mass")])
    both = torch.arange(23.0)[None]
    assert part.take(both).tolist() == [[2, 3, 13, 14, 7, 8, 10, 18, 19, 21, 22]]
    assert (part.lead, part.exact) == (2, 7)


def test_put_changes_only_the_fragment():
    ranges = Fragments(2, 4, 2).ranges(2)
    vectors = torch.zeros(2, 6)
    put(vectors, ranges, torch.tensor([[1.0, 2.0, 3.0]] * 2))
    assert vectors.tolist() == [[0, 0, 1, 2, 0, 3]] * 2
