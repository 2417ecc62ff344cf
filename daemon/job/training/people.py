"""Decides whether a job waits only for people, so that this peer's other jobs can go first.

A job waits for people if someone has to approve it, join it, start a daemon or a script, repair
their data, or end a pause. It then gives up its place if another job wants it. Its status has
`gives_way` set.

Rules kept here:
- the decision does not depend on a running learner. Otherwise a job that has just given up its
  learner would ask for it again;
- a member that trains another job, or is loading this one, will become ready without any person, so
  it is no reason to give up the place. Otherwise two peers could each wait for the other;
- only a learner shows that this peer's own data or script are missing. Such a fault is remembered
  until the owner acts or the next time slice begins. Then the job tries again;
- a job with a learner keeps its place for GRACE_S, so that a restart elsewhere costs nothing.
"""

from __future__ import annotations

import math

import trio

from daemon.job.life import State, Status
from daemon.job.posting.notices import Notices
from daemon.job.state.local_peer import LocalPeer
from daemon.job.state.roster import Site, Standing, in_words, missing
from daemon.job.state.topics import REASON, SCRIPT
from gossipd.messages import Message, Remedy
from learner.job import reasons
from learner.job.settings import Job

GRACE_S = 10.0
# A member that does not train sends a reason code. These codes need no action of its owner.
TEMPORARY_REASONS = (
    "",
    reasons.TIME_SLICE,
    reasons.PREPARING,
    reasons.ENDED,
    reasons.STALLED,
    reasons.SKIPPED,
)
MEANWHILE = Remedy("until then, other jobs go first", page="until then, other studies go first")


class PeopleWait:
    """Tracks whether one job at this peer waits for people."""

    def __init__(self, local: LocalPeer, notices: Notices, *, starts_script: bool) -> None:
        """`starts_script` is true if this daemon starts the job's training script itself."""
        self.status: Status | None = None
        """The status that the job shows while it has no place; None unless it waits for people."""
        self.look_at = math.inf
        """When `status` may change by itself, in Trio's time."""
        self._local = local
        self._notices = notices
        self._starts_script = starts_script
        # The status that describes a fault of this peer's own data or script, or None.
        self._own_fault: Status | None = None
        self._time_slice = 0
        # Remembered because a job that has given up its place no longer has the state `finished`.
        self._finished_run = ""

    def try_again(self) -> None:
        """Forget this peer's own fault, because the owner may have repaired it."""
        if self._own_fault is not None:
            self._own_fault = None
            self.status = None
            self.look_at = math.inf
            self._local.touch()

    def update(self, job: Job | None, time_slice: int) -> None:
        """Compute `status` again. `job` is None while the job may not run here for another reason.
        `time_slice` is the number of the current time slice.
        """
        if job is None or time_slice != self._time_slice:
            self._time_slice = time_slice
            self.try_again()
        status = None
        if job is not None:
            self._follow_own_state()
            status = self._why_waiting(job)
        # A new wait takes effect only GRACE_S after it began, at `look_at`. There is no such delay
        # if the job waits already, or if it has no working learner to lose (`is_at_rest`).
        now = trio.current_time()
        self.look_at = min(self.look_at, now + GRACE_S)
        is_due = self.status or self._local.progress.state.is_at_rest or now >= self.look_at
        if status is None or is_due:
            self.status = status
            self.look_at = math.inf

    def _follow_own_state(self) -> None:
        progress = self._local.progress
        if progress.state.is_finished:
            self._finished_run = progress.run
        # A job without a place has no learner that could show a fault, so keep the remembered one.
        if progress.status.gives_way:
            return
        self._own_fault = None
        if progress.state is State.FAILED:
            code = progress.status.reason_code or reasons.FAILED
            self._own_fault = Status(State.FAILED, progress.reason, code, gives_way=True)
        elif progress.state is State.NO_SCRIPT and not self._starts_script:
            code = progress.status.reason_code or reasons.NO_SCRIPT
            self._own_fault = _status_without_place(progress.reason, code)

    def _why_waiting(self, job: Job) -> Status | None:
        local = self._local
        if self._own_fault is not None:
            return self._own_fault
        # `local.pause` says who has paused training, or is ''. `local.paused` is true if this
        # peer's owner has; otherwise the job is paused at all peers.
        if local.pause:
            command = "gossipctl train resume" if local.paused else "gossipctl job resume"
            resume = Remedy(f"to go on: {command}", page="")
            # If all are paused, this peer needs no action of its own owner, which TIME_SLICE says.
            code = reasons.PAUSED if local.paused else reasons.TIME_SLICE
            return _status_without_place(Message(f"training is paused {local.pause}", resume), code)
        if self._has_unapproved_sites(job):
            approve = Remedy("run: gossipctl job approve", page="approve them")
            message = Message("sites have joined since your approval", approve)
            return _status_without_place(message, reasons.APPROVAL)

        held_up = self._held_up_members()
        if sites := self._awaited_sites(job, held_up):
            return _status_without_place(Message(f"the study waits for {in_words(sites)}"))
        has_rounds_left = local.progress.position.round < job.training.rounds
        if job.trains and has_rounds_left and self._finished_run != local.progress.run:
            able_count = 1 + len(local.trainers.live_others() - held_up)
            if able_count < job.peers_needed:
                return _status_without_place(
                    Message(f"{able_count} of at least {job.peers_needed} peers are here")
                )
        return None

    def _has_unapproved_sites(self, job: Job) -> bool:
        """Whether the owner has yet to approve sites that joined later. With secure aggregation, a
        study begins only when each owner has approved all sites.
        """
        local = self._local
        # The approved members; None if the owner was not asked, so that all count.
        approved = local.approvals.named
        if not job.privacy.secure_aggregation or approved is None or local.progress.start.has_begun:
            return False
        # A site has joined if it has a member. Until all have, the job waits for the missing sites.
        have_all_joined = all(map(local.sites.members_of, job.study.expected))
        return have_all_joined and bool(local.sites.members_of_all(job.study.expected) - approved)

    def _held_up_members(self) -> set[str]:
        """Return the members that do not train until their owners act."""
        progress = self._local.progress
        expected_scripts = self._notices.read(SCRIPT)  # by member: whether it expects a script
        held_up = set(progress.withdrawals)
        for peer, code in self._notices.read(REASON, progress.run).items():
            is_script_coming = code == reasons.NO_SCRIPT and expected_scripts.get(peer)
            if code not in TEMPORARY_REASONS and not is_script_coming:
                held_up.add(peer)
        return held_up

    def _awaited_sites(self, job: Job, held_up: set[str]) -> list[Site]:
        """Return the other sites whose people must act before a study can begin, or can compute its
        totals.
        """
        local = self._local
        progress = local.progress
        if progress.start.has_begun and job.trains and self._finished_run != progress.run:
            return []  # the training rounds go on without these sites
        awaited = []
        for site in missing(progress.start.roster):
            peer = site.peer or ""
            # A site that is still loading or connecting needs no person, unless it is held up, or
            # blocked by this peer's owner.
            will_be_ready = site.state in (Standing.NOT_READY, Standing.NOT_LINKED)
            will_be_ready = will_be_ready and peer not in held_up and not local.trust.blocks(peer)
            if peer != local.overlay.my_id and not will_be_ready:
                awaited.append(site)
        return awaited


def _status_without_place(reason: Message, code: str = reasons.TIME_SLICE) -> Status:
    """Return the status of a job that gives up its place. The default `code` tells the other
    members that this peer will become ready without any person.
    """
    return Status(State.STOPPED, reason.with_remedies(MEANWHILE), code, gives_way=True)
