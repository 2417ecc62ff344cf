"""A recording stands in for a release only where the comparison with it would pass."""

import math

import pytest

from tests.releases.programs import is_refused
from tests.releases.recordings import Recording

QUESTIONS = {"case": {"rounds": 3}}
ANSWER = {"model": [0.001, 1.0, 5000.0], "sent": 4}


@pytest.fixture
def recorded(tmp_path):
    """Opens a recording of two releases, of which the older one has refused the question."""
    probe = tmp_path / "probe.py"
    probe.write_text("")
    recording = Recording(tmp_path / "file", [probe], renews=True)
    recording.note("old", QUESTIONS, {"case": {"refused": "unknown key"}})
    recording.note("new", QUESTIONS, {"case": ANSWER})
    return lambda: Recording(tmp_path / "file", [probe])


def test_refusals_and_answers_that_differ_by_rounding_are_recalled(recorded):
    today = {"case": ANSWER | {"model": [0.0010001, 1.0000002, 5000.001]}}
    assert recorded().recall("new", QUESTIONS, today) == today
    assert is_refused(recorded().recall("old", QUESTIONS, today)["case"])


@pytest.mark.parametrize(
    "change",
    [
        {"model": [0.001011, 1.0, 5000.0]},
        {"model": [0.001, 1.000011, 5000.0]},
        {"model": [0.001, 1.0, 5000.06]},
        {"model": [1.0, 0.001, 5000.0]},
        {"model": [0.001, math.nan, 5000.0]},
        {"model": [0.001, 1.0, 5000.0, 0.0]},
        {"sent": 5},
        {"refused": "no longer valid"},
    ],
)
def test_the_release_is_asked_when_todays_answer_differs(recorded, change):
    assert recorded().recall("new", QUESTIONS, {"case": ANSWER | change}) == {}


def test_nothing_is_recalled_for_another_release_question_or_probe(recorded, tmp_path):
    today = {"case": ANSWER}
    assert recorded().recall("next", QUESTIONS, today) == {}
    assert recorded().recall("old", {"case": {"rounds": 4}}, today) == {}
    (tmp_path / "probe.py").write_text("ROUNDS = 4")
    assert recorded().recall("new", QUESTIONS, today) == {}
