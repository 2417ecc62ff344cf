"""An allowlist of the messages of a job that may leave this peer, to protect the owner's data.

A blob is allowed by the name of its stream, a note by its class, and this peer's own notices by
their topic. Every note passes `LocalPeer.send`, and every blob of a run `LocalJob.provide`. Both
ask the `Gate` two questions: whether the run allows this kind of message (`passes_note`,
`passes_blob`), and whether this member may get it (`may_receive`, `may_fetch`).

Rules kept here:
- a stream, note or topic is forbidden unless it is in ANY_JOB, or the current run's exchange
  declares it. So a new one reaches no peer until a developer has decided what it reveals;
- what a run declares is allowed only in that run, and not in an earlier run that is still ending;
- other members' notices are passed on whatever their topic: they have left their authors already;
- a batch of notices (`NoticePage`) passes if each of its notices does. It must not contain this
  peer's own notices, because the owner's log of sent messages would miss them;
- in a closed study, messages about a run go only from site to site. Other members get only the job
  itself, and the leader's orders.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from daemon.job.state.messages import (
    JobOffer,
    JobRequest,
    JobState,
    Note,
    Notice,
    NoticeOffer,
    NoticePage,
    NoticeRequest,
    Shared,
    TrainState,
)
from daemon.job.state.topics import MERGE, ORDER, TOPICS


@dataclass(frozen=True, slots=True)
class AllowedMessages:
    """Messages that may leave a peer. A stream is named by its first word."""

    streams: tuple[str, ...] = ()
    notes: tuple[type[Note], ...] = ()
    topics: tuple[str, ...] = ()  # by name

    def __add__(self, other: AllowedMessages) -> AllowedMessages:
        return AllowedMessages(
            self.streams + other.streams, self.notes + other.notes, self.topics + other.topics
        )


# The messages that every job may send. None of them contains values of a peer's model or update.
# The note `Shared` and some topics contain metrics of its model or data, if its owner allows that.
ANY_JOB = AllowedMessages(
    # The job's columns, its pretrained base, and the names and shapes of tensors.
    streams=("columns", "base", "tensors"),
    notes=(JobState, JobRequest, JobOffer, TrainState, Shared, NoticeOffer, NoticeRequest),
    topics=tuple(name for name, topic in TOPICS.items() if not topic.needs_exchange),
)


def is_for_all_members(note: Note) -> bool:
    """Whether members outside a closed study may send and get a message."""
    if isinstance(note, Notice):  # one that is about no run, or an order
        return not note.run or note.topic in (ORDER.name, MERGE.name)
    return isinstance(note, (JobState, JobRequest, JobOffer, NoticeOffer, NoticeRequest))


class Gate:
    """Checks each outgoing message of one job."""

    def __init__(self, is_recipient: Callable[[str], bool] = lambda peer: True) -> None:
        """`is_recipient` returns whether a member may get messages about the current run."""
        self._is_recipient = is_recipient
        self._kept_out: set[str] = set()  # members that were refused a note as non-recipients
        self._run = ""
        self._allowed = ANY_JOB

    def begin_run(self, run: str, allowed: AllowedMessages) -> None:
        """Allow the messages of this run's exchange, in place of the previous run's messages."""
        self._run = run
        self._allowed = ANY_JOB + allowed

    def passes_blob(self, run: str, stream: str) -> bool:
        return stream.partition(" ")[0] in self._allowed_in(run).streams

    def passes_note(self, note: Note, *, me: str) -> bool:
        """`me` is this peer's id."""
        allowed = self._allowed_in(getattr(note, "run", ""))
        if isinstance(note, Notice):
            return note.peer != me or note.topic in allowed.topics
        if isinstance(note, NoticePage):
            return all(notice.peer != me for notice in note.notices if notice)
        return type(note) in allowed.notes

    def may_fetch(self, peer: str, stream: str) -> bool:
        # The description of the data's columns belongs to the job itself, which all members get.
        return stream == "columns" or self._is_recipient(peer)

    def may_receive(self, peer: str, note: Note) -> bool:
        if isinstance(note, NoticePage):
            return all(self.may_receive(peer, notice) for notice in note.notices if notice)
        if is_for_all_members(note):
            return True
        if isinstance(note, Notice) and note.run != self._run:
            return False  # the notice has arrived before its job, which may be a closed study
        if self._is_recipient(peer):
            return True
        self._kept_out.add(peer)
        return False

    def newly_admitted(self) -> set[str]:
        """Return the members that were refused notes and have become recipients since, so that the
        caller can send what they have missed. Each is returned once."""
        admitted = set(filter(self._is_recipient, self._kept_out))
        self._kept_out -= admitted
        return admitted

    def is_outdated(self, note: Note) -> bool:
        """Whether a note belongs to another run, so that its refusal needs no warning."""
        return getattr(note, "run", "") not in ("", self._run)

    def _allowed_in(self, run: str) -> AllowedMessages:
        return self._allowed if run == self._run else ANY_JOB
