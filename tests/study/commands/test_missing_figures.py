"""The views show the nulls and the missing keys that the API's types allow."""

import json
from pathlib import Path

from cli.control.metrics import metrics
from cli.control.training import status
from daemon.job.state.round_result import RoundResult

EXAMPLES = Path(__file__).parents[3] / "docs" / "programs" / "answers.json"


def test_a_loss_that_is_not_finite_leaves_the_other_figures():
    answer = json.loads(EXAMPLES.read_text())["train.status"]
    answer["last"]["figures"]["loss"] = None
    assert "LAST MODEL" in status(answer)


def test_the_round_of_a_peer_that_joined_during_the_merge_is_shown():
    row = {"round": 3, "at": 0.0, **RoundResult(3, merged=2, round_s=1.5).to_json()}
    assert "1.50 s" in metrics({"history": [row]})
