"""Defines the states of a job at one peer, and computes the current one.

No code sets the state. `status_of` computes it from four inputs, and the first that applies wins:

    input      given by         states
    obstacle   the supervisor   off, idle, stopped; failed (a refused job); starting (its base is
                                on the way); finished (its learner has made room for another job)
    pause      the training     paused
    failure    the supervisor   failed; starting (a learner has died, and the next one follows)
    activity   the training     starting, no script, bootstrapping, waiting, training, finished,
                                finished alone; failed (until the owner has mended the cause)

Without I/O. `daemon.job.state.status_keeper` holds the inputs, and publishes the result.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass
from functools import cached_property

from gossipd.messages import NO_MESSAGE, Message


class State(enum.StrEnum):
    """The state of a job at one peer. The control API and the notes use these words.

    The properties are cached, because each round reads them often.
    """

    OFF = "off"  # this peer starts no learner for any job
    IDLE = "idle"  # there is no job for this peer
    STARTING = "starting"  # the job, its data and its model are being loaded
    BOOTSTRAPPING = "bootstrapping"  # this peer takes the model of its neighbours
    WAITING = "waiting"  # this peer waits for other peers
    TRAINING = "training"
    PAUSED = "paused"  # the learner stands still, and keeps its model
    STOPPED = "stopped"  # the learner has ended, or may not start
    FINISHED = "finished"
    FINISHED_ALONE = "finished alone"  # the last rounds mixed with no other peer
    FAILED = "failed"
    NO_SCRIPT = "no script"  # the learner waits for a training script

    @cached_property
    def is_active(self) -> bool:
        """Whether the peer will do its next round.

        A waiting peer counts too. If it waits for `training.min_peers`, it starts as soon as the
        last peer appears, so the others must not start without it.
        """
        return self in (State.TRAINING, State.WAITING)

    @cached_property
    def takes_part(self) -> bool:
        """Whether the peer is active, or will be as soon as it has its neighbours' model."""
        return self.is_active or self is State.BOOTSTRAPPING

    @cached_property
    def is_under_way(self) -> bool:
        """Whether the peer takes part, or will as soon as it has loaded the job."""
        return self.takes_part or self is State.STARTING

    @cached_property
    def is_finished(self) -> bool:
        """Whether the run has ended here, with or without the others."""
        return self in (State.FINISHED, State.FINISHED_ALONE)

    @cached_property
    def is_ready(self) -> bool:
        """Whether the peer has finished, is active, or only waits for its neighbours' model."""
        return self.takes_part or self.is_finished

    @cached_property
    def can_mix(self) -> bool:
        """Whether the peer is active or has finished. It then counts towards `min_peers`."""
        return self.is_active or self.is_finished

    @cached_property
    def has_joined(self) -> bool:
        """Whether the network has accepted the peer's model, or that of its script."""
        return self.is_active or self.is_finished or self is State.PAUSED

    @cached_property
    def gives_model(self) -> bool:
        """Whether neighbours can start from the peer's model. A peer whose script is gone still has
        that script's model.
        """
        return self.has_joined or self is State.NO_SCRIPT

    @cached_property
    def lacks_model(self) -> bool:
        """Whether a running learner has no model or message of the run to give."""
        return self in (State.STARTING, State.BOOTSTRAPPING, State.FAILED)

    @cached_property
    def is_halted(self) -> bool:
        """Whether the job gets no working learner until something changes."""
        return self in (State.OFF, State.STOPPED, State.FAILED)

    @cached_property
    def is_at_rest(self) -> bool:
        """Whether no learner has work to do."""
        return self.is_finished or self in (State.OFF, State.IDLE, State.STOPPED)

    @cached_property
    def needs_repair(self) -> bool:
        """Whether the job has work to do, and a fault keeps it from that."""
        return self in (State.FAILED, State.NO_SCRIPT)

    @cached_property
    def expects_rounds(self) -> bool:
        """Whether rounds should follow each other: there is a job, and the owner lets it run."""
        return self.is_under_way or self.needs_repair


@dataclass(frozen=True, slots=True)
class Status:
    """A job's state, with its reasons.

    - `reason`: why the job is in this state, for the owner.
    - `reason_code`: a short code for the other members (`learner.job.reasons`); '' for none.
    - `gives_way`: true if the job waits for an action of people, and lets another job of this peer
      train meanwhile.
    """

    state: State
    reason: Message = NO_MESSAGE
    reason_code: str = ""
    gives_way: bool = False


@dataclass(frozen=True, slots=True)
class Activity:
    """What the training does or waits for. `is_first` is true for a new learner's first activity,
    before it has made any progress.
    """

    state: State
    reason: Message | str = ""
    is_first: bool = False
    reason_code: str = ""  # for the other members, if the state's usual one says too little


@dataclass(frozen=True, slots=True)
class Failure:
    """How the last learner has ended. `may_recur` is true if the next learner will probably fail
    too.
    """

    status: Status
    may_recur: bool = False


LAUNCHING = Activity(State.STARTING, is_first=True)
STARTING = Activity(State.STARTING)
BOOTSTRAPPING = Activity(State.BOOTSTRAPPING)
TRAINING = Activity(State.TRAINING)


def status_of(
    obstacle: Status | None, failure: Failure | None, pause: str, activity: Activity | None
) -> Status | None:
    """Compute a job's status. `pause` says who has paused the training ("by …") once it stands
    still, and is '' otherwise.

    Returns None if no input applies. That happens between two learners, and the last status then
    stays until the supervisor has decided what follows.
    """
    if obstacle is not None:
        return obstacle
    if pause:
        return Status(State.PAUSED, Message(pause))
    # A failure is shown until the next learner has an activity. One that may recur stays during
    # that learner's first activity too, or else a series of restarts would hide it.
    if failure is not None and (activity is None or (failure.may_recur and activity.is_first)):
        return failure.status
    if activity is not None:
        return Status(activity.state, Message.of(activity.reason), activity.reason_code)
    return None
