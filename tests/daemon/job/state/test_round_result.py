"""The keys of stored rounds, which later releases and other programs read."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from daemon.job.state.round_result import RoundResult

KEYS = [
    *("neighbours", "mixed", "missing", "slow", "wait_s", "own_weight", "weights", "staleness"),
    *("loss", "accuracy_before", "accuracy_after", "test_loss", "reported", "consensus_distance"),
    *("change", "exchanged", "merged", "spectral_gap", "local_s", "mix_s", "round_s"),
    *("bytes_sent", "bytes_received"),
]
LAST = RoundResult(7, neighbours=2, loss=0.5, accuracy_before=0.6, reported={"a": 1.0, "b": 2.0})
MERGE = RoundResult(7, accuracy_after=0.9, reported={"b": 3.0}, merged=0)


def test_a_row_has_every_key_and_that_of_the_robust_rule_only_with_one():
    row = RoundResult(1, neighbours=0, early_s=3.0).to_json()
    assert list(row) == KEYS
    assert row["merged"] is None
    assert RoundResult(1, dropped=0).to_json().keys() == {*KEYS, "dropped"}


def test_the_merge_replaces_the_evaluation_of_the_last_round_and_keeps_the_rest():
    row = MERGE.after(LAST).to_json()
    assert list(row) == KEYS
    assert (row["loss"], row["accuracy_before"], row["accuracy_after"]) == (0.5, None, 0.9)
    assert row["reported"] == {"a": 1.0, "b": 3.0}


def test_a_peer_that_only_merged_stores_no_metrics_of_a_round():
    assert MERGE.after(RoundResult()).to_json().keys() == {
        *("accuracy_before", "accuracy_after", "test_loss", "consensus_distance", "round_s"),
        *("bytes_sent", "bytes_received", "missing", "merged"),
    }


@pytest.mark.parametrize("commit", ["0410fba", "10f101a", "49cf045"])
def test_rows_of_earlier_versions_are_read_with_all_their_values(commit):
    dump = Path(__file__).parents[2] / f"written_by_{commit}" / "state.sql"
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript(dump.read_text())
        rows = database.execute("SELECT round, data FROM rounds").fetchall()
    assert rows
    for number, data in rows:
        stored = json.loads(data)
        result = RoundResult.from_json({"at": 1.0, "round": number, **stored})
        assert result.round == number
        assert result.to_json() == dict.fromkeys(KEYS) | stored
