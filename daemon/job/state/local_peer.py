"""Defines `LocalPeer`, the state that all tasks of one job share: this peer's progress, what the
neighbours have reported, and the owner's decisions. Throughout `daemon.job`, it is called `local`.

Tasks do not call each other when this state changes. The writer calls `touch`, and each reader
waits in a loop on `changed` or `news`, and then reads the state again.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterable
from typing import Any

import msgspec
import trio

from daemon.events import EventLog
from daemon.job.life import State, Status
from daemon.job.members import Members
from daemon.job.state.approved_members import MemberApprovals, able_to_sum
from daemon.job.state.closed_group import ClosedGroup
from daemon.job.state.contribution import Contribution
from daemon.job.state.gate import Gate
from daemon.job.state.group import Group
from daemon.job.state.messages import (
    NOTES,
    STALLED,
    STATEMENTS_SINCE,
    JobOffer,
    JobState,
    MergeStep,
    Note,
    Notice,
    Shared,
    TrainState,
)
from daemon.job.state.neighbours import View
from daemon.job.state.progress import Progress
from daemon.job.state.run_table import RunTable
from daemon.job.state.site_sizes import SiteSizes
from daemon.job.state.sites import Sites
from daemon.job.state.status_keeper import Scope, StatusKeeper
from daemon.job.state.timeline import NOT_WATCHED, Timeline
from daemon.job.state.topics import topic_named
from daemon.job.state.trust import Trust
from daemon.job_commands import text_with_job, with_job
from daemon.storage.job_store import JobStore
from daemon.storage.rounds import RoundLog
from daemon.storage.sent import SentLog
from daemon.storage.store import PrivateSteps, StoreFailed
from gossipd.messages import NO_MESSAGE
from gossipd.tasks.withholding import MIN_RECORDS, TRAINING_LOSS, why_withheld
from learner.job.settings import Job
from learner.job.sizes import about
from learner.protocol.messages import Judged
from overlay.transfer.data_link import Blob
from overlay.wire.records import State as MemberState

log = logging.getLogger("gossipd.train")

MAX_NAMED = 3  # members in a sentence
SHARE_S = 2.0  # between two messages with metrics
# A task in the background reads all members, or their notices, when it wakes. In a larger network
# than the largest secure sum, it lets news gather first, so that its share of the CPU stays level.
MAX_PROMPT_MEMBERS = 16
GATHER_PER_MEMBER_S = 0.002  # a guess, far above what these tasks take for a member
MAX_GATHER_S = 1.0  # an owner's commands wait as long


class PlannedSteps(dict[str, PrivateSteps]):
    """The private steps that running jobs will still take, by run. One job plans at a time."""

    def __init__(self) -> None:
        super().__init__()
        self.lock = trio.Lock()


class LocalPeer:
    """One peer's state of training, for its neighbours and its owner."""

    claim_spread_s = 0.5  # the time until all peers know which part of the data this peer claims

    def __init__(
        self,
        overlay: Group,
        store: JobStore,
        events: EventLog,
        sent: SentLog,
        planned_steps: PlannedSteps,
        timeline: Timeline = NOT_WATCHED,
    ) -> None:
        """The last three are the owner's, and the same in all jobs of a peer."""
        self.closed_group = ClosedGroup(overlay, lambda names: self.sites.members_of_all(names))
        self.overlay: Group = self.closed_group
        self.store = store
        self.events = events
        self.trust = Trust(store, self.report)
        self.view = View(self.ignores, trio.current_time)
        self.progress = Progress()
        self.status = StatusKeeper(
            self.progress,
            reword=lambda reason: with_job(reason, self.added_name),
            on_change=self._on_status,
        )
        self.doing = self.status.doing
        self.gate = Gate(self.is_recipient)
        self.contribution = Contribution(store, self._sees_older_trainer)
        self.run_table = RunTable(store)
        self.approvals = MemberApprovals(store, self.able_to_sum)
        self.rounds = RoundLog(store, self.report)
        self.sent = sent
        self.planned_steps = planned_steps
        self.timeline = timeline
        # The neighbours that have returned this peer's own notices since their link came up.
        self.greeted_by: set[str] = set()
        self.added_name = ""  # of an added job, which the commands in its advice need as --job
        self.paused = False  # the owner has paused training
        # Who has paused or stopped the job at all peers, or '' (`daemon.job.posting.orders`).
        self.paused_for_all = ""
        self.stopped_for_all = ""
        self.merges_for_all = False  # whether the author wants one model at the end
        self.members = Members()  # what they do in this run (`daemon.job.posting.member_watch`)
        # By member: the experiment in which a first round has waited for its script in vain.
        self.waited_in_vain: dict[str, int] = {}
        self.sites = Sites(overlay, store, self.remember)
        self.sizes = SiteSizes()
        self.notice_authors = 0  # the members of which this job has notices
        # By neighbour: the Trio time before which no job offers it more notices.
        self.notice_turns: dict[str, float] = {}
        # Of this job's blobs. One counts as a whole when it is handed to a link, and a received
        # message in the round that it is for, whenever it has travelled.
        self.bytes_sent = 0
        self.bytes_received = 0
        self.influence: dict[str, Judged] = {}  # what each neighbour's model does to this peer's
        self.shares_metrics = False  # with neighbours
        self.min_records = MIN_RECORDS  # a shared metric must rest on so many records
        self._shared_at = -SHARE_S
        self._changed = trio.lowlevel.ParkingLot()
        self._news = trio.lowlevel.ParkingLot()

    @property
    def pause(self) -> str:
        """Who has paused training here ("by …"), '' if it is not paused."""
        return "by this peer's owner" if self.paused else self.paused_for_all

    @property
    def is_outside(self) -> bool:
        """Whether the job is a closed study, and this peer is none of its sites."""
        return self.closed_group.is_closed and not self.closed_group.admits(self.overlay.my_id)

    @property
    def network_size(self) -> int:
        """The number of live members, or of those with notices if they are more."""
        return max(self.overlay.members.live_count, self.notice_authors)

    def is_recipient(self, peer: str) -> bool:
        """Whether a neighbour may get what is about the current run."""
        group = self.closed_group
        if not group.is_closed:
            return True
        return group.admits(peer) and not group.is_too_old(peer) and not self.is_outside

    def ignores(self, peer: str) -> bool:
        """Whether a member's part in training is not used: it is blocked, or outside the study."""
        return self.trust.blocks(peer) or not self.closed_group.admits(peer)

    # Waiting for changes.

    async def changed(self) -> None:
        """Wait until anything here changes, including each message of a round."""
        await self._changed.park()

    async def news(self) -> None:
        """Wait for *news*: any change except the routine messages of a round.

        Background tasks use this in place of `changed`, which would wake them several times a
        round. In a large network it returns a little later, so that one pass handles many
        changes."""
        await self._news.park()
        if self.network_size > MAX_PROMPT_MEMBERS:
            await trio.sleep(min(self.network_size * GATHER_PER_MEMBER_S, MAX_GATHER_S))

    async def wait_while_paused(self, scope: Scope) -> None:
        """Wait until training may go on. The state stays `paused` until `scope` changes or ends."""
        while pause := self.pause:
            scope.hold(pause)
            await self.changed()

    def touch(self) -> None:
        """Announce a change: wake all tasks that wait in `changed` or `news`."""
        self._changed.unpark_all()
        self._news.unpark_all()

    def touch_round(self) -> None:
        """Wake only the tasks that wait in `changed`, because a round's message has arrived or
        failed."""
        self._changed.unpark_all()

    def name_of(self, peer: str) -> str:
        """A member's name for people and their commands: its site, or else the name that it has
        chosen. The beginning of its id if it has none, or if another live member has the same, as
        machines from one image do."""
        return self.sites.name_of(peer)

    def names_of(self, peers: Iterable[str]) -> str:
        """Name some members in a sentence: 'a, b, c and 2 more'."""
        names = sorted(map(self.name_of, peers))
        text = ", ".join(names[:MAX_NAMED])
        return f"{text} and {len(names) - MAX_NAMED} more" if len(names) > MAX_NAMED else text

    def other_learners(self) -> set[str]:
        """Return the other live members with a learner for this job, unless they are blocked."""
        learners = {record.peer_id for record in self.overlay.members.live() if record.learner}
        return {peer for peer in learners - {self.overlay.my_id} if not self.trust.blocks(peer)}

    def ends_with_merge(self, job: Job) -> bool:
        """Whether the job or an order of its author asks for the merge."""
        if job.training.mode == "async":  # releases that gave no order have ignored the setting
            return job.merges and self.merges_for_all
        is_ordered = self.merges_for_all and not job.training.merge
        return job.merges or (job.can_merge and is_ordered)

    def trainers(self) -> int:
        """An estimate of the live members that train or will train soon, including this peer.

        A neighbour counts if its learner is ready. Other members and blocked neighbours count if
        their member record says that they have a learner, and their protocol version is supported,
        but not while they prepare their records for a pretrained base.
        """
        links = self.overlay.links
        return self._count(lambda peer: peer not in links or self.view.is_ready(peer))

    def ready_trainers(self) -> int:
        """Count the `trainers` that are known to be ready for this run, and have its model. They
        count for `min_peers`."""
        unlinked = self.members.ready - self.overlay.links.keys() - self.members.interrupted.keys()
        linked = {
            peer
            for peer, state in self.view.states().items()
            if state.run == self.progress.run and state.life.can_mix
        }
        return self._count(lambda peer: peer in linked or peer in unlinked)

    def fetching(self) -> dict[str, int]:
        """Return the neighbours that fetch this run's model, with the bytes that they have."""
        return {
            peer: state.fetched_bytes
            for peer, state in self.view.states().items()
            if state.run == self.progress.run
            and state.life is State.BOOTSTRAPPING
            and peer in self.overlay.links
        }

    def reports_ready(self, peer: str) -> bool:
        """Whether a neighbour has said that it is ready for this run."""
        state = self.view.state(peer)
        return state is not None and state.run == self.progress.run and self.view.is_ready(peer)

    def _count(self, is_ready: Callable[[str], bool]) -> int:
        """Count this peer, the other learners that are ready or blocked, and the members that have
        left after their scripts ended."""
        overlay = self.overlay
        learners = {record.peer_id for record in overlay.members.live() if record.learner}
        learners -= {overlay.my_id, *(conflict.peer for conflict in overlay.version_conflicts())}
        learners -= self.members.preparing
        others = sum(is_ready(peer) or self.trust.blocks(peer) for peer in learners)
        return 1 + self.members.ended_and_left + others

    def _sees_older_trainer(self) -> bool:
        overlay = self.overlay
        run = self.progress.run
        return any(
            peer in overlay.links
            and overlay.version_of(peer) < STATEMENTS_SINCE
            and (state.run == run and state.life.gives_model)
            for peer, state in self.view.states().items()
        )

    def able_to_sum(self) -> frozenset[str]:
        """Return the members that could be in a secure sum of this job now."""
        return able_to_sum(self.overlay)

    def version_conflict(self) -> str:
        """Which training member cannot link because of its protocol version, and which peer to
        upgrade; '' if there is none."""
        learners = {record.peer_id for record in self.overlay.members.live() if record.learner}
        for conflict in self.overlay.version_conflicts():
            if conflict.peer in learners:
                return f"{conflict.found}: {conflict.remedy}"
        return ""

    def others(self) -> int:
        """How many other peers of the network train, or would if they were not away."""
        return sum(
            member.record.learner and member.state not in (MemberState.LEFT, MemberState.REVOKED)
            for member in self.overlay.members.members()
            if member.record.peer_id != self.overlay.my_id
        )

    def have_too_few_updates(self, needed: int) -> bool:
        """Whether so many members are spent or have finished that no round can have `needed`
        updates any more, even if all return that are away."""
        run = self.progress.run
        is_live = self.overlay.members.is_live
        spent = sum(
            state.run == run and (state.is_spent or state.state == "finished") and is_live(peer)
            for peer, state in self.view.states().items()
        )
        if self.progress.position.is_spent:
            spent += 1
        return bool(spent or self.members.ended_and_left) and 1 + self.others() - spent < needed

    # Events, and messages to neighbours.

    def report(self, kind: str, data: dict[str, Any]) -> None:
        """Record an event and wake waiting tasks."""
        if isinstance(reason := data.get("reason"), str):
            data = data | {"reason": text_with_job(reason, self.added_name)}
        self.events.report(kind, data)
        self.touch()

    def send(self, peer: str, note: Note) -> None:
        """Send a message to a neighbour. Blocked neighbours get no messages about jobs."""
        if self.trust.blocks(peer) and isinstance(note, (JobState, JobOffer)):
            return
        if not self.gate.may_receive(peer, note):
            return
        if not self.gate.passes_note(note, me=self.overlay.my_id):
            if not self.gate.is_outdated(note):
                kind = note.topic if isinstance(note, Notice) else type(note).__name__
                log.warning("a message of the kind %s is not sent: the current job has none", kind)
            return
        if self.overlay.my_id in self.progress.withdrawals and self._has_own_metrics(note):
            return
        if isinstance(note, Shared) and peer not in self.greeted_by:
            return
        version = self.overlay.version_of(peer)
        if isinstance(note, TrainState):
            note = note.for_version(version)
            if note.first_sha256 and self.ignores(peer):  # it cannot fetch these weights either
                note = msgspec.structs.replace(note, first_sha256="")
        body = NOTES.encode(note, version)
        self._record(peer, note, len(body))
        self.overlay.send_note(peer, body)

    def _has_own_metrics(self, note: Note) -> bool:
        """Whether a message has metrics of this peer's model or records."""
        if isinstance(note, Notice):
            is_own = note.peer == self.overlay.my_id
            return is_own and bool(note.text) and topic_named(note.topic).reveals_metrics
        return isinstance(note, (Shared, MergeStep))

    def record_blob(self, peer: str, run: str, stream: str, blob: Blob) -> None:
        """Enter what a member has fetched into the record of what was sent. A model is the weights
        at that moment, so it may have steps of the round after its version."""
        what = stream.partition(" ")[0]
        progress = self.progress
        until = min(blob.version + 1, progress.position.rounds) if what == "model" else 0
        size = memoryview(blob.data).nbytes
        self.bytes_sent += size
        self.sent.add(peer, run, what, round=blob.version, size=size, until=until)

    def _record(self, peer: str, note: Note, size: int) -> None:
        """Enter a message into the record of what was sent, if it reveals something about the
        model or the data."""
        progress = self.progress
        match note:
            case Shared():
                what = "metrics"
            case MergeStep():
                what = "sketch"
            case Notice(text=text, topic=what) if text and topic_named(what).reveals_metrics:
                if note.peer != self.overlay.my_id:
                    return
            case JobOffer() if not progress.author:  # its columns may have figures of own data
                what = "job"
            case _:
                return
        self.sent.add(peer, progress.run, what, round=progress.position.round, size=size)

    def _on_status(self, before: Status, status: Status) -> None:
        """Tell the owner and the neighbours of a new state, and the tasks of a new reason code."""
        if status.state is not before.state:
            if status.state in (State.PAUSED, State.NO_SCRIPT):
                self.progress.position.drop_out()
            self.report("train.state", {"state": status.state.value, "reason": str(status.reason)})
            self.send_state()
        elif status.reason_code != before.reason_code:
            self.touch()

    def send_state(self) -> None:
        """Send this peer's state of training to all neighbours."""
        for peer in self.overlay.links:
            self.send(peer, self.train_state())

    def limit_sharing(self, *, shares_metrics: bool, min_records: int) -> None:
        """Take the owner's settings. The next round decides again which metrics are withheld."""
        self.shares_metrics = shares_metrics
        self.min_records = min_records
        self.progress.results.not_shared.clear()

    def share_metrics(self, held_out: int, trained_on: int) -> None:
        """Tell the neighbours this peer's accuracy on `held_out` groups, and its loss on the
        `trained_on` records of the last round (0: not known), as far as its owner allows it."""
        progress = self.progress
        now = trio.current_time()
        if not self.shares_metrics or now - self._shared_at < SHARE_S:
            return
        self._shared_at = now
        # A script's count is a lower bound: below the limit, it says nothing.
        if not held_out and progress.results.counted >= self.min_records:
            held_out = progress.results.counted
        # The groups of the training records are not counted: few held-out ones stand for them.
        values = [
            self._unless_too_few(
                "accuracy", progress.results.metrics.get("accuracy_after"), held_out
            ),
            self._unless_too_few(
                TRAINING_LOSS,
                progress.results.metrics.get("loss"),
                min(trained_on, held_out or trained_on),
            ),
        ]
        accuracy, loss = (
            value if value is not None and math.isfinite(value) else None for value in values
        )
        for peer in self.overlay.links:
            self.send(peer, Shared(progress.run, accuracy, loss))

    def _unless_too_few(self, name: str, value: float | None, groups: int) -> float | None:
        """Return a metric if it rests on enough `groups` of records to be shared; otherwise None.
        The owner is told once why it is withheld."""
        why = NO_MESSAGE if value is None else why_withheld(name, self.min_records, groups)
        not_shared = self.progress.results.not_shared
        if not why:
            not_shared.pop(name, None)
            return value
        reason = why.prefixed(f"neighbours do not get your {name}: ")
        if reason != not_shared.get(name):
            not_shared[name] = reason
            self.report("share.withheld", {"what": "metrics", "reason": str(reason)})
        return None

    def train_state(self) -> TrainState:
        """This peer's state of training. Until the learner is ready, the round is 0."""
        progress = self.progress
        if not progress.is_ready:
            run = progress.run
            state = progress.state.value
            freezing = progress.model.freezing
            return TrainState(
                run, state, 0, "", "", 0, progress.position.earlier, freezing=freezing
            )
        stall = progress.health.stall
        group_size = progress.position.group_size
        if progress.position.has_dropped_out:  # or the others would return to its round
            group_size = min(group_size, 1.0)
        trained = progress.position.round + progress.position.earlier
        return TrainState(
            progress.run,
            STALLED if stall is not None and stall.is_skipped else str(progress.status.state),
            progress.position.round,
            progress.model.layout,
            progress.model.layout_text,
            0 if progress.is_private else about(progress.data.samples),
            trained,
            group_size,
            progress.data.inputs_digest,
            progress.data.preparation,
            progress.data.depends_on_preparation,
            progress.model.frozen,
            progress.model.freezing,
            progress.data.changes_in_version_3,
            progress.data.meaning,
            progress.position.is_spent,
            progress.start.fetched_bytes if progress.state is State.BOOTSTRAPPING else 0,
            "" if trained else progress.start.first_sha256,
        )

    # The store.

    def remember(self, values: dict[str, str]) -> None:
        """Write a few values to the store from synchronous code. This blocks for about 1 ms, and is
        rare."""
        try:
            self.store.put(values)
        except StoreFailed as error:
            self.report(error.kind, {"reason": str(error)})
