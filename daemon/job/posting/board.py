"""`JobBoard` holds the network's current job, and decides whether it may run at this peer.

Two things can keep a job from running here: it is *refused* if the owner's settings forbid it
(`owner_limits`), and *unapproved* while it waits for the owner (`consent`). Such checks return
their reason as a sentence, which is empty if there is none.

Rules kept here:
- all peers compare jobs by rank, and so end with the same job;
- a job from the network is checked as strictly as a job file before it is accepted;
- a version that gives away more than the one before (`protection`) waits for an approval that names
  it, even if the owner runs a script, or has given a standing approval;
- the version before is the last one that asked for the owner's data, approved or not, because the
  owner may have read it. So only an approval lowers the protection. An owner who is never asked
  reads nothing, and is protected only as in the versions that the owner has approved or submitted;
- after a restore from a backup, the owner may have withdrawn, so any job waits for an approval
  (`daemon.storage.stale_state`).
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace

from daemon.installation import UPGRADED, was_upgraded
from daemon.job.posting.consent import Approval, Intent, why_asked
from daemon.job.posting.job_changes import changes_between
from daemon.job.posting.owner_limits import OwnerLimits
from daemon.job.posting.posted_job import PostedJob, digest_of
from daemon.job.posting.protection import Protection
from daemon.job.state.messages import MAX_VERSION, JobOffer, Proof
from gossipd.messages import Message
from learner.job.data_sources import OWN, is_local, is_public
from learner.job.reading import job_from_json
from learner.job.reasons import CODE, DECLINED
from learner.job.settings import Job
from learner.metadata.totals import asked_threshold, has_totals
from learner.schema import SchemaError

RESTORED = "this site was restored from a backup or snapshot"
NEW_OFFER = "the leader offers a new script since this site has declined"


class JobRejected(ValueError):
    """A job that is invalid or cannot be posted."""


class JobBoard:
    def __init__(
        self,
        allowed: tuple[str, ...],
        *,
        source: str = "",
        approve: str = "never",
        only_private: bool = False,
        only_masked: bool = False,
        code: str = "ask",
        file: str = "gossipd.toml",
        max_base_gb: float = math.inf,
        script: str = "",
        is_outside: Callable[[], bool] = lambda: False,
        last_group: Callable[[], str] = lambda: "",
        spends_again: Callable[[str], bool] = lambda run: False,
    ) -> None:
        """Take the owner's settings.

        - `approve`: the setting learner.approve, which says when the owner is asked (`why_asked`).
        - `is_outside`: returns whether the job is a closed study in which this peer is not a site.
        - `last_group`: returns the sites of this peer's last totals, separated by commas.
        - `spends_again`: returns whether a private run would add to spent ε, without a limit.

        The other arguments are the fields of `OwnerLimits`.
        """
        self.limits = OwnerLimits(
            allowed=frozenset(allowed),
            source=source,
            only_private=only_private,
            only_masked=only_masked,
            code=code,
            max_base_gb=max_base_gb,
            file=file,
            script=script,
        )
        self.approve = approve
        self._is_outside = is_outside
        self._last_group = last_group
        self._spends_again = spends_again
        self.protection = Protection()  # that of the version before; see `sets_protection`
        self.approval = Approval()  # the owner's last approval; empty if there is none
        # By run: why this peer's changed data need a new approval
        # (`gossipd_study.totals.approved_records`).
        self.changed_records: dict[str, str] = {}
        # "declined" or "withdrawn" if the owner takes no part in the job (`withdrawals`); else ''.
        self.withdrawal = ""
        self.declined_offer: str | None = None  # the hash of the script that was offered then
        # True if the peer was restored from a backup, and the owner has not approved the job since.
        self.is_restored = False
        self.own_run = ""  # the run that this peer's owner submitted last; its code is trusted
        self.posted: PostedJob | None = None
        self.is_void = False

    @property
    def rank(self) -> tuple[int, str]:
        """The rank that another job must exceed; (0, '') if there is no job or it is void."""
        return (0, "") if self.posted is None or self.is_void else self.posted.rank

    def proposal(self, job: Job) -> PostedJob:
        """Prepare a job that this peer's owner submits: give it a higher version than the current
        job. The result is not signed yet. The owner's limits on code and files do not apply to it.

        Raises JobRejected if there is no higher version, if the owner's settings require more
        privacy, or if this daemon has to be restarted first.
        """
        if was_upgraded():  # another release was installed while this daemon runs
            raise JobRejected(UPGRADED)
        if reason := self.limits.privacy_refusal(job):
            raise JobRejected(reason)
        version = self.posted.version + 1 if self.posted is not None else 1
        # A malicious author could take the highest version, and so block all later jobs. Once that
        # author is revoked, the versions begin again at 1.
        if version > MAX_VERSION:
            if not self.is_void:
                raise JobRejected("the current job has the last version: revoke its author first")
            version = 1
        return PostedJob(version, job, text=job.to_json(), proof=Proof())

    def approval_by_submission(self, posted: PostedJob, intent: Intent = Intent.NEW) -> Approval:
        """Return the approval of a job that this peer's owner submits, before it is posted.

        A job can ask the sites to lower their threshold for small cells, and `lowered_for` records
        that the owner agrees. An owner who submits a new request agrees to it. But the request may
        just be copied from the current job, which another member may have written. The owner then
        agrees only if they had agreed for the current job, and no site is new.

        A job that gives away more gets no approval if the owner may not have meant that: it may be
        a copy of a version that waits for this reason, or come from a file without [privacy].
        """
        drops_unseen = intent is not Intent.REVIEWED and self.protection.is_dropped_by(posted.job)
        if (self.weakening or drops_unseen) and self._weakening_by(posted.job):
            return self.approval
        requested_threshold = asked_threshold(posted.job)  # 0 if the job asks for none
        approves_lower_threshold = bool(requested_threshold)
        if (
            requested_threshold
            and self.posted is not None
            and asked_threshold(self.posted.job) == requested_threshold
        ):
            has_no_new_site = set(posted.job.study.sites) <= set(self.posted.job.study.sites)
            has_approved_request = self.approval.lowered_for == self.posted.run
            approves_lower_threshold = has_approved_request and has_no_new_site
        return Approval(
            posted.run,
            posted.text,
            lowered_for=posted.run if approves_lower_threshold else "",
            repeat_of_owner=posted.run if intent is Intent.REPEAT else "",
            script=self.approval.script,
            script_run=self.approval.script_run,
        )

    def post(self, posted: PostedJob) -> bool:
        """Make a posted job the current job; False if its rank is too low."""
        if posted.rank <= self.rank:
            return False
        self.posted = posted
        self.is_void = False
        return True

    def candidate(self, offer: JobOffer) -> PostedJob | None:
        """Parse a neighbour's job; return None if its rank is too low to replace the current one.

        Raises JobRejected if it is invalid, or if this daemon has to be restarted first."""
        try:
            job = job_from_json(offer.text, source="the network's job")
        except SchemaError as error:
            raise JobRejected(str(error)) from None
        if (offer.version, digest_of(offer.text)) <= self.rank:
            return None
        if was_upgraded():
            raise JobRejected(UPGRADED)
        return PostedJob(offer.version, job, offer.text, offer.proof, refused=self.refusal(job))

    def restore(self, offer: JobOffer, *, own: bool) -> None:
        """Restore the job after a restart; `own` if this peer's owner submitted it."""
        job = job_from_json(offer.text, source="the remembered job")
        refused = self.limits.privacy_refusal(job) if own else self.refusal(job)
        self.posted = PostedJob(offer.version, job, offer.text, offer.proof, refused)
        self.own_run = self.posted.run if own else ""

    @property
    def refusal_code(self) -> str:
        """The reason code that tells other peers why this peer does not run the current job."""
        if self.posted is None:
            return CODE
        return self.limits.reason_code(self.posted.job)

    def is_approved(self, posted: PostedJob) -> bool:
        """Whether this peer's owner has submitted or approved this job, or all jobs of its kind."""
        # `moved_to` is a resubmission of the approved job that has inherited its approval.
        if posted.run in (self.approval.run, self.approval.moved_to):
            return True
        return not self.changes_group(posted.job) and self.approval.extends_to(posted)

    def changes_group(self, job: Job) -> bool:
        """Whether a job computes totals over other sites than this peer's last totals.

        The difference between the two totals could reveal the figures of a single site."""
        if not has_totals(job):
            return False
        last_sites = self._last_group()
        return bool(last_sites) and last_sites != ",".join(job.study.expected)

    @property
    def changes(self) -> dict[str, str] | None:
        """How the current job differs from the one that the owner approved last, in words, by the
        key of each setting; None if no job was approved."""
        if self.posted is None:
            return None
        approved = self.approval.job
        if approved is None:
            return None
        return changes_between(approved, self.posted.job)

    @property
    def unapproved(self) -> str:
        """Why the current job waits for this peer's owner, or ''."""
        posted = self.posted
        if self.has_offer_since_decline:
            return NEW_OFFER
        if posted is not None and self.withdrawal:
            return f"this site has {self.withdrawal}, and takes no part in {posted.job.name}"
        if posted is None or self._is_outside():
            return ""
        return self._why_job_waits(posted) or self.changed_records.get(posted.run, "")

    @property
    def has_offer_since_decline(self) -> bool:
        """Whether the owner has declined, and the leader now offers a script that the owner has not
        answered. The owner still takes no part, but is asked again."""
        posted = self.posted
        if posted is None or self.withdrawal != DECLINED or not self.has_unread_offer(posted):
            return False
        return self.declined_offer not in (None, posted.job.experiment.script)

    @property
    def waits_only_for_records(self) -> bool:
        """Whether the current job is approved, and only its changed records wait for the owner."""
        posted = self.posted
        if posted is None or self.withdrawal:
            return False
        return bool(self.unapproved) and not self._why_job_waits(posted)

    def is_standing(self, posted: PostedJob) -> bool:
        """Whether a job may run without an approval of its own: the owner has approved later
        versions in advance, or is not asked about such jobs.
        """
        is_open_ended = self.approval.covers_later_jobs or not self.asks(posted.job)
        return is_open_ended and not self.withdrawal and not self._why_job_waits(posted)

    def _why_job_waits(self, posted: PostedJob) -> str:
        """Return why a job needs the owner's approval, or '' if it does not."""
        # The order matters. After a restore, no earlier approval counts. No approval of a run
        # stands for that of a script. A job that gives away more needs an approval of exactly this
        # run, so it is checked before standing approvals.
        if self.is_restored:
            return f"{RESTORED}, so {posted.job.name} needs your approval"
        if self.has_unread_offer(posted):
            return "the leader offers a script that would run on this machine"
        if posted.run == self.approval.run:
            return ""
        if weakened := self._weakening_by(posted.job):
            return weakened
        if self.is_approved(posted):
            return ""
        reason = self.asks(posted.job)
        # If the last approved job was private too, point out that the two budgets add up.
        if reason and posted.job.privacy.active:
            approved = self.approval.job
            if approved is not None and approved.privacy.active:
                reason += f", and spend another ε = {posted.job.privacy.epsilon:g}"
        return reason or self._why_script_waits(posted)

    def may_run_offer(self, job: Job) -> bool:
        """Whether the owner has approved exactly the script that a job offers, and allows it."""
        limits = self.limits
        is_approved = self.approval.script == limits.offer_terms(job) and not self.is_restored
        return limits.runs_offer(job) and is_approved and not limits.offer_refusal()

    def has_unread_offer(self, posted: PostedJob) -> bool:
        """Whether another member's job waits until the owner has approved its script."""
        if posted.run == self.own_run or not self.limits.runs_offer(posted.job):
            return False
        return self.is_restored or self.approval.script != self.limits.offer_terms(posted.job)

    def _why_script_waits(self, posted: PostedJob) -> str:
        """Starting a script allows a private job's ε once, as an approval does."""
        job = posted.job
        is_private_script = job.trains_script and job.privacy.active
        if not is_private_script or self.approve == "never" or not self._spends_again(posted.run):
            return ""
        return f"the job {job.name} would spend another ε = {job.privacy.epsilon:g} on your records"

    def asks(self, job: Job) -> str:
        """Return why the owner must be asked before another member's job runs here, or ''."""
        return why_asked(job, approve=self.approve, private_data=self.private_data(job))

    @property
    def weakening(self) -> str:
        """How the current job gives away more than the version before; '' if it does not, or if the
        owner has approved it."""
        posted = self.posted
        if posted is None or posted.run == self.approval.run or self._is_outside():
            return ""
        return self._weakening_by(posted.job)

    def _weakening_by(self, job: Job) -> str:
        if not self.uses_owners_data(job):
            return ""
        return self.protection.weakened_by(job, has_own_source=bool(self.limits.source))

    def protection_of(self, job: Job) -> Protection:
        """Return how a job protects the data of this peer."""
        if not self.uses_owners_data(job):
            return Protection()
        return Protection.of(job, has_own_source=bool(self.limits.source))

    @property
    def sets_protection(self) -> bool:
        """Whether the next version must protect the owner as well as the current one."""
        posted = self.posted
        if posted is None or self._is_outside() or not self.uses_owners_data(posted.job):
            return False
        may_be_read = self.approve != "never" and not self.weakening
        return posted.run == self.approval.run or may_be_read

    def uses_owners_data(self, job: Job) -> bool:
        """Whether a job has data to protect, or the owner wants to be asked about all jobs."""
        return job.trains_script or bool(self.private_data(job)) or self.approve == "always"

    def private_data(self, job: Job) -> str:
        """Return the source of the private data on which a job trains here, or ''."""
        source = self.limits.source or job.data.source
        # OWN means that each peer names its own data, and this peer has named no data.
        has_no_data = source == OWN
        return "" if job.trains_script or has_no_data or is_public(source) else source

    def allowed_source(self) -> str:
        """Return the current job's data source. Returns OWN, which names no data, if there is no
        job or if its source is not allowed.

        A path that is not allowed must not even be looked up: for //server/share, Windows logs in
        to that server as the owner."""
        if self.posted is None:
            return OWN
        source = self.posted.job.data.source
        is_trusted = self.posted.run == self.own_run or source in self.limits.allowed
        return source if is_trusted or not is_local(source) else OWN

    def allow(self, names: tuple[str, ...]) -> None:
        """Set which local code and files jobs may use, and check the current job again."""
        self.limits.allowed = frozenset(names)
        posted = self.posted
        if posted is None:
            return
        is_own = posted.run == self.own_run
        refused = self.limits.privacy_refusal(posted.job) if is_own else self.refusal(posted.job)
        self.posted = replace(posted, refused=refused)

    def refusal(self, job: Job) -> Message:
        """Return why this peer does not run a job that came from the network; empty if it does."""
        return self.limits.refusal(job)
