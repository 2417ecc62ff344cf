"""Which input decides a job's status, and what clients see of the scopes of activities."""

import pytest
import trio

from daemon.job.life import (
    BOOTSTRAPPING,
    LAUNCHING,
    STARTING,
    TRAINING,
    Activity,
    Failure,
    State,
    Status,
    status_of,
)
from daemon.job.state.progress import Progress
from daemon.job.state.status_keeper import NEW_JOB, StatusKeeper
from gossipd.messages import Message

STOPPED = Status(State.STOPPED, Message("by this peer's owner"), "stopped")
FAILED = Status(State.FAILED, Message("the file is unreadable"), "unreadable")
PAUSED = Status(State.PAUSED, Message("by a"))
ONCE = Failure(FAILED)
RECURRING = Failure(FAILED, may_recur=True)


@pytest.mark.parametrize(
    ("obstacle", "failure", "pause", "activity", "status"),
    [
        (None, None, "", None, None),
        (STOPPED, None, "", None, STOPPED),
        (STOPPED, RECURRING, "by a", LAUNCHING, STOPPED),
        (None, None, "by a", TRAINING, PAUSED),
        (None, RECURRING, "by a", LAUNCHING, PAUSED),
        (None, ONCE, "", None, FAILED),
        (None, ONCE, "", LAUNCHING, Status(State.STARTING)),
        (None, RECURRING, "", None, FAILED),
        (None, RECURRING, "", LAUNCHING, FAILED),
        (None, RECURRING, "", STARTING, Status(State.STARTING)),
        (None, None, "", Activity(State.WAITING, "for b"), Status(State.WAITING, Message("for b"))),
    ],
)
def test_the_first_input_that_applies_decides(obstacle, failure, pause, activity, status):
    assert status_of(obstacle, failure, pause, activity) == status


@pytest.mark.parametrize(
    ("name", "states"),
    [
        ("is_active", "waiting, training"),
        ("takes_part", "bootstrapping, waiting, training"),
        ("is_under_way", "starting, bootstrapping, waiting, training"),
        ("is_finished", "finished, finished alone"),
        ("is_ready", "bootstrapping, waiting, training, finished, finished alone"),
        ("has_joined", "waiting, training, paused, finished, finished alone"),
        ("gives_model", "waiting, training, paused, finished, finished alone, no script"),
        ("lacks_model", "starting, bootstrapping, failed"),
        ("is_halted", "off, stopped, failed"),
        ("is_at_rest", "off, idle, stopped, finished, finished alone"),
        ("needs_repair", "failed, no script"),
        ("expects_rounds", "starting, bootstrapping, waiting, training, failed, no script"),
    ],
)
def test_the_states_with_a_property(name, states):
    assert ", ".join(state for state in State if getattr(state, name)) == states


@pytest.fixture
def published():
    return []


@pytest.fixture
def progress():
    return Progress()


@pytest.fixture
def keeper(progress, published):
    return StatusKeeper(
        progress,
        reword=lambda reason: reason,
        on_change=lambda before, status: published.append(status.state),
    )


def test_the_end_of_a_scope_restores_the_outer_activity(keeper, published):
    with keeper.doing(TRAINING):
        with keeper.doing(BOOTSTRAPPING):
            pass
        with keeper.doing(None) as scope:
            scope.hold("by a")
    assert published == ["training", "bootstrapping", "training", "paused", "training"]


def test_the_stage_can_change_unseen_below_another_activity(keeper, published):
    with keeper.doing(STARTING) as stage, keeper.doing(BOOTSTRAPPING):
        stage.change(TRAINING)
    assert published == ["starting", "bootstrapping", "training"]


def test_outer_activities_do_not_pass_by_when_a_learner_fails(keeper, published):
    with pytest.raises(OSError, match="full"), keeper.doing(STARTING), keeper.doing(TRAINING):
        raise OSError("full")
    keeper.on_failure(ONCE)
    assert published == ["starting", "training", "failed"]


def test_a_failure_does_not_return_once_a_learner_has_got_further(keeper, published):
    keeper.on_failure(RECURRING)
    with keeper.doing(LAUNCHING) as stage:
        assert published == ["failed"]
        stage.change(TRAINING)
    with keeper.doing(LAUNCHING):
        assert published == ["failed", "training", "starting"]


def test_the_tasks_of_the_last_run_do_not_show_in_a_new_one(keeper, progress):
    with keeper.doing(STARTING) as stage:
        keeper.begin_run()
        stage.change(TRAINING)
    assert progress.status == NEW_JOB


def test_a_peer_without_a_learner_stays_off(keeper, progress, published):
    keeper.never_runs(Status(State.OFF))
    keeper.begin_run()
    assert (progress.state, published) == ("off", [])


async def test_a_cancelled_remark_goes_without_being_published(keeper, progress, published):
    with keeper.doing(TRAINING):
        with trio.CancelScope() as scope, keeper.remarking() as remark, keeper.doing(BOOTSTRAPPING):
            remark("writing")
            published.clear()
            scope.cancel()
            await trio.lowlevel.checkpoint()
        assert (published, progress.status) == ([], Status(State.BOOTSTRAPPING))


def test_a_remark_that_fails_goes_and_shows_no_outer_activity(keeper, progress, published):
    def write():
        with keeper.remarking() as remark, keeper.doing(BOOTSTRAPPING):
            remark("writing")
            raise OSError

    with keeper.doing(TRAINING):
        with pytest.raises(OSError):
            write()
        assert (published[-1], str(progress.reason)) == (State.BOOTSTRAPPING, "")
