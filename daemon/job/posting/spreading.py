"""Spreads the network's job from neighbour to neighbour, and stores it with the owner's decisions.

On a new link, each side sends the rank of its job in a `JobState`. The side with the lower rank
replies with a `JobRequest`, and gets the signed job in a `JobOffer`. A peer that submits or accepts
a new job offers it to its other neighbours at once. The board judges the job; this module does the
storing and sending.

Restoring a snapshot of this peer's disk could bring back a permission that the owner has ended. So
after each such end, `timeline.mark()` leaves a signed mark at the other members. A restored peer
gets back a mark that it does not know, and so detects the restore (`daemon.snapshots`).

The owner makes three kinds of decision:
- whether a job may train here (`approve`);
- which members count as partners in secure sums (`approve_members`);
- which code and data of this machine jobs may use. That is the union of two lists of names: the
  setting learner.allow (`allow`), and a stored list that the owner edits by command (`permit`).

Rules kept here:
- this peer's own job is stored before it becomes the current one. Any job is written to the store,
  and is current, before it is sent on;
- a job whose author may not submit jobs here is reported, and neither accepted nor sent on;
- a neighbour's job that this version cannot read is reported and ignored: it may be newer.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Collection, Iterable
from dataclasses import astuple, replace
from functools import partial

from daemon.job.posting.approval_keeper import ApprovalKeeper
from daemon.job.posting.attachments import Attachments
from daemon.job.posting.authors import Authors, MayNotSubmit
from daemon.job.posting.board import JobBoard, JobRejected
from daemon.job.posting.consent import Approval, Intent, kind_of
from daemon.job.posting.member_versions import unknown_to
from daemon.job.posting.posted_job import PostedJob
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.messages import NOTES, JobOffer, JobRequest, JobState
from daemon.job.state.spent import has_spent
from daemon.storage.stale_state import WITHDRAWAL_UNKNOWN
from daemon.storage.store import StoreFailed
from learner.job.defaults import as_chosen_for, open_keys
from learner.job.settings import Job
from learner.job.wires import Choice, chosen, with_wire
from overlay.identity.ids import short

LOWERED_KEY = "job_approved_lowered"
# The store's keys for the fields of the owner's last `Approval`, in the order of these fields.
APPROVAL_KEYS = (
    "job_approved",
    "job_approved_text",
    "job_approved_kind",
    "job_approved_moved",
    LOWERED_KEY,
    "job_approved_repeat",
    "job_approved_growth",
    "job_approved_script",
    "job_approved_script_run",
)
PERMITTED = "permitted"  # the store's key for the names from `permit`
# The store's key for the time and version of the last job that this peer signed.
LAST_SIGNED = "job_signed"


class JobSpreader:
    """Keeps the job board up to date; calls `on_posted` when the current job changes."""

    def __init__(
        self,
        local: LocalPeer,
        board: JobBoard,
        authors: Authors,
        on_posted: Callable[[], None],
        attachments: Attachments,
        allowed: tuple[str, ...] = (),
        first: LocalPeer | None = None,
    ) -> None:
        """`allowed` is the setting learner.allow.

        For an added job, `first` is the `LocalPeer` of the first job, which knows all members that
        can train."""
        self.board = board
        self.approval_keeper = ApprovalKeeper(local, board, first or local)
        self._attachments = attachments
        self._authors = authors
        self._local = local
        self._store = local.store
        self._on_posted = on_posted
        self._deferred: Job | None = None  # the command line's job, until it can be posted
        # The local code and files that jobs may use: from the settings, and from `permit`.
        self._allowed_by_settings = allowed
        self._allowed_by_command: set[str] = set()

    # The owner's commands.

    def wire_for(self, job: Job) -> Choice:
        """Return the format in which a new job sends tensors; choose one if the job says "auto"."""
        if job.gossip.wire != "auto":
            return Choice(job.gossip.wire)
        return chosen(job, self._transfer_s(job))

    def _transfer_s(self, job: Job) -> float | None:
        """Return how long a whole model of `job` takes over the slowest link. None unless the
        current job has the same model and a speed was measured."""
        posted = self.board.posted
        size_bytes = self._local.progress.model.size_bytes
        upload_speeds = [link.speeds.sent for link in self._local.overlay.links.values()]
        speeds = [speed for speed in upload_speeds if speed]
        if posted is None or posted.job.model != job.model or not (speeds and size_bytes):
            return None
        return size_bytes / min(speeds)

    async def submit(self, job: Job, intent: Intent = Intent.NEW) -> PostedJob:
        """Make `job` the network's job.

        Raises MayNotSubmit, JobRejected or StoreFailed; the current job then does not change.
        """
        try:
            job = await self._attachments.detached(job)
        except OSError as error:
            reason = f"the columns cannot be stored: {error.strerror or error}"
            raise StoreFailed(reason) from None
        self.check_author()  # the current job may have become void; any job then replaces it
        self.check_neighbours(job)
        job = self.approval_keeper.with_smallest_group(job)
        posted, approval = await self._sign_and_store(job, intent)
        while not self.board.post(posted):  # a neighbour's job arrived meanwhile
            posted, approval = await self._sign_and_store(job, intent)
        self.board.approval = approval
        self.board.own_run = posted.run
        self._local.report("job.submitted", {"run": posted.run, "name": posted.job.name})
        self._on_posted()  # before sending, so that the log of sent messages has the new run
        self._send_on(posted, except_peer="")
        return posted

    def check_neighbours(self, job: Job) -> None:
        """Raise JobRejected if a neighbour's protocol version is too old for the job."""
        overlay = self._local.overlay
        for peer in overlay.links:
            version = overlay.version_of(peer)
            unknown = unknown_to(version, job)
            if not unknown:
                continue
            name = self._local.name_of(peer)
            raise JobRejected(
                f"{name} cannot read this job: it speaks protocol version {version}, which does not"
                f" have {', '.join(unknown)}; upgrade gossipd at {name} first, or set that to its"
                " default"
            )

    async def _sign_and_store(self, job: Job, intent: Intent) -> tuple[PostedJob, Approval]:
        unsigned = self.board.proposal(job)
        proof = self._authors.sign(unsigned.version, unsigned.text)
        posted = replace(unsigned, proof=proof)
        approval = self.board.approval_by_submission(posted, intent)
        entries = _job_entries(posted, own=True) | _approval_entries(approval)
        entries |= self.approval_keeper.entries_for_submission(posted)
        # Write durably. If a power cut lost the job, neighbours would return it with this peer's
        # signature, and the peer would conclude that it was restored from a snapshot.
        await self._store.in_thread(partial(self._store.put, entries, durable=True))
        return posted, approval

    async def approve(
        self,
        posted: PostedJob,
        *,
        later: bool = False,
        stays_standing: bool = False,
        members: Collection[str] | None = (),
        lowers: bool = False,
        script: str = "",
    ) -> None:
        """Store the owner's approval of a job. Raises StoreFailed.

        The options:
        - `later`: the approval also covers later jobs with the same model, data and privacy.
        - `stays_standing`: an earlier approval of later jobs remains.
        - `members`: the peer ids of the approved partners in secure sums. None leaves that list
          open, so that members are added as they arrive.
        - `lowers`: also approve the job's request to share statistics of fewer records.
        - `script`: the `offer_terms` that the owner has read; '' keeps the last approved ones.
        """
        is_standing = later or stays_standing
        # A new standing approval also covers a small growth of the owner's data. One that merely
        # stays covers that only if it did so before.
        covers_growth = later or (stays_standing and self.board.approval.covers_growth)
        approval = Approval(
            posted.run,
            posted.text,
            kind=kind_of(posted.job) if is_standing else "",
            lowered_for=posted.run if lowers else "",
            covers_growth="yes" if covers_growth else "",
            script=script or self.board.approval.script,
            script_run=posted.run if script else self.board.approval.script_run,
        )
        # WITHDRAWAL_UNKNOWN is the stored form of `board.is_restored`, which an approval ends.
        entries = _approval_entries(approval) | {WITHDRAWAL_UNKNOWN: ""}
        entries |= self.approval_keeper.entries_for_approval(posted, members)
        await self._store.in_thread(self._store.put, entries)
        if self.board.approval.covers_later_jobs and not is_standing:
            self._local.timeline.mark()
        self.board.approval = approval
        self.board.is_restored = False
        self.approval_keeper.load()
        self._local.report("job.approved", {"run": posted.run, "later": is_standing})

    def end_approval(self) -> None:
        """Forget the owner's approval, including an approval of later jobs."""
        self.board.approval = Approval()
        self._local.remember(_approval_entries(self.board.approval))

    def forget_decisions(self, *, waits: bool) -> None:
        """Forget the owner's decisions after a restore from a snapshot, but only in memory;
        `daemon.storage.stale_state` clears the store. If `waits` is true, the job needs a new
        approval, whatever the settings say.
        """
        self.board.approval = Approval()
        self.board.is_restored = self.board.is_restored or waits
        self._allowed_by_command = set()
        self._apply_allowed_names()

    async def end_standing_approval(self) -> None:
        """Let the last approval cover no later jobs of its kind. Raises StoreFailed."""
        self.board.approval = replace(self.board.approval, kind="", covers_growth="")
        await self._store.in_thread(self._store.put, _approval_entries(self.board.approval))
        self._local.timeline.mark()

    async def approve_members(self, posted: PostedJob, members: Collection[str] | None) -> None:
        """Store the approved partners in secure sums, and leave the job's own approval as it is."""
        await self._store.in_thread(
            self._store.put, self.approval_keeper.entries_for_approval(posted, members)
        )
        self.approval_keeper.load()
        self._local.report("circle.approved", {"run": posted.run, "peers": sorted(members or ())})

    async def permit(self, names: Iterable[str], *, allowed: bool) -> list[str]:
        """Allow or forbid the network's jobs to use this code or data of this machine. Returns all
        names that they may use now. Raises StoreFailed."""
        new_permitted = (
            self._allowed_by_command | {*names} if allowed else self._allowed_by_command - {*names}
        )
        await self._store.in_thread(self._store.put, {PERMITTED: json.dumps(sorted(new_permitted))})
        self._allowed_by_command = new_permitted
        if not allowed:
            self._local.timeline.mark()
        self._apply_allowed_names()
        return sorted({*self._allowed_by_settings, *new_permitted})

    def defer(self, job: Job) -> None:
        """Keep the job that was named on the daemon's command line until it can be submitted. This
        peer has yet to join the network, or its store has failed.
        """
        self._deferred = job

    def take_deferred(self) -> Job | None:
        """Return the deferred job, to be posted now; None if the network has a job."""
        deferred = self._deferred
        self._deferred = None
        if deferred is not None and self.board.posted is not None:
            self.report_ignored(deferred)
            return None
        return deferred

    def report_ignored(self, job: Job) -> None:
        """Tell the owner that the command line's `job` is ignored, if the network's job differs."""
        posted = self.board.posted
        if posted is None:
            return
        # Before comparing, fill in the settings that a submission would have chosen.
        job = as_chosen_for(job, open_keys(job), posted.job)
        if job.gossip.wire == "auto":
            job = with_wire(job, posted.job.gossip.wire)
        leaves_group_size_open = job.training.min_peers == 1  # the default
        if job.privacy.secure_aggregation and leaves_group_size_open:
            job = replace(job, training=replace(job.training, min_peers=posted.job.peers_needed))
        if posted.job != job:
            reason = (
                "the network has a job already; replace it with: gossipctl job submit FILE"
                " --replace; for a new network, start with another --data-dir"
            )
            self._local.report("job.ignored", {"reason": reason})

    async def restore(self) -> None:
        """Restore the current job after a restart."""
        keys = ("job_offer", "job_own", WITHDRAWAL_UNKNOWN, *APPROVAL_KEYS)
        offer, own, is_restored, *approval_fields = await self._store.in_thread(
            lambda: [self._store.get(key) for key in keys]
        )
        permitted = await self._store.in_thread(self._store.get, PERMITTED, "[]")
        self.board.approval = Approval(*approval_fields)
        self.board.is_restored = bool(is_restored)
        if self.board.withdrawal:  # the owner may have withdrawn while no daemon ran
            self.end_approval()
        self._allowed_by_command = {*json.loads(permitted)}
        self.board.allow((*self._allowed_by_settings, *self._allowed_by_command))
        if not offer:
            return
        self.board.restore(read_offer(offer), own=own == "yes")
        posted = self.board.posted
        if own and posted is not None and self._authors.is_signed_with_old_key(posted.proof):
            await self._sign_again(posted)
        self._on_posted()

    async def _sign_again(self, posted: PostedJob) -> None:
        """Sign this peer's own job with its new key; the run keeps its name."""
        try:
            proof = self._authors.sign(posted.version, posted.text)
        except MayNotSubmit as error:
            self._local.report("job.unauthorised", {"from": "this peer", "reason": str(error)})
            return
        posted = replace(posted, proof=proof)
        self.board.posted = posted
        await self._store.in_thread(self._store.put, _job_entries(posted, own=True))

    def check_author(self) -> None:
        """Update `board.is_void`. If the job becomes void, ask the neighbours for theirs."""
        board = self.board
        if board.posted is None:
            return
        was_void = board.is_void
        board.is_void = bool(self._authors.objection(board.posted.offer))
        if board.is_void and not was_void:
            self._request_jobs()

    def _request_jobs(self) -> None:
        for peer in self._local.overlay.links:
            self._local.send(peer, JobRequest())

    def allow(self, names: tuple[str, ...], jobs_from: str) -> None:
        """Apply new settings: the `names` of learner.allow, and which roles may submit jobs
        (`jobs_from`). Then ask the neighbours for their jobs, which may be accepted now.
        """
        self._allowed_by_settings = names
        self._apply_allowed_names()
        self._authors.take_from(jobs_from)
        self.check_author()
        self._request_jobs()

    def _apply_allowed_names(self) -> None:
        before = self.board.posted
        self.board.allow((*self._allowed_by_settings, *self._allowed_by_command))
        if self.board.posted != before:
            self._on_posted()

    # Messages from neighbours.

    def on_linked(self, peer: str) -> None:
        """Tell a new neighbour which job is current here."""
        self.check_author()
        self._local.send(peer, JobState(*self.board.rank))

    def on_note(self, peer: str, note: JobState | JobRequest | JobOffer) -> None:
        match note:
            case JobState():
                if (note.version, note.digest) > self.board.rank:
                    self._local.send(peer, JobRequest())
            case JobRequest():
                posted = self.board.posted
                if posted is not None and not self.board.is_void:
                    self._local.send(peer, posted.offer)
            case JobOffer():
                self._accept(peer, note)

    def _accept(self, peer: str, offer: JobOffer) -> None:
        self.check_author()
        try:
            posted = self.board.candidate(offer)
        except JobRejected as error:
            self._local.report("job.unreadable", {"from": short(peer), "reason": str(error)[:500]})
            return
        if posted is None:
            return
        if objection := self._authors.objection(offer):
            self._local.report("job.unauthorised", {"from": short(peer), "reason": objection})
            return
        if self._is_forgotten_own_job(posted):
            self._local.timeline.on_unknown_signature(posted.proof.at)
        previous = self.board.posted
        self.board.post(posted)
        if previous is not None and previous.run == posted.run:
            # The current job was void, and has come back signed with another key. Its run goes on.
            self.board.posted = replace(posted, refused=previous.refused)
            self._local.remember({"job_offer": _encode_offer(posted.offer)})
            self._send_on(posted, except_peer=peer)
            return
        data = {"from": short(peer), "run": posted.run, "refused": str(posted.refused)}
        self._local.report("job.received", data)
        self._local.remember(_job_entries(posted, own=False) | self._move_approval(posted))
        self._on_posted()
        self._send_on(posted, except_peer=peer)

    def _is_forgotten_own_job(self, posted: PostedJob) -> bool:
        """Whether a job from a neighbour carries this peer's signature, but is newer than the last
        job that the store knows to have signed. That is a sign of a restore from a snapshot.

        The signature alone would prove nothing. A neighbour also sends this peer its own job if the
        current job has become void, or if a crash has interrupted the command `job.add`.
        """
        if posted.brief()["author"] != self._local.overlay.my_id or self.board.is_void:
            return False
        last_signed: list[int] = json.loads(self._store.get(LAST_SIGNED, "[]"))
        # The lists are compared by time first, and then by version. Any job is newer than `[]`.
        return [posted.proof.at, posted.version] > last_signed

    def _move_approval(self, posted: PostedJob) -> dict[str, str]:
        """Carry an approval over to a resubmitted job with differential privacy, if no ε was spent.

        An approval grants the privacy budget ε once, so a new run may inherit it only while it is
        unused. Returns the entries to write to the store."""
        board = self.board
        approval = board.approval
        if not (posted.job.privacy.active and board.approval.is_for_same_job(posted)):
            return {}
        # `approval.run` stays the run that the owner approved, and `moved_to` is the last run that
        # has inherited the approval. Neither may have spent any ε.
        approved_runs = (approval.run, approval.moved_to or approval.run)
        if has_spent(self._store, approved_runs):
            return {}
        board.approval = replace(approval, moved_to=posted.run)
        return _approval_entries(board.approval)

    def _send_on(self, posted: PostedJob, *, except_peer: str) -> None:
        for peer in self._local.overlay.links:
            if peer != except_peer:
                self._local.send(peer, posted.offer)


def _job_entries(posted: PostedJob, *, own: bool) -> dict[str, str]:
    entries = {"job_offer": _encode_offer(posted.offer), "job_own": "yes" if own else ""}
    if own:
        entries[LAST_SIGNED] = json.dumps([posted.proof.at, posted.version])
    return entries


def _approval_entries(approval: Approval) -> dict[str, str]:
    return dict(zip(APPROVAL_KEYS, astuple(approval), strict=True))


def _encode_offer(offer: JobOffer) -> str:
    return base64.b64encode(NOTES.encode(offer)).decode()


def read_offer(text: str) -> JobOffer:
    """Decode a job from the store."""
    offer = NOTES.decode(base64.b64decode(text))
    assert isinstance(offer, JobOffer)
    return offer
