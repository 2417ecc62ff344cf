"""When checkpoints are saved; what is in them is tested with the learner."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio

from daemon.job.life import TRAINING
from daemon.job.processes.learner_process import LearnerDied, LearnerFailed
from daemon.job.processes.pending_files import PendingFiles
from daemon.job.round.checkpoints import MAX_LOST_S, Checkpoints
from daemon.job.state.progress import Checkpoint, Position, Progress
from daemon.job.state.status_keeper import StatusKeeper
from learner.job.settings import Job, Model, Training
from learner.protocol.messages import CheckpointSaved, FileChecked, SaveCheckpoint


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
        return Checkpoints(local, learner, PendingFiles(None, learner, None), job=job), learner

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


class SlowDisk:
    """A learner whose checkpoints of 3 GB are pending for 30 s."""

    def __init__(self, error=None):
        self.error = error
        self.complete_at = 0.0

    async def call(self, command, answer):
        await trio.lowlevel.checkpoint()
        left_s = self.complete_at - trio.current_time()
        if isinstance(command, SaveCheckpoint):
            assert left_s <= 0
            self.complete_at = trio.current_time() + 30
            return CheckpointSaved("", 7, 0.0, pending=1), b""
        if self.error and left_s <= 0:
            raise self.error
        return FileChecked(round((30 - left_s) * 10**8), 3 * 10**9, left_s <= 0), b""


@asynccontextmanager
async def with_slow_disk(error=None):
    """Yield the checkpoints, what is shown of them, the events, and the status's reasons."""
    progress = Progress(position=Position(round=1), checkpoint=Checkpoint(round=0))
    events = []
    reasons = []
    local = SimpleNamespace(
        progress=progress,
        rounds=SimpleNamespace(hurry=lambda: None),
        report=lambda kind, data: events.append(kind),
    )
    status = StatusKeeper(
        progress, reword=lambda reason: reason, on_change=lambda _, new: reasons.append(new.reason)
    )
    learner = SlowDisk(error)
    async with trio.open_nursery() as nursery:
        files = PendingFiles(status, learner, nursery)
        with status.doing(TRAINING):
            yield (
                Checkpoints(local, learner, files, job=Job()),
                progress.checkpoint,
                events,
                reasons,
            )
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("error", [None, LearnerFailed("disk", "the disk is full")])
async def test_a_pending_checkpoint_counts_only_when_it_is_complete(clock, error):
    async with with_slow_disk(error) as (made, shown, events, _):
        await made.save(in_background=True)
        await trio.sleep(29)
        assert (shown.round, made.is_due(Training().checkpoint_every)) == (0, False)
        await trio.sleep(2)
        assert (shown.round, events) == ((0, ["checkpoint.failed"]) if error else (7, []))


async def test_the_next_checkpoint_waits_for_the_outcome_of_a_pending_one(clock):
    async with with_slow_disk() as (made, shown, _, _):
        await made.save(in_background=True)
        await made.save(in_background=True)
        assert shown.round == 7


async def test_the_status_shows_each_tenth_of_a_checkpoint_that_is_awaited(clock):
    async with with_slow_disk() as (made, shown, _, reasons):
        await made.save()
        assert shown.round == 7
        lines = [f"writing a checkpoint: {percent} % of 3.0 GB" for percent in range(0, 100, 10)]
        assert list(map(str, reasons)) == ["", *lines, ""]


async def test_a_checkpoint_whose_learner_dies_does_not_pass_as_saved(clock):
    async with with_slow_disk(LearnerDied("killed by SIGKILL")) as (made, shown, _, _):
        with pytest.raises(LearnerDied):
            await made.save()
        assert shown.round == 0
