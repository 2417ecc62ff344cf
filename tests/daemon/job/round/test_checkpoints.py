"""When checkpoints are saved; what is in them is tested with the learner."""

from types import SimpleNamespace

import pytest
import trio

from daemon.job.round.checkpoints import MAX_LOST_S, Checkpoints
from daemon.job.state.progress import Checkpoint, Position, Progress
from learner.job.settings import Job, Model, Training
from learner.protocol.messages import CheckpointSaved


class Saver:
    """A learner that only counts the checkpoints."""

    def __init__(self):
        self.saved = 0
        self.save_s = 0

    async def call(self, command, answer):
        self.saved += 1
        await trio.sleep(self.save_s)
        return CheckpointSaved("", self.saved, 0.0), b""


@pytest.fixture
def checkpoints(clock):
    """Checkpoints after every round: checkpoints(model's name) gives them and their learner."""

    def make(model, every=1):
        progress = Progress(position=Position(round=1), checkpoint=Checkpoint(round=0))
        job = Job(model=Model(model), training=Training(checkpoint_every=every))
        learner = Saver()
        local = SimpleNamespace(progress=progress, rounds=SimpleNamespace(hurry=lambda: None))
        return Checkpoints(local, learner, job=job), learner

    return make


async def test_a_built_in_model_is_saved_at_the_end_of_a_round(checkpoints):
    made, learner = checkpoints("linear")
    await made.end_round(1)
    assert (learner.saved, made.is_due()) == (1, False)


async def test_a_scripts_model_is_saved_while_it_trains_on(checkpoints):
    made, learner = checkpoints("script")
    await made.end_round(1)
    assert (learner.saved, made.is_due()) == (0, True)
    await made.save()  # at the first pause of the next round
    assert (learner.saved, made.is_due()) == (1, False)


async def test_rounds_without_a_pause_do_not_postpone_a_checkpoint_twice(checkpoints):
    made, learner = checkpoints("script")
    await made.end_round(1)
    await made.end_round(2)
    assert learner.saved == 1


async def test_long_rounds_are_saved_in_between(checkpoints, clock):
    made, _ = checkpoints("script")
    clock.jump(MAX_LOST_S + 1)
    assert made.is_due()


@pytest.mark.parametrize(
    ("every", "round_s", "save_s", "saves"),
    [
        (10, 0.01, 0.05, 100),  # cheap
        (10, 1, 0.5, 100),
        (10, 1, 2, 25),  # 5 %
        (10, 1, 100, 2),  # ten minutes
        (20, 1, 2, 50),  # as the job says
    ],
)
async def test_only_costly_checkpoints_of_the_default_are_further_apart(
    checkpoints, every, round_s, save_s, saves
):
    made, learner = checkpoints("linear", every)
    learner.save_s = save_s
    for round in range(1, 1001):
        await trio.sleep(round_s)
        await made.end_round(round)
    assert learner.saved == saves
