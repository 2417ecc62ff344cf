"""Tells whether a job only waits for people. Such a job holds no turn (`places`).

People have to approve, join, start a daemon or a script, mend their data, or end a pause.

Rules kept here:
- the answer does not need a learner, or a job that has lost its learner would ask for it again;
- a member that trains another job, or is loading this one, comes by itself. So two peers never
  wait for each other;
- only a learner shows that this peer's own data or script are lacking. That is remembered until the
  owner acts or the next turn begins, and then tried again;
- a job with a learner gives way only after GRACE_S, so that a restart elsewhere costs nothing.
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
# The reasons of other members that end without their owners.
PASSING = ("", reasons.TURN, reasons.PREPARING, reasons.ENDED, reasons.STALLED, reasons.SKIPPED)
MEANWHILE = Remedy("until then, other jobs go first", page="until then, other studies go first")


class PeopleWait:
    """Of one job at this peer."""

    def __init__(self, local: LocalPeer, notices: Notices, *, starts_script: bool) -> None:
        """`starts_script`: whether this daemon starts the job's script itself."""
        self.status: Status | None = None
        """What the job shows while it has no place; None unless it waits for people."""
        self.look_at = math.inf
        """When `status` may change by itself, in Trio's time."""
        self._local = local
        self._notices = notices
        self._starts_script = starts_script
        self._own_fault: Status | None = None
        self._turn = 0
        self._finished_run = ""

    def try_again(self) -> None:
        """The owner may have mended what this peer lacked."""
        if self._own_fault is not None:
            self._own_fault = None
            self.status = None
            self.look_at = math.inf
            self._local.touch()

    def update(self, job: Job | None, turn: int) -> None:
        """Compute `status` anew. `job` is None while it may not run here anyway. `turn` is the
        number of the current turn."""
        if job is None or turn != self._turn:
            self._turn = turn
            self.try_again()
        status = None
        if job is not None:
            self._follow_own_state()
            status = self._why_waiting(job)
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
        if progress.status.gives_way:
            return
        self._own_fault = None
        if progress.state is State.FAILED:
            code = progress.status.reason_code or reasons.FAILED
            self._own_fault = Status(State.FAILED, progress.reason, code, gives_way=True)
        elif progress.state is State.NO_SCRIPT and not self._starts_script:
            self._own_fault = _giving_way(progress.reason, reasons.NO_SCRIPT)

    def _why_waiting(self, job: Job) -> Status | None:
        local = self._local
        if self._own_fault is not None:
            return self._own_fault
        if local.pause:
            command = "gossipctl train resume" if local.paused else "gossipctl job resume"
            resume = Remedy(f"to go on: {command}", page="")
            code = reasons.PAUSED if local.paused else reasons.TURN
            return _giving_way(Message(f"training is paused {local.pause}", resume), code)
        if self._has_unapproved_sites(job):
            approve = Remedy("run: gossipctl job approve", page="approve them")
            message = Message("sites have joined since your approval", approve)
            return _giving_way(message, reasons.APPROVAL)

        held_up = self._held_up_members()
        if sites := self._awaited_sites(job, held_up):
            return _giving_way(Message(f"the study waits for {in_words(sites)}"))
        has_rounds_left = local.progress.position.round < job.training.rounds
        if job.trains and has_rounds_left and self._finished_run != local.progress.run:
            able = 1 + len(local.trainers.live_others() - held_up)
            if able < job.peers_needed:
                return _giving_way(Message(f"{able} of at least {job.peers_needed} peers are here"))
        return None

    def _has_unapproved_sites(self, job: Job) -> bool:
        """With secure aggregation, a study begins only when each owner has approved all sites."""
        local = self._local
        approved = local.approvals.named
        if not job.privacy.secure_aggregation or approved is None or local.progress.start.has_begun:
            return False
        have_all_joined = all(map(local.sites.members_of, job.study.expected))
        return have_all_joined and bool(local.sites.members_of_all(job.study.expected) - approved)

    def _held_up_members(self) -> set[str]:
        """Return the members that do not train until their owners act."""
        progress = self._local.progress
        expected_scripts = self._notices.read(SCRIPT)
        held_up = set(progress.withdrawals)
        for peer, code in self._notices.read(REASON, progress.run).items():
            is_script_coming = code == reasons.NO_SCRIPT and expected_scripts.get(peer)
            if code not in PASSING and not is_script_coming:
                held_up.add(peer)
        return held_up

    def _awaited_sites(self, job: Job, held_up: set[str]) -> list[Site]:
        """Return the other sites for whose people a study waits: to begin, or for its totals."""
        local = self._local
        progress = local.progress
        if progress.start.has_begun and job.trains and self._finished_run != progress.run:
            return []  # its rounds go on without them
        awaited = []
        for site in missing(progress.start.roster):
            peer = site.peer or ""
            is_coming = site.state in (Standing.NOT_READY, Standing.NOT_LINKED)
            is_coming = is_coming and peer not in held_up and not local.trust.blocks(peer)
            if peer != local.overlay.my_id and not is_coming:
                awaited.append(site)
        return awaited


def _giving_way(reason: Message, code: str = reasons.TURN) -> Status:
    """The default `code` tells the other members that this peer comes by itself."""
    return Status(State.STOPPED, reason.with_remedies(MEANWHILE), code, gives_way=True)
