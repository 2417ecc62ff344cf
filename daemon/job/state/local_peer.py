"""`LocalPeer`: this peer's progress in a job, its neighbours' reports, and its owner's decisions.

All tasks of the job share this state, and do not call each other when it changes. The writer calls
`touch`, and each reader waits in a loop on `changed` or `news`, and then reads the state again.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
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
    JobOffer,
    JobState,
    Note,
    Notice,
    Shared,
    TrainState,
)
from daemon.job.state.neighbours import View
from daemon.job.state.outgoing import has_own_metrics, revealed_by, train_state_of
from daemon.job.state.progress import Progress
from daemon.job.state.run_table import RunTable
from daemon.job.state.shared_metrics import MetricSharing
from daemon.job.state.site_sizes import SiteSizes
from daemon.job.state.sites import Sites
from daemon.job.state.status_keeper import Scope, StatusKeeper
from daemon.job.state.timeline import NOT_WATCHED, Timeline
from daemon.job.state.trainers import Trainers
from daemon.job.state.trust import Trust
from daemon.job_commands import text_with_job, with_job
from daemon.storage.job_store import JobStore
from daemon.storage.rounds import RoundLog
from daemon.storage.sent import SentLog
from daemon.storage.store import PrivateSteps, StoreFailed
from daemon.under_way import UnderWay
from learner.job.settings import Job
from learner.protocol.messages import Judged
from overlay.transfer.data_link import Blob

log = logging.getLogger("gossipd.train")

MAX_NAMED = 3  # members in a sentence
# A background task reads all members, or all their notices, each time it wakes. With more members
# than this (the largest secure sum), `news` first sleeps to collect more changes, so that the
# task's CPU use does not grow with the network.
MAX_PROMPT_MEMBERS = 16
GATHER_PER_MEMBER_S = 0.002  # a guess, far above the CPU time that these tasks need for one member
MAX_GATHER_S = 1.0  # the upper limit of that sleep; it also delays an owner's commands


class ReservedSteps(dict[str, PrivateSteps]):
    """The steps with differential privacy that running jobs will still take, by run. `lock` lets
    one job at a time make its noise schedule.
    """

    def __init__(self) -> None:
        super().__init__()
        self.lock = trio.Lock()


class LocalPeer:
    """Holds a job's shared state, wakes its tasks, reports events, and sends its notes."""

    claim_spread_s = 0.5  # the time until all peers know which part of the data this peer claims

    def __init__(
        self,
        overlay: Group,
        store: JobStore,
        events: EventLog,
        sent: SentLog,
        reserved_steps: ReservedSteps,
        timeline: Timeline = NOT_WATCHED,
    ) -> None:
        """`sent`, `reserved_steps` and `timeline` are shared by all jobs of this peer."""
        # The overlay as this job sees it. In a closed study, it admits only the sites.
        self.closed_group = ClosedGroup(overlay, lambda names: self.sites.members_of_all(names))
        self.overlay: Group = self.closed_group
        self.store = store
        self.events = events
        self.trust = Trust(store, self.report)  # blocked members, and refused messages
        self.view = View(self.ignores, trio.current_time)
        self.progress = Progress()
        self.status = StatusKeeper(
            self.progress,
            reword=lambda reason: with_job(reason, self.added_name),
            on_change=self._on_status,
        )
        self.doing = self.status.doing  # `with local.doing(activity):` shows it in the status
        self.exports = UnderWay()  # the owner's exports, for which a stop waits
        self.gate = Gate(self.is_recipient)
        # Counts the members that train this job.
        self.trainers = Trainers(
            self.overlay,
            view=self.view,
            trust=self.trust,
            progress=self.progress,
            members=lambda: self.members,
        )
        self.contribution = Contribution(store)
        self.run_table = RunTable(store)  # the stored outcomes of this job's runs
        # The members that the owner accepts as partners in secure sums.
        self.approvals = MemberApprovals(store, self.able_to_sum)
        self.rounds = RoundLog(store, self.report)  # the stored metrics of each round
        # The owner's log of what this peer has sent about its model or data.
        self.sent = sent
        self.reserved_steps = reserved_steps
        # Callbacks that help to detect that this peer's disk was restored from a snapshot.
        self.timeline = timeline
        # The neighbours that have greeted this peer since their link came up. Only these get its
        # metrics. The reason: before its greeting, a neighbour returns this peer's own notices,
        # which may show that a restore from a snapshot has lost decisions of the owner.
        self.greeted_by: set[str] = set()
        # The name of an added job, or ''. Commands that are suggested to the owner need it as
        # --job.
        self.added_name = ""
        self.paused = False  # the owner has paused training
        # Who has paused or stopped the job at all peers, or '' (`daemon.job.posting.orders`).
        self.paused_for_all = ""
        self.stopped_for_all = ""
        self.merges_for_all = False  # whether the leader wants one model at the end
        # What the members do in this run (`daemon.job.posting.member_watch`).
        self.members = Members()
        # By member: the number of the experiment in which a first round has waited in vain for that
        # member's training script.
        self.waited_in_vain: dict[str, int] = {}
        # By member: the Trio time since which the link to it is missing (`exchange.links_to_all`).
        self.unlinked_since: dict[str, float] = {}
        self.sites = Sites(overlay, store, self.remember)  # which member stands for which site
        self.sizes = SiteSizes()  # the sites' numbers of training records
        self.notice_authors = 0  # how many members have notices in this job
        # By neighbour: the Trio time before which no job offers it more notices.
        self.next_offer_at: dict[str, float] = {}
        # The bytes of this job's blobs. A sent blob counts in full when it is handed to a link. A
        # received message counts in the round that it belongs to, whenever it has arrived.
        self.bytes_sent = 0
        self.bytes_received = 0
        self.influence: dict[str, Judged] = {}  # what each neighbour's model does to this peer's
        # Sends the neighbours this peer's metrics, as far as the owner allows it.
        self.sharing = MetricSharing(
            self.progress, send_to_neighbours=self._send_to_neighbours, report=self.report
        )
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

    @property
    def min_records(self) -> int:
        """The owner's threshold for small cells."""
        return self.sharing.min_records

    def is_recipient(self, peer: str) -> bool:
        """Whether a neighbour may get messages about the current run."""
        group = self.closed_group
        if not group.is_closed:
            return True
        return group.admits(peer) and not self.is_outside

    def ignores(self, peer: str) -> bool:
        """Whether a member's part in training is not used: it is blocked, or outside the study."""
        return self.trust.blocks(peer) or not self.closed_group.admits(peer)

    # Waiting for changes.

    async def changed(self) -> None:
        """Wait until anything here changes, including each message of a round."""
        await self._changed.park()

    async def news(self) -> None:
        """Wait for any change except the routine messages of a round.

        Background tasks use this in place of `changed`, which would wake them several times a
        round."""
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
        """Wake only the tasks in `changed`, because a round's message has arrived or failed."""
        self._changed.unpark_all()

    def name_of(self, peer: str) -> str:
        """Return the name by which a member is shown to users and named in commands."""
        return self.sites.name_of(peer)

    def names_of(self, peers: Iterable[str]) -> str:
        """Name some members in a sentence: 'a, b, c and 2 more'."""
        names = sorted(map(self.name_of, peers))
        text = ", ".join(names[:MAX_NAMED])
        return f"{text} and {len(names) - MAX_NAMED} more" if len(names) > MAX_NAMED else text

    def ends_with_merge(self, job: Job) -> bool:
        """Whether the run ends with the merge. The job's settings or the leader's order can ask for
        it."""
        # An async job needs both the setting and the order. In a stored run that has no order, the
        # leader's release ignored the setting.
        if job.training.mode == "async":
            return job.merges and self.merges_for_all
        # `job.merges` is what follows from the settings. The order adds a merge only if
        # `training.merge` is not set, and the job allows one.
        is_ordered = self.merges_for_all and not job.training.merge
        return job.merges or (job.can_merge and is_ordered)

    def able_to_sum(self) -> frozenset[str]:
        """Return the members that could be in a secure sum of this job now."""
        return able_to_sum(self.overlay)

    # Events, and messages to neighbours.

    def report(self, kind: str, data: dict[str, Any]) -> None:
        """Record an event and wake waiting tasks."""
        if isinstance(reason := data.get("reason"), str):
            data = data | {"reason": text_with_job(reason, self.added_name)}
        self.events.report(kind, data)
        self.touch()

    def send(self, peer: str, note: Note) -> None:
        """Send a note, or drop it silently if the neighbour may not have it. Every note of the job
        leaves through this method."""
        if not self._may_send(peer, note):
            return
        # An ignored neighbour cannot fetch the initial weights, so it gets no hash of them.
        if isinstance(note, TrainState) and note.first_sha256 and self.ignores(peer):
            note = msgspec.structs.replace(note, first_sha256="")
        body = NOTES.encode(note, self.overlay.version_of(peer))
        self._record_note(peer, note, len(body))
        self.overlay.send_note(peer, body)

    def _may_send(self, peer: str, note: Note) -> bool:
        # A blocked neighbour is not told which job this peer has.
        if self.trust.blocks(peer) and isinstance(note, (JobState, JobOffer)):
            return False
        if not self.gate.may_receive(peer, note):
            return False
        if not self.gate.passes_note(note, me=self.overlay.my_id):
            if not self.gate.is_outdated(note):  # a late note of an earlier run is normal
                kind = note.topic if isinstance(note, Notice) else type(note).__name__
                log.warning("a message of the kind %s is not sent: the current job has none", kind)
            return False
        me = self.overlay.my_id
        # After the owner has declined the job or withdrawn from it, no metrics leave this peer.
        if me in self.progress.withdrawals and has_own_metrics(note, me):
            return False
        return not isinstance(note, Shared) or peer in self.greeted_by  # `Shared` has metrics

    def record_blob(self, peer: str, run: str, stream: str, blob: Blob) -> None:
        """Enter a blob that a member has fetched into the owner's log of sent messages."""
        # A stream's first word names the kind of blob.
        what = stream.partition(" ")[0]
        progress = self.progress
        # `blob.version` is the blob's round. A model can be fetched in the middle of the next
        # round, so `until` is the last round whose steps it may include.
        until = min(blob.version + 1, progress.position.rounds) if what == "model" else 0
        size = memoryview(blob.data).nbytes
        self.bytes_sent += size
        self.sent.add(peer, run, what, round=blob.version, size=size, until=until)

    def _record_note(self, peer: str, note: Note, size: int) -> None:
        """Enter a note into that log, if it reveals something about the model or the data."""
        progress = self.progress
        is_leader = not progress.leader_name  # the leader's name is '' if it is this peer
        what = revealed_by(note, self.overlay.my_id, is_leader=is_leader)
        if what is not None:
            self.sent.add(peer, progress.run, what, round=progress.position.round, size=size)

    def _on_status(self, before: Status, status: Status) -> None:
        if status.state is not before.state:
            if status.state in (State.PAUSED, State.NO_SCRIPT):
                # In these states this peer takes no steps, and the others go on without it.
                self.progress.position.drop_out()
            self.report("train.state", {"state": status.state.value, "reason": str(status.reason)})
            self.send_state()
        elif status.reason_code != before.reason_code:
            self.touch()

    def send_state(self) -> None:
        for peer in self.overlay.links:
            self.send(peer, self.train_state())

    def _send_to_neighbours(self, note: Note) -> None:
        for peer in self.overlay.links:
            self.send(peer, note)

    def train_state(self) -> TrainState:
        """Return this peer's state of training, as its neighbours get it."""
        return train_state_of(self.progress)

    # The store.

    def remember(self, values: dict[str, str]) -> None:
        """Write a few values to the store from synchronous code. This blocks for about 1 ms, and is
        rare."""
        try:
            self.store.put(values)
        except StoreFailed as error:
            self.report(error.kind, {"reason": str(error)})
