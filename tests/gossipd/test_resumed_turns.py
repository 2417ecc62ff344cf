"""The steps of a script's round count once, wherever in the round its checkpoint was saved."""

import pytest
import torch

from learner.protocol.messages import AwaitScript, Mix, RunLocal, SaveCheckpoint, Snapshot
from tests.gossipd.conftest import LearnerThread

pytestmark = pytest.mark.quick


@pytest.mark.parametrize("algorithm", ["dpsgd", "scaffold"])
@pytest.mark.parametrize(
    ("mix", "next_round", "weight"),
    [
        (None, 2, 6),  # the round goes on with its exchange
        (None, 3, 4),  # a partner has completed the round
        (Mix.of_whole(2, 1.0, ()), 3, 4),
        (Mix.of_whole(2, 1.0, (), counts=False), 2, 4),  # a peer that is cut off repeats its round
    ],
)
def test_a_resumed_run_repeats_no_turn_of_its_checkpoint(
    learner, script, folder, algorithm, mix, next_round, weight
):
    script()
    learner.configure(algorithm=algorithm)
    learner.round(1)
    saved, _ = learner.ask(RunLocal(2))
    if mix is not None:
        learner.ask(mix)
    learner.ask(SaveCheckpoint())
    learner.finish()
    learner.close()

    resumed = LearnerThread(folder)
    try:
        resumed.configure(algorithm=algorithm, resume=True)
        script({"w": torch.zeros(4)})
        resumed.ask(AwaitScript())
        done, _ = resumed.round(next_round)
        assert done.steps == 2
        assert (done.loss == saved.loss) == (weight == 6)
        assert resumed.ask(Snapshot())[1].tolist() == [weight] * 4
        resumed.round(next_round + 1)
        assert resumed.ask(Snapshot())[1].tolist() == [weight - 2] * 4
        resumed.finish()
    finally:
        resumed.close()
