import pickle

import pytest

from learner.errors import KINDS, LearnerError


@pytest.mark.parametrize("kind", KINDS)
def test_an_error_has_a_kind_and_prints_only_its_message(kind):
    error = LearnerError(kind, "do this")
    assert (error.kind, str(error)) == (kind, "do this")


def test_an_error_can_be_pickled():
    error = pickle.loads(pickle.dumps(LearnerError("data", "do this")))
    assert (type(error), error.kind, str(error)) == (LearnerError, "data", "do this")
