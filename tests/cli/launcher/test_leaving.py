"""After Ctrl-C, `gossipd run` says what the partners do."""

from types import SimpleNamespace

import pytest

from cli.launcher.leaving import after_interrupt


@pytest.mark.parametrize(
    ("state", "partner", "min_peers", "text"),
    [
        ("no script", "training", 1, "The partners go on with the run. To rejoin it"),
        ("waiting", "waiting", 3, "while 3 peers train, and wait otherwise"),
        ("finished", "training", 1, ""),
        ("no script", "off", 1, ""),
    ],
)
def test_partners_are_named_only_in_an_unfinished_run(state, partner, min_peers, text):
    answers = {
        "train.status": {"state": state, "neighbour_states": {"bob": {"state": partner}}},
        "job.show": {"job": {"training": {"min_peers": min_peers}}},
    }
    said = after_interrupt(SimpleNamespace(call=answers.get), is_fresh=True, keeps_daemon=True)
    assert bool(said) == bool(text)
    assert text in said
    assert ("without --fresh" in said) == bool(text)
