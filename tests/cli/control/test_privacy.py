"""The notes below the table of `gossipctl privacy sent`."""

from cli.control.privacy import sent


def test_the_note_on_gradients_names_each_kind_that_carries_them():
    row = {
        "hour": 490_000,
        "peer": "b" * 52,
        "name": "bob",
        "run": "1-0123456789abcdef",
        "what": "gradient",
        "first_round": 1,
        "last_round": 40,
        "messages": 80,
        "bytes": 0,
    }
    assert "round, result, share, slow" in sent({"sent": [row]})
