"""What a script is told when its run's end comes near."""

import pytest

from gossipd.script.runs.end_warnings import EndWarnings

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(
    ("steps", "seconds", "words"),
    [(0, 0, "this step"), (1, 0, "one more step"), (30, 0, "30 more steps"), (1, 2.5, "2.5 s")],
)
def test_the_last_round_says_how_much_is_left(capfd, steps, seconds, words):
    EndWarnings(is_enabled=True).on_last_round(steps=steps, seconds=seconds)
    assert f"After {words}, peer.finished is true" in capfd.readouterr().err
