"""The legs of a streamed turn, as one result."""

import pytest

from daemon.job.exchange.inbox import Gathered
from daemon.job.exchange.interface import Averaged
from daemon.job.round.legs import as_one_turn
from learner.protocol.messages import LocalDone, Mixed


@pytest.mark.parametrize(("steps", "loss"), [((1, 3), 2.5), ((0, 3), 3.0), ((0, 0), None)])
def test_a_loss_counts_by_its_steps(steps, loss):
    averaged = Averaged(Gathered(), Mixed(1, None, None, 0.0, None, None, ()), None)
    legs = [
        (LocalDone(1, loss=leg_loss, steps=count, seconds=0.0), averaged)
        for leg_loss, count in zip((1.0, 3.0), steps, strict=True)
    ]
    assert as_one_turn(legs)[0].loss == loss
