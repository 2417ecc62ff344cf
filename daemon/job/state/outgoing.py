"""Builds this peer's `TrainState`, and tells what an outgoing note reveals of its model or data.

The functions have no I/O: `LocalPeer.send` sends the notes, and enters those that reveal something
into the owner's log of what was sent (`SentLog`).
"""

from __future__ import annotations

from daemon.job.life import State
from daemon.job.state.messages import (
    STALLED,
    JobOffer,
    MergeStep,
    Note,
    Notice,
    Shared,
    TrainState,
)
from daemon.job.state.progress import Progress
from daemon.job.state.topics import topic_named
from learner.job.sizes import about


def train_state_of(progress: Progress) -> TrainState:
    """Build this peer's state of training; `TrainState` explains each field. Until the learner has
    loaded its data and model, the round is 0.
    """
    position = progress.position
    if not progress.is_ready:
        return TrainState(
            run=progress.run,
            state=progress.state.value,
            round=0,
            layout="",
            layout_text="",
            samples=0,
            trained=position.earlier,
            freezing=progress.model.freezing,
        )
    stall = progress.health.stall
    # After a network split, peers may jump back to the round of a larger group. A peer that is
    # behind after a stall or a pause reports a group of one, so that the others do not follow it.
    group_size = position.group_size
    if position.has_dropped_out:
        group_size = min(group_size, 1.0)
    trained = position.round + position.earlier  # the rounds of this run and of earlier runs
    return TrainState(
        run=progress.run,
        state=STALLED if stall is not None and stall.is_skipped else progress.state.value,
        round=position.round,
        layout=progress.model.layout,
        layout_text=progress.model.layout_text,
        # `about` rounds the number. With differential privacy, it is not sent at all.
        samples=0 if progress.is_private else about(progress.data.samples),
        trained=trained,
        training=position.training,
        company=group_size,
        facts=progress.data.inputs_digest,
        preparation=progress.data.preparation,
        depends_on_preparation=progress.data.depends_on_preparation,
        frozen=progress.model.frozen,
        large_frozen=progress.model.large_frozen,
        freezing=progress.model.freezing,
        has_converted_colours=progress.data.has_converted_colours,
        meaning=progress.data.meaning,
        is_spent=position.is_spent,
        fetched_bytes=progress.start.fetched_bytes if progress.state is State.BOOTSTRAPPING else 0,
        first_sha256="" if trained else progress.start.first_sha256,
    )


def has_own_metrics(note: Note, me: str) -> bool:
    """Whether a note has metrics of this peer's model or records. `me` is this peer's id."""
    if isinstance(note, Notice):
        return note.peer == me and bool(note.text) and topic_named(note.topic).reveals_metrics
    return isinstance(note, (Shared, MergeStep))


def revealed_by(note: Note, me: str, *, is_leader: bool) -> str | None:
    """Return the word under which `SentLog` lists a note; None if the note reveals nothing."""
    match note:
        case Shared():
            return "metrics"
        # In the merge, peers compare a few numbers from their models.
        case MergeStep():
            return "sketch"
        case Notice() if has_own_metrics(note, me):
            return note.topic
        # A job's description of the columns may contain statistics of this peer's data.
        case JobOffer() if is_leader:
            return "job"
        case _:
            return None
