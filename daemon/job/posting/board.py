"""Holds the network's current job, and decides whether it may run at this peer.

A job is the set of settings that all peers train with. It has a version, and spreads from neighbour
to neighbour (`spreading`). Each submission starts a new *run*. Two things can keep a job from
running here: it is *refused* if the settings of this peer's owner forbid it, and *unapproved* while
it waits for the owner's consent. Such checks return their reason as a sentence, or '' if there is
none.

A job is *private* if it uses differential privacy, with the budget ε. Its *base* is a pretrained
model. Its *totals* are sums over the records of all sites, from which statistics are computed. With
secure aggregation, updates are *masked*, so that others see only their sum. A `Message` and its
`Remedy` are worded for the terminal, and with `page=` for the web page.

Rules kept here:
- the job with the highest (version, digest) wins at every peer, so all peers end with the same job.
  If a job's author is revoked, any other job replaces it, but it stays current until another one
  arrives;
- the digest is that of the text as the author posted it, so that it is the same in every version of
  this program;
- a job from the network is checked as strictly as a job file before it is accepted, and stored
  before it is sent on;
- a job from the network that needs code which this peer's owner did not allow does not run here,
  but is sent on, because other owners may allow it;
- another member's job that would train on this owner's private data waits for the owner's approval
  (`learner.approve`), and so does every job that contains code or needs a pretrained model;
- the same job again needs no second approval, unless it is private and has spent some of its ε. Nor
  does a job for scripts that only has dpsgd in place of scaffold, and so sends less;
- an approval of a lower threshold is for one run, so its owner is asked again about the next;
- a job also waits if its secure sums need fewer members than those of the previous job, or if that
  was a closed study and this one has further recipients. This holds even if the owner runs a
  training script, or has approved later versions in advance;
- after a restore from a backup, the owner may have withdrawn, so any job waits for an approval
  (`daemon.storage.stale_state`).
"""

from __future__ import annotations

import hashlib
import json
import math
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from daemon.job.state.messages import MAX_VERSION, JobOffer, Proof
from gossipd.api.jobs import JobBrief
from gossipd.bases.pin import megabytes
from gossipd.messages import ASK_OPERATOR, NO_MESSAGE, Message, Remedy
from gossipd.system import shell
from learner.job.data_sources import OWN, is_local, is_public
from learner.job.defaults import is_fallback
from learner.job.reading import job_from_json
from learner.job.reasons import CODE, LARGE_BASE, PRIVACY, UNMASKED
from learner.job.settings import Job
from learner.metadata.totals import asked_threshold, has_plain_totals, has_totals
from learner.sandbox.confinement import unconfined_refusal
from learner.schema import SchemaError, as_table, flat, toml_value
from overlay.identity.certificates import read_chain

CODE_KEYS = ("model.code", "model.attached")  # not shown as settings: owners read the code
MAX_SHOWN = 60  # a list of changes shows at most this many characters of a value
BASE_KEY_PREFIX = "model.pinned."  # of the settings that identify the base's files


@dataclass(frozen=True)
class PostedJob:
    """A job of the network. `text` is its JSON as its author signed it. `refused` says why this
    peer does not run it, and is empty if it does."""

    version: int
    job: Job
    text: str
    proof: Proof
    refused: Message = NO_MESSAGE

    @property
    def offer(self) -> JobOffer:
        """The message that sends this job to a neighbour."""
        return JobOffer(self.version, self.text, self.proof)

    @cached_property
    def digest(self) -> str:
        """The short hash of the job's text."""
        return digest_of(self.text)

    @cached_property
    def sha256(self) -> str:
        """The full SHA-256 of the job's text, in hex."""
        return hashlib.sha256(self.text.encode()).hexdigest()

    @cached_property
    def run(self) -> str:
        """The name of the run. Submitting the same job again starts another run.

        Cached, because each message of a round needs it, and the text may have megabytes."""
        return run_name(self.version, self.text)

    @property
    def rank(self) -> tuple[int, str]:
        """The job with the highest rank wins."""
        return self.version, self.digest

    def brief(self) -> JobBrief:
        """Return the job's summary for the control API."""
        return {
            "name": self.job.name,
            "version": self.version,
            "digest": self.digest,
            "run": self.run,
            "refused": str(self.refused),
            "author": read_chain(self.proof.chain).peer_id if self.proof.chain else None,
        }


def digest_of(text: str) -> str:
    """Return the first 16 hex digits of the SHA-256 of a job's text."""
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def run_name(version: int, text: str) -> str:
    """Return the name of a job's run."""
    return f"{version}-{digest_of(text)}"


def is_run_name(word: str) -> bool:
    """Whether `word` has the form of `run_name`."""
    return re.fullmatch(r"[0-9]+-[0-9a-f]{16}", word) is not None


@dataclass(frozen=True, slots=True)
class Approval:
    """The owner's last approval of a job."""

    run: str = ""
    text: str = ""  # the job's JSON
    kind: str = ""  # `kind_of` the job if later jobs of this kind are approved too, otherwise ''
    # Approving a private job grants its ε once. If none of it was spent when the same job is
    # submitted again, the approval moves to that new run.
    moved_to: str = ""
    lowered_for: str = ""  # `run` if the owner has also approved its lower threshold, otherwise ''
    repeat_of_owner: str = ""  # `run` if the owner has ordered it by job.repeat, otherwise ''


def kind_of(job: Job) -> str:
    """Hash the settings that an owner decides on: model, data, privacy and any totals.

    Jobs with the same hash are of the same "kind", and one approval can cover them all."""
    table = as_table(job)
    decisive_settings = [table[key] for key in ("model", "data", "privacy")]
    if has_totals(job):
        decisive_settings += [table.get("statistics"), job.study.evaluation, job.study.expected]
    return digest_of(json.dumps(decisive_settings))


def smallest_group(job: Job) -> int:
    """Return the minimum number of members in a secure sum; 0 without secure aggregation."""
    return job.peers_needed if job.privacy.secure_aggregation else 0


def _format_setting(value: Any) -> str:
    """Format a setting's value as TOML, shortened to MAX_SHOWN characters."""
    text = "nothing" if value is None else toml_value(value)
    return text if len(text) <= MAX_SHOWN else f"{text[:MAX_SHOWN]}…"


def _changed_sites(before: tuple[str, ...], now: tuple[str, ...]) -> str:
    """Name all new and dropped sites, which a shortened list could hide."""
    changes = [f"{site} is new" for site in now if site not in before]
    changes += [f"{site} is dropped" for site in before if site not in now]
    return f"study.sites: {', '.join(changes) or 'another order'}"


class JobRejected(ValueError):
    """A job that is invalid or cannot be posted."""


class JobBoard:
    """Holds the current job, `posted`."""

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
        is_outside: Callable[[], bool] = bool,
        last_group: Callable[[], str] = str,
    ) -> None:
        """Take the settings of this peer's owner, which are in the `file`.

        - `allowed`: the code, files and downloads of this machine that others' jobs may use;
        - `source`: this peer's own data source; if it has one, the job's is not checked;
        - `approve`: when the owner is asked about a job (learner.approve): "never", "always", or
          otherwise if it uses private data or a base. A job that brings code is always asked about;
        - `only_private`: refuse jobs without differential privacy (privacy.require);
        - `only_masked`: refuse jobs without secure aggregation (privacy.secure_aggregation);
        - `code`: whether to ask about a job that brings code, or refuse it (learner.code);
        - `max_base_gb`: the size of the largest allowed base (bases.max_gb);
        - `is_outside`: returns whether the job is a closed study of other sites;
        - `last_group`: returns the sites of this peer's last totals, with commas; by default ''."""
        self._is_outside = is_outside
        self._last_group = last_group
        self._allowed = frozenset(allowed)
        self._source = source
        self.approve = approve
        self._only_private = only_private
        self.file = file
        self.code = code
        self.max_base_gb = max_base_gb
        self.only_masked = only_masked
        self.smallest_before = 0  # `smallest_group` of the last job that could run here
        self.recipients_before: tuple[str, ...] = ()  # that job's `Study.recipients`
        self.approval = Approval()
        # By run: why its data need an approval (`gossipd_study.totals.approved_records`).
        self.changed_records: dict[str, str] = {}
        self.withdrawal = ""  # its kind, if the owner has declined or withdrawn (`withdrawals`)
        self.is_restored = False  # from a backup, and the owner has not approved the job since
        self.own_run = ""  # the run that this peer's owner submitted last; its code is trusted
        self.posted: PostedJob | None = None
        self.is_void = False  # the author of `posted` was revoked, so any other job replaces it

    @property
    def rank(self) -> tuple[int, str]:
        """The rank that another job must exceed; (0, '') if there is no job or it is void."""
        return (0, "") if self.posted is None or self.is_void else self.posted.rank

    def proposal(self, job: Job) -> PostedJob:
        """Return an unsigned posting of a job that this peer's owner submits, with a higher version
        than the current job. Its code is trusted. Raises JobRejected if there is no higher version,
        or if its owner requires more privacy."""
        if reason := self._privacy_refusal(job):
            raise JobRejected(reason)
        version = self.posted.version + 1 if self.posted is not None else 1
        if version > MAX_VERSION:
            if not self.is_void:
                raise JobRejected("the current job has the last version: revoke its author first")
            version = 1
        return PostedJob(version, job, job.to_json(), Proof())

    def approval_by_submission(self, posted: PostedJob, *, is_repeat: bool = False) -> Approval:
        """Return the approval of a job that this peer's owner submits, before it is posted.

        To ask for a lower threshold is to approve it. But an owner that only repeats the current
        job's request, and has not approved that for these sites, keeps its own threshold."""
        asked = asked_threshold(posted.job)
        lowers = bool(asked)
        if asked and self.posted is not None and asked_threshold(self.posted.job) == asked:
            has_no_new_site = set(posted.job.study.sites) <= set(self.posted.job.study.sites)
            lowers = self.approval.lowered_for == self.posted.run and has_no_new_site
        return Approval(
            posted.run,
            posted.text,
            lowered_for=posted.run if lowers else "",
            repeat_of_owner=posted.run if is_repeat else "",
        )

    def post(self, posted: PostedJob) -> bool:
        """Make a posting the current job; False if its rank is too low."""
        if posted.rank <= self.rank:
            return False
        self.posted = posted
        self.is_void = False
        return True

    def candidate(self, offer: JobOffer) -> PostedJob | None:
        """Parse a neighbour's job; return None if its rank is too low to replace the current one.

        Raises JobRejected if it is invalid."""
        try:
            job = job_from_json(offer.text, source="the network's job")
        except SchemaError as error:
            raise JobRejected(str(error)) from None
        if (offer.version, digest_of(offer.text)) <= self.rank:
            return None
        return PostedJob(offer.version, job, offer.text, offer.proof, self.refusal(job))

    def restore(self, offer: JobOffer, *, own: bool) -> None:
        """Restore the job after a restart; `own` if this peer's owner submitted it."""
        job = job_from_json(offer.text, source="the remembered job")
        refused = self._privacy_refusal(job) if own else self.refusal(job)
        self.posted = PostedJob(offer.version, job, offer.text, offer.proof, refused)
        self.own_run = self.posted.run if own else ""

    @property
    def refusal_code(self) -> str:
        """The reason code that tells other peers why this peer does not run the current job."""
        if self.posted is None:
            return CODE
        job = self.posted.job
        if self._lacks_required_masking(job):
            return UNMASKED
        if self._privacy_refusal(job):
            return PRIVACY
        if self._size_refusal(job):
            return LARGE_BASE
        return CODE

    def is_approved(self, posted: PostedJob) -> bool:
        """Whether this peer's owner has submitted or approved this job, or all jobs of its kind."""
        if posted.run in (self.approval.run, self.approval.moved_to):
            return True
        if self.changes_group(posted.job):
            return False
        if self.approval.lowered_for and asked_threshold(posted.job):
            return False
        if not posted.job.privacy.active and self.is_approved_job(posted):
            return True
        if not self.approval.kind:
            return False
        # Compute the kind again: the stored digest is outdated once a release adds a setting.
        approved = self.approved_job
        return approved is not None and kind_of(approved) == kind_of(posted.job)

    def changes_group(self, job: Job) -> bool:
        """Whether a job computes totals over other sites than this peer's last totals.

        The difference between the two totals could reveal the figures of a single site."""
        if not has_totals(job):
            return False
        last_sites = self._last_group()
        return bool(last_sites) and last_sites != ",".join(job.study.expected)

    def is_approved_job(self, posted: PostedJob) -> bool:
        """Whether a posted job equals the one approved last, apart from sites that it leaves out,
        or from dpsgd in place of scaffold.

        Leaving out sites (`study.without`) needs no new approval, because the owner has approved
        training with as few as `training.min_peers`."""
        if posted.text == self.approval.text:
            return True
        left_out = posted.job.study.without
        if not (left_out or posted.job.trains_script):
            return False
        approved = self.approved_job
        if approved is None:
            return False
        if is_fallback(posted.job, approved):
            return True
        if not left_out:
            return False
        if has_plain_totals(posted.job) and not has_plain_totals(approved):
            return False  # so few sites remain that their totals are no longer masked
        return replace(approved, study=replace(approved.study, without=left_out)) == posted.job

    @property
    def approved_job(self) -> Job | None:
        """The job that the owner approved last; None if there was none."""
        text = self.approval.text
        return job_from_json(text, source="the last job") if text else None

    @property
    def changes(self) -> dict[str, str] | None:
        """How the current job differs from the one that the owner approved last, in words, by the
        key of each setting; None if no job was approved."""
        if self.posted is None:
            return None
        approved = self.approved_job
        if approved is None:
            return None
        changes = {}
        if approved.model.pinned != self.posted.job.model.pinned:
            changes["model.pinned"] = "the base (the pretrained model)"
        before = flat(as_table(approved))
        now = flat(as_table(self.posted.job))
        for key in sorted(before.keys() | now.keys()):
            if key.startswith(BASE_KEY_PREFIX) or before.get(key) == now.get(key):
                continue
            if key in CODE_KEYS:
                changes[key] = "the code of the model"
            elif key == "study.sites":
                changes[key] = _changed_sites(approved.study.sites, self.posted.job.study.sites)
            else:
                changes[key] = (
                    f"{key}: {_format_setting(before.get(key))} → {_format_setting(now.get(key))}"
                )
        return changes

    @property
    def unapproved(self) -> str:
        """Why the current job waits for this peer's owner, or ''."""
        posted = self.posted
        if posted is not None and self.withdrawal:
            return f"this site has {self.withdrawal}, and takes no part in {posted.job.name}"
        if posted is None or self._is_outside():
            return ""
        return self._why_job_waits(posted) or self.changed_records.get(posted.run, "")

    @property
    def waits_only_for_records(self) -> bool:
        """Whether the current job is approved, and only its changed records wait for the owner."""
        posted = self.posted
        if posted is None or self.withdrawal:
            return False
        return bool(self.unapproved) and not self._why_job_waits(posted)

    def is_standing(self, posted: PostedJob) -> bool:
        """Whether a job may run because later versions are approved, or the owner is not asked."""
        is_open_ended = bool(self.approval.kind) or not self.asks(posted.job)
        return is_open_ended and not self.withdrawal and not self._why_job_waits(posted)

    def _why_job_waits(self, posted: PostedJob) -> str:
        if self.is_restored:
            return f"this site was restored from a backup, so {posted.job.name} needs your approval"
        if posted.run == self.approval.run:
            return ""
        weakening = self._weakened_protection(posted.job)
        if weakening:
            return weakening
        if self.is_approved(posted):
            return ""
        reason = self.asks(posted.job)
        if reason and posted.job.privacy.active:
            approved = self.approved_job
            if approved is not None and approved.privacy.active:
                reason += f", and spend another ε = {posted.job.privacy.epsilon:g}"
        return reason

    def asks(self, job: Job) -> str:
        """Return why the owner must be asked before another member's job runs here, or ''."""
        if job.brings_code:
            return f"the job {job.name} brings code that would run on this machine"
        if self.approve == "never":
            return ""
        source = self.private_data(job)
        if source:
            action = "train" if job.trains else "compute totals"
            return f"the job {job.name} would {action} on your data ({source})"
        if job.base is not None:
            return f"the job {job.name} needs the pretrained model {job.base}"
        if self.approve == "always":
            return f"the job {job.name} is new"
        return ""

    def _weakened_protection(self, job: Job) -> str:
        """Say how a job protects less than the last one; '' if it does not, or the owner is not
        asked."""
        # `asks` does not count the data of an owner's own training script as private.
        asks_about_script = job.trains_script and self.approve != "never"
        if not (self.asks(job) or asks_about_script):
            return ""
        before = self.smallest_before
        now = smallest_group(job)
        if before and not now:
            return f"the job {job.name} drops secure aggregation: others would see your model"
        if now < before:
            return f"the job {job.name} lowers the smallest group from {before} to {now} members"
        if further := job.study.recipients_beyond(self.recipients_before):
            return f"the job {job.name} would give what you send to {further} too"
        return ""

    def private_data(self, job: Job) -> str:
        """Return the source of the private data on which a job trains here, or ''."""
        source = self._source or job.data.source
        has_no_data = source == OWN  # the job leaves the data to each peer; this one names none
        return "" if job.trains_script or has_no_data or is_public(source) else source

    def allowed_source(self) -> str:
        """Return the current job's data source; OWN without a job, or if that is not allowed.

        Other paths must not even be looked up: for //server/share, Windows logs in to that server
        as the owner."""
        if self.posted is None:
            return OWN
        source = self.posted.job.data.source
        is_trusted = self.posted.run == self.own_run or source in self._allowed
        return source if is_trusted or not is_local(source) else OWN

    def allow(self, names: tuple[str, ...]) -> None:
        """Set which local code and files jobs may use, and check the current job again."""
        self._allowed = frozenset(names)
        posted = self.posted
        if posted is None:
            return
        is_own = posted.run == self.own_run
        refused = self._privacy_refusal(posted.job) if is_own else self.refusal(posted.job)
        self.posted = replace(posted, refused=refused)

    def not_allowed(self, names: Iterable[str]) -> list[str]:
        """Return the names in `names` that jobs from the network may not use."""
        return [name for name in names if name not in self._allowed]

    def _lacks_required_masking(self, job: Job) -> bool:
        return self.only_masked and not job.privacy.secure_aggregation

    def _privacy_refusal(self, job: Job) -> Message:
        """Return a reason if the job has less privacy than the owner requires."""
        if self._lacks_required_masking(job):
            return Message(
                "the job has no secure aggregation, which this peer's owner requires"
                f" (privacy.secure_aggregation in {self.file})",
                Remedy(
                    "submit one with privacy.secure_aggregation = true",
                    page="the founder has to plan one with it",
                ),
                page="the study has no secure aggregation, which your site requires",
            )
        if self._only_private and not job.privacy.active:
            return Message(
                "the job has no privacy, which this peer's owner requires (privacy.require in"
                f" {self.file})",
                Remedy(
                    'submit one with privacy.mechanism = "records"',
                    page="the founder has to plan one with it",
                ),
                page="the study has no differential privacy, which your site requires",
            )
        return NO_MESSAGE

    def _size_refusal(self, job: Job) -> Message:
        """Return a reason if the job's pretrained model is larger than the owner allows."""
        base = job.base
        limit = self.max_base_gb
        if base is None or base.size <= 1e9 * limit:
            return NO_MESSAGE
        size_phrase = f"{base.name} has {megabytes(base.size)}"
        return Message(
            f"the job's base {size_phrase}, and this peer's owner allows {limit:g} GB",
            Remedy(
                f"to take part, raise bases.max_gb in {self.file}",
                page=f"to take part, {ASK_OPERATOR} to allow more",
            ),
            page=f"the pretrained model {size_phrase}, and your site allows {limit:g} GB",
        )

    def refusal(self, job: Job) -> Message:
        """Return why this peer does not run a job that came from the network; empty if it does.

        Such a job can only use code and files that this peer's owner has allowed."""
        if reason := self._privacy_refusal(job) or self._size_refusal(job):
            return reason
        page_remedy = f"if you trust it, {ASK_OPERATOR} to allow it"
        if job.brings_code and self.code == "refuse":
            file_name = job.model.name.partition(":")[0]
            return Message(
                f"the job brings code along ({file_name}), which this peer's owner refuses"
                f" (learner.code in {self.file})",
                Remedy("", page=page_remedy),
                page=f"the study brings its own program ({file_name}), which your site refuses",
            )
        if job.brings_code and (refusal := unconfined_refusal(self.code, self.file)):
            file_name = job.model.name.partition(":")[0]
            return refusal.prefixed(
                f"the job brings code along ({file_name}), and ",
                page=f"the study brings its own program ({file_name}), and ",
            )
        not_allowed = self.not_allowed(job.local_names(own_data=bool(self._source)))
        if not not_allowed:
            return NO_MESSAGE
        wants_phrase = f"wants to use {', '.join(not_allowed)} of this machine"
        return Message(
            f"the network's job {wants_phrase}, which this peer's owner has not allowed",
            Remedy(f"if you trust it: gossipctl allow {shell.join(not_allowed)}", page=page_remedy),
            page=f"the study {wants_phrase}, which your site has not allowed",
        )
