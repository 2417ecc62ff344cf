"""Compares what two versions of a job give away of an owner's data. No I/O.

The one rule of consent: a version that gives away more than the one before waits for an approval
that names it. No standing approval, flag or restart replaces that. More means:
- less differential privacy;
- fewer masks, on updates or on totals;
- more recipients;
- a kind of message that tells something new (`disclosures`);
- a weaker robust rule, with which other members could steer the owner's model;
- other data: a source, a column, a total or a part of the model that was not used before.

Code needs no comparison, because an approval always names its hash: that of a model's code
(`consent.why_asked`), and that of an offered script (`Approval.script`).

A further reason needs a field of `Protection`, its value in `of`, and a line in `weakened_by`. The
field's default must be the weakest value, because earlier releases have stored none.
"""

from __future__ import annotations

from dataclasses import dataclass

from daemon.job.posting.disclosures import beyond, disclosures_of
from daemon.job.posting.posted_job import digest_of
from learner.job.settings import Job
from learner.metadata.totals import has_plain_totals, has_totals
from learner.schema import as_table, toml_value

# The keys of [statistics] that ask for no total. A lower `least_records` has an
# approval of its own.
NO_TOTALS = ("only", "least_records")
# A use that covers all narrower ones, by the words with which these begin.
ALL_COLUMNS = "all columns"
ALL_LAYERS = "all layers"
COVERED = {ALL_COLUMNS: ("the column ", "another list of columns"), ALL_LAYERS: ("the layers ",)}
TOTALS_WITH = "totals with {}"
MAX_NAMED = 3  # a reason names this many new uses


@dataclass(frozen=True, slots=True)
class Protection:
    """How a version protects the owner's data. No version gives away more than `Protection()`."""

    budget: tuple[float, float] | None = None  # ε and δ; None without differential privacy
    smallest_group: int = 0  # of its secure sums; 0 without secure aggregation
    masks_totals: bool = False
    recipients: tuple[str, ...] = ()  # the sites of a closed study; empty for all members
    uses: tuple[str, ...] | None = None  # the sources, columns and totals in words; None for all
    sends: tuple[str, ...] | None = None  # the names of its disclosures; None for all
    liars: int = 0  # how many Byzantine members its robust rule tolerates

    @classmethod
    def of(cls, job: Job, *, has_own_source: bool) -> Protection:
        """`has_own_source` says that the owner's data replace the job's source."""
        privacy = job.privacy
        return cls(
            budget=(privacy.epsilon, privacy.delta) if privacy.active else None,
            smallest_group=smallest_group(job),
            masks_totals=has_totals(job) and not has_plain_totals(job),
            recipients=job.study.recipients,
            uses=(
                *_records_used(job, has_own_source=has_own_source),
                *_model_sent(job),
                *_totals_used(job),
            ),
            sends=tuple(row.name for row in disclosures_of(job)),
            liars=_tolerated_liars(job),
        )

    def weakened_by(self, job: Job, *, has_own_source: bool) -> str:
        """Say how a job gives away more than this protection allows; '' if it does not."""
        now = Protection.of(job, has_own_source=has_own_source)
        reasons = [self._less_privacy(now), self._fewer_masks(now)]
        if self.masks_totals and has_plain_totals(job):
            reasons.append("no longer masks your totals")
        if new_recipients := job.study.recipients_beyond(self.recipients):
            reasons.append(f"would give what you send to {new_recipients} too")
        if job.trains:
            reasons.append(self._less_robust(now))
        reasons.append(self._new_messages(now))
        reasons.append(self._other_data(now))
        text = ", and ".join(filter(None, reasons))
        return text and f"the job {job.name} {text}"

    def is_dropped_by(self, job: Job) -> bool:
        """Whether a job lacks the noise or the secure sums altogether, as one from a file does that
        does not name them."""
        lacks_noise = self.budget is not None and not job.privacy.active
        return lacks_noise or (self.smallest_group > 0 and not job.privacy.secure_aggregation)

    def _less_privacy(self, now: Protection) -> str:
        if self.budget is None:
            return ""
        if now.budget is None:
            return "drops differential privacy"
        for name, before, after in zip("εδ", self.budget, now.budget, strict=True):
            if after > before:
                return f"raises {name} from {before:g} to {after:g}"
        return ""

    def _fewer_masks(self, now: Protection) -> str:
        before = self.smallest_group
        if before and not now.smallest_group:
            return "drops secure aggregation: others would see your model"
        if now.smallest_group < before:
            return f"lowers the smallest group from {before} to {now.smallest_group} members"
        return ""

    def _less_robust(self, now: Protection) -> str:
        if now.liars >= self.liars:
            return ""
        if now.liars:
            return f"lowers robust.liars from {self.liars} to {now.liars}"
        return "drops its robust rule: one member could steer your model"

    def _new_messages(self, now: Protection) -> str:
        new = [] if self.sends is None else beyond(self.sends, now.sends or ())
        return f"would also send {'; '.join(row.text for row in new)}" if new else ""

    def _other_data(self, now: Protection) -> str:
        if self.uses is None:
            return ""
        used_before = set(self.uses)
        if self.recipients:  # a site beyond these is named as a further recipient
            further_sites = set(now.recipients) - set(self.recipients)
            used_before.update(map(TOTALS_WITH.format, further_sites))
        covered = tuple(start for use in used_before for start in COVERED.get(use, ()))
        new = [use for use in now.uses or () if not (use in used_before or use.startswith(covered))]
        if len(new) > MAX_NAMED:
            new[MAX_NAMED:] = [f"{len(new) - MAX_NAMED} more"]
        return f"would also use {', '.join(new)}" if new else ""


def smallest_group(job: Job) -> int:
    """Return the minimum number of members in a secure sum; 0 without secure aggregation."""
    return job.peers_needed if job.privacy.secure_aggregation else 0


def _tolerated_liars(job: Job) -> int:
    # A user's own rule is active without `liars` too.
    return max(job.robust.liars, 1) if job.trains and job.robust.active else 0


def _records_used(job: Job, *, has_own_source: bool) -> list[str]:
    if job.trains_script:  # the owner's script says what it reads
        return []
    data = job.data
    uses = [] if has_own_source else [f"the data {data.source}"]
    if data.options:
        uses.append(f"other data.options ({digest_of(toml_value(data.options))[:8]})")
    if data.attached:  # the job has only the hash of its columns
        uses.append(f"another list of columns ({data.attached[:8]})")
    elif not data.columns:
        uses.append(ALL_COLUMNS)
    for name, column in data.columns.items():
        if column.get("kind") != "left out":
            uses.append(f"the column {name!r}")
    return uses


def _model_sent(job: Job) -> list[str]:
    if not job.trains:
        return []
    personal = job.model.personal
    uses = ["your records for training"]
    uses.append(f"the layers outside {toml_value(personal)}" if personal else ALL_LAYERS)
    if job.model.buffers != "keep":
        uses.append("the model's buffers")
    return uses


def _totals_used(job: Job) -> list[str]:
    if not has_totals(job):
        return []
    uses = [TOTALS_WITH.format(site) for site in job.study.expected]
    if job.study.evaluation != "none":
        uses.append(f"an evaluation ({job.study.evaluation})")
    defaults = as_table(Job().statistics)
    for key, value in as_table(job.statistics).items():
        if key not in NO_TOTALS and value != defaults.get(key):
            uses.append(f"statistics.{key} = {toml_value(value)}")
    return uses
