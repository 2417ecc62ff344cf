"""What a trainer says when it attaches to a run that takes no more steps."""

from types import SimpleNamespace

import pytest

from gossipd.script.protocol import ONLY_EVALUATED
from gossipd.trainers import run


@pytest.mark.parametrize(
    ("reason", "is_warned"), [("20 of 20 rounds are done", True), (ONLY_EVALUATED, False)]
)
def test_a_trainer_that_only_scores_is_not_told_that_it_came_late(monkeypatch, reason, is_warned):
    lines = []
    monkeypatch.setattr(run, "say", lines.append)
    peer = SimpleNamespace(finished=True, reason=reason)
    run.tell_run_length(peer, wanted_steps=200, resumed_at=0)
    assert any("has ended already" in line for line in lines) == is_warned
