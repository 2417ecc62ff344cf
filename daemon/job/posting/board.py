"""The network's job. It has a version and spreads from neighbour to neighbour.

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
- the same job again needs no second approval, unless it is private and has spent some of its ε;
- a job that hides this owner's updates among fewer members than the one before waits, too, also for
  a training script and after an approval of later versions.
"""

from __future__ import annotations

import hashlib
import json
import math
import re
import shlex
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from daemon.job.state.messages import MAX_VERSION, JobOffer, Proof
from gossipd.bases.pin import megabytes
from learner.job.data_sources import OWN, is_public
from learner.job.reading import job_from_json
from learner.job.reasons import CODE, LARGE_BASE, PRIVACY, UNMASKED
from learner.job.settings import Job
from learner.metadata.answer import has_plain_totals, has_totals
from learner.schema import SchemaError, as_table, flat, toml_value
from overlay.identity.certificates import read_chain

CODE_KEYS = ("model.code", "model.attached")  # not shown as settings: owners read the code
MAX_SHOWN = 60  # characters of a setting
BRINGS_CODE = (
    "the job brings code along ({name}), which this peer's owner refuses (learner.code in {file})"
)
TOO_LARGE = (
    "the job's base {name} has {size}, and this peer's owner allows {limit:g} GB; to take part,"
    " raise bases.max_gb in {file}"
)
PIN = "model.pinned."  # how the keys of a base's pin begin
NOT_PRIVATE = (
    "the job has no privacy, which this peer's owner requires (privacy.require in {file}); submit"
    ' one with privacy.mechanism = "records"'
)
NOT_MASKED = (
    "the job has no secure aggregation, which this peer's owner requires"
    " (privacy.secure_aggregation in {file}); submit one with privacy.secure_aggregation = true"
)


@dataclass(frozen=True)
class PostedJob:
    """A job of the network. `text` is its JSON as its author signed it. `refused` says why this
    peer does not run it, '' if it does."""

    version: int
    job: Job
    text: str
    proof: Proof
    refused: str = ""

    @property
    def offer(self) -> JobOffer:
        """The message that sends this job to a neighbour."""
        return JobOffer(self.version, self.text, self.proof)

    @cached_property
    def digest(self) -> str:
        """See `digest_of`."""
        return digest_of(self.text)

    @cached_property
    def sha256(self) -> str:
        """Of the job's text, with all digits."""
        return hashlib.sha256(self.text.encode()).hexdigest()

    @cached_property
    def run(self) -> str:
        """The name of the run. Submitting the same job again starts another run. Each message of a
        round asks for it, and the text may have megabytes."""
        return run_name(self.version, self.text)

    @property
    def rank(self) -> tuple[int, str]:
        """The job with the highest rank wins."""
        return self.version, self.digest

    def brief(self) -> dict[str, Any]:
        """The job's summary for the control API."""
        return {
            "name": self.job.name,
            "version": self.version,
            "digest": self.digest,
            "run": self.run,
            "refused": self.refused,
            "author": read_chain(self.proof.chain).peer_id if self.proof.chain else None,
        }


def digest_of(text: str) -> str:
    """The first 16 hex digits of the SHA-256 of a job's text."""
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def run_name(version: int, text: str) -> str:
    """The name of a job's run."""
    return f"{version}-{digest_of(text)}"


def is_run_name(word: str) -> bool:
    """Whether `word` has the form of `run_name`."""
    return re.fullmatch(r"[0-9]+-[0-9a-f]{16}", word) is not None


@dataclass(frozen=True, slots=True)
class Approval:
    """The owner's last approval: its `run` and the job's `text`. `kind` is set (see `kind_of`) if
    later jobs of the same kind need no approval, otherwise ''. The approval of a private job has
    one budget: if that was not touched, it has `moved_to` the run of the same job again."""

    run: str = ""
    text: str = ""
    kind: str = ""
    moved_to: str = ""


def kind_of(job: Job) -> str:
    """A digest of what an owner decides on: the model, the data, the privacy and any totals."""
    table = as_table(job)
    decided = [table[key] for key in ("model", "data", "privacy")]
    if has_totals(job):
        decided += [table.get("statistics"), job.study.evaluation, job.study.expected]
    return digest_of(json.dumps(decided))


def smallest_group(job: Job) -> int:
    """Among how many members a job hides an update at least; 0 without secure aggregation."""
    return job.peers_needed if job.privacy.secure_aggregation else 0


def _shown(value: Any) -> str:
    text = "nothing" if value is None else toml_value(value)
    return text if len(text) <= MAX_SHOWN else f"{text[:MAX_SHOWN]}…"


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
        last_group: Callable[[], str] = str,
    ) -> None:
        """`allowed`: the code, files and downloads of this machine that a job from the network may
        use. `source`: this peer's own data source; if it has one, the job's is not checked.
        `approve`: the setting learner.approve. `only_private`: the setting privacy.require.
        `only_masked`: the setting privacy.secure_aggregation. `code`: the setting learner.code.
        `file`: where the owner's settings are. `max_base_gb`: the setting bases.max_gb.
        `last_group`: the sites of this peer's last totals, with commas."""
        self._last_group = last_group
        self._allowed = frozenset(allowed)
        self._source = source
        self.approve, self._only_private, self.file = approve, only_private, file
        self.code, self.max_base_gb, self.only_masked = code, max_base_gb, only_masked
        self.smallest_before = 0  # `smallest_group` of the last job that could run here
        self.approval = Approval()
        self.own_run = ""  # the run that this peer's owner submitted last; its code is trusted
        self.posted: PostedJob | None = None
        self.is_void = False  # the author of `posted` was revoked, so any other job replaces it

    @property
    def rank(self) -> tuple[int, str]:
        """The rank that another job must exceed; (0, '') if there is no job or it is void."""
        return (0, "") if self.posted is None or self.is_void else self.posted.rank

    def proposal(self, job: Job) -> PostedJob:
        """An unsigned posting of a job that this peer's owner submits, with a higher version than
        the current job. Its code is trusted. Raises JobRejected if there is no higher version, or
        if its owner requires more privacy."""
        if reason := self._too_open(job):
            raise JobRejected(reason)
        version = self.posted.version + 1 if self.posted is not None else 1
        if version > MAX_VERSION:
            if not self.is_void:
                raise JobRejected("the current job has the last version: revoke its author first")
            version = 1
        return PostedJob(version, job, job.to_json(), Proof())

    def post(self, posted: PostedJob) -> bool:
        """Make a posting the current job; False if its rank is too low."""
        if posted.rank <= self.rank:
            return False
        self.posted, self.is_void = posted, False
        return True

    def candidate(self, offer: JobOffer) -> PostedJob | None:
        """A neighbour's job, None if its rank is too low. Raises JobRejected if it is invalid."""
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
        refused = self._too_open(job) if own else self.refusal(job)
        self.posted = PostedJob(offer.version, job, offer.text, offer.proof, refused)
        self.own_run = self.posted.run if own else ""

    @property
    def refusal_code(self) -> str:
        """The reason code that tells other peers why this peer does not run the current job."""
        if self.posted is not None and self._too_open(self.posted.job):
            return UNMASKED if self._is_unmasked(self.posted.job) else PRIVACY
        return LARGE_BASE if self.posted is not None and self._too_large(self.posted.job) else CODE

    def is_approved(self, posted: PostedJob) -> bool:
        """Whether this peer's owner has submitted or approved this job, or all jobs of its kind."""
        if posted.run in (self.approval.run, self.approval.moved_to):
            return True
        if self.changes_group(posted.job):
            return False
        is_same = not posted.job.privacy.active and self.is_approved_job(posted)
        # Compute the kind again: the stored digest is outdated once a release adds a setting.
        last = self.approved_job if self.approval.kind and not is_same else None
        return is_same or (last is not None and kind_of(last) == kind_of(posted.job))

    def changes_group(self, job: Job) -> bool:
        """Whether its totals would differ from the last ones by a site, and so reveal that site."""
        return has_totals(job) and self._last_group() not in ("", ",".join(job.study.expected))

    def is_approved_job(self, posted: PostedJob) -> bool:
        """Whether a run has the job that was approved last. It may wait for fewer sites:
        `training.min_peers` says with how few it trains."""
        if posted.text == self.approval.text:
            return True
        last = self.approved_job if (without := posted.job.study.without) else None
        if last and has_plain_totals(posted.job) and not has_plain_totals(last):
            return False
        return bool(
            last and replace(last, study=replace(last.study, without=without)) == posted.job
        )

    @property
    def approved_job(self) -> Job | None:
        """The job that the owner approved last; None if there was none."""
        text = self.approval.text
        return job_from_json(text, source="the last job") if text else None

    @property
    def changes(self) -> list[str] | None:
        """How the current job differs from the one that the owner approved last; None if there was
        none."""
        if self.posted is None or (last := self.approved_job) is None:
            return None
        before, now = flat(as_table(last)), flat(as_table(self.posted.job))
        keys = sorted(key for key in before.keys() | now.keys() if not key.startswith(PIN))
        is_other_base = last.model.pinned != self.posted.job.model.pinned
        return ["the base (the pretrained model)"] * is_other_base + [
            "the code of the model" if key in CODE_KEYS
            else f"{key}: {_shown(before.get(key))} → {_shown(now.get(key))}"
            for key in keys if before.get(key) != now.get(key)
        ]  # fmt: skip

    @property
    def unapproved(self) -> str:
        """Why the current job waits for this peer's owner, or ''."""
        posted = self.posted
        if posted is None or posted.run == self.approval.run:
            return ""
        if weaker := self._weaker(posted.job):
            return weaker
        if self.is_approved(posted) or not (reason := self.asks(posted.job)):
            return ""
        is_again = posted.job.privacy.active and (last := self.approved_job) and last.privacy.active
        return reason + f", and spend another ε = {posted.job.privacy.epsilon:g}" * bool(is_again)

    def asks(self, job: Job) -> str:
        """Why another member's job waits until this peer's owner has approved it, or ''."""
        if job.brings_code:
            return f"the job {job.name} brings code that would run on this machine"
        if self.approve == "never":
            return ""
        if data := self.private_data(job):
            does = "train" if job.trains else "compute totals"
            return f"the job {job.name} would {does} on your data ({data})"
        if (base := job.base) is not None:
            return f"the job {job.name} needs the pretrained model {base}"
        return f"the job {job.name} is new" if self.approve == "always" else ""

    def _weaker(self, job: Job) -> str:
        """How a job hides this owner's updates less than the one before, if the owner is asked."""
        before, now = self.smallest_before, smallest_group(job)
        if now >= before or not (self.asks(job) or (job.trains_script and self.approve != "never")):
            return ""
        if not now:
            return f"the job {job.name} drops secure aggregation: others would see your model"
        return f"the job {job.name} lowers the smallest group from {before} to {now} members"

    def private_data(self, job: Job) -> str:
        """The source of the private data on which a job trains here, or ''."""
        source = self._source or job.data.source
        has_none = source == OWN  # the job leaves the data to each peer, and this one has none
        return "" if job.trains_script or has_none or is_public(source) else source

    def allow(self, names: tuple[str, ...]) -> None:
        """Change the allowed names: this may permit or forbid the current job."""
        self._allowed = frozenset(names)
        if (posted := self.posted) is not None:
            why = self._too_open if posted.run == self.own_run else self.refusal
            self.posted = replace(posted, refused=why(posted.job))

    def not_allowed(self, names: Iterable[str]) -> list[str]:
        """The names in `names` that jobs from the network may not use."""
        return [name for name in names if name not in self._allowed]

    def _is_unmasked(self, job: Job) -> bool:
        return self.only_masked and not job.privacy.secure_aggregation

    def _too_open(self, job: Job) -> str:
        if self._is_unmasked(job):
            return NOT_MASKED.format(file=self.file)
        is_too_open = self._only_private and not job.privacy.active
        return NOT_PRIVATE.format(file=self.file) if is_too_open else ""

    def _too_large(self, job: Job) -> str:
        base, limit = job.base, self.max_base_gb
        if base is None or base.size <= 1e9 * limit:
            return ""
        size = megabytes(base.size)
        return TOO_LARGE.format(name=base.name, size=size, limit=limit, file=self.file)

    def refusal(self, job: Job) -> str:
        """Why this peer does not run a job that came from the network, or ''.

        Such a job can only use code and files that this peer's owner has allowed.
        """
        if reason := self._too_open(job) or self._too_large(job):
            return reason
        if job.brings_code and self.code == "refuse":
            return BRINGS_CODE.format(name=job.model.name.partition(":")[0], file=self.file)
        if not (not_allowed := self.not_allowed(job.local_names(own_data=bool(self._source)))):
            return ""
        return (
            f"the network's job wants to use {', '.join(not_allowed)} of this machine, which this"
            " peer's owner has not allowed; if you trust it: gossipctl allow"
            f" {shlex.join(not_allowed)}"
        )
