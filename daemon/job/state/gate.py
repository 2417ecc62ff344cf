"""What may leave this peer in a job: blobs by stream, notes by kind, its own notices by topic.

Every note passes `LocalPeer.send`, and every blob of a run `LocalJob.provide`. Both ask the gate.

Rules kept here:
- a way is closed unless it is in ANY_JOB, or the exchange of the current run declares it. So a new
  stream, note or topic reaches no peer until somebody has decided what it reveals;
- what an exchange declares is open for its own run only, not for an earlier one that is ending;
- other members' notices are passed on whatever their topic: they have left their authors already;
- a page of notices passes if each of them does. It has none of this peer's own, which the record of
  what was sent would miss. `notice_transfer` asks the gate for each notice before it offers its id;
- in a closed study, all that is about a run goes only from site to site. Other members get the job
  itself, and its author's orders.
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
    topics: tuple[str, ...] = ()  # their names; see `daemon.job.state.topics`

    def __add__(self, other: AllowedMessages) -> AllowedMessages:
        return AllowedMessages(
            self.streams + other.streams, self.notes + other.notes, self.topics + other.topics
        )


# None of these has values of a peer's own model or update. `Shared` and some topics have figures of
# its model or records, within its owner's limits.
ANY_JOB = AllowedMessages(
    # The job's columns, its pretrained base, and the names and shapes of tensors.
    streams=("columns", "base", "tensors"),
    notes=(JobState, JobRequest, JobOffer, TrainState, Shared, NoticeOffer, NoticeRequest),
    topics=tuple(name for name, topic in TOPICS.items() if not topic.needs_exchange),
)


def is_for_all_members(note: Note) -> bool:
    """Whether members outside a closed study may send and get a message."""
    if isinstance(note, Notice):
        return not note.run or note.topic in (ORDER.name, MERGE.name)
    return isinstance(note, (JobState, JobRequest, JobOffer, NoticeOffer, NoticeRequest))


class Gate:
    """The open ways of one job at this peer."""

    def __init__(self, is_recipient: Callable[[str], bool] = lambda peer: True) -> None:
        """`is_recipient` says whether a member may get what is about the current run."""
        self._is_recipient = is_recipient
        self._kept_out: set[str] = set()
        self._run, self._ways = "", ANY_JOB

    def begin_run(self, run: str, ways: AllowedMessages) -> None:
        """Open the `ways` of this run's exchange, and close those of the run before."""
        self._run, self._ways = run, ANY_JOB + ways

    def passes_blob(self, run: str, stream: str) -> bool:
        """Whether a neighbour may fetch from this stream."""
        return stream.partition(" ")[0] in self._open_in(run).streams

    def passes_note(self, note: Note, *, me: str) -> bool:
        """Whether a neighbour may get this message from the peer with the id `me`."""
        ways = self._open_in(getattr(note, "run", ""))
        if isinstance(note, Notice):
            return note.peer != me or note.topic in ways.topics
        if isinstance(note, NoticePage):
            return all(notice.peer != me for notice in note.notices if notice)
        return type(note) in ways.notes

    def may_fetch(self, peer: str, stream: str) -> bool:
        """Whether this member is a recipient of a stream. The columns are a part of the job."""
        return stream == "columns" or self._is_recipient(peer)

    def may_receive(self, peer: str, note: Note) -> bool:
        """Whether this member is a recipient of a message."""
        if isinstance(note, NoticePage):
            return all(self.may_receive(peer, notice) for notice in note.notices if notice)
        if is_for_all_members(note):
            return True
        if isinstance(note, Notice) and note.run != self._run:
            return False  # it has overtaken its job, which may be a closed study
        if self._is_recipient(peer):
            return True
        self._kept_out.add(peer)
        return False

    def newly_admitted(self) -> set[str]:
        """Return, once, the recipients from which messages were kept while they were none."""
        admitted = set(filter(self._is_recipient, self._kept_out))
        self._kept_out -= admitted
        return admitted

    def is_outdated(self, note: Note) -> bool:
        """Whether a message belongs to an earlier run. One that is ending still has a few."""
        return getattr(note, "run", "") not in ("", self._run)

    def _open_in(self, run: str) -> AllowedMessages:
        return self._ways if run == self._run else ANY_JOB
