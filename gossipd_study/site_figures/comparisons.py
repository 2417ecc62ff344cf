"""What `gossipctl compare` has found at this site, and the part of it that the owner shows.

Rules kept here:
- the whole result stays on this machine, one for each run. Others get a `Result` once the owner
  shows it, until the owner takes it back or another job begins;
- nothing is shown of a private job: the model that was trained alone is not private;
- nothing is shown whose main figure rests on too few records (`gossipd.tasks.withholding`). Not the
  accuracy either: of a rare outcome, it tells the number of events;
- nothing is shown that tells about too few records by subtraction. So the best model is left out,
  whose records are a part of the last one's; and after a change of the data, the number of held-out
  records must differ enough from those that were shown before;
- figures from before a change of the data are neither shown nor listed;
- what may no longer be shown is taken back at once.
"""

from __future__ import annotations

import hashlib
import json
from typing import Any

import msgspec

from daemon.job.local_job import LocalJob
from daemon.job.state.topics import RESULTS
from daemon.storage.job_store import JobStore
from gossipd.api.comparison import ModelComparison
from gossipd.tasks.metrics import title_of
from gossipd.tasks.withholding import SETTING, why_withheld
from gossipd_study.site_figures.shown_figures import Main, Result
from gossipd_study.site_figures.site_mean import Estimate
from learner.metadata.fingerprints import one_way

# Keys in the store.
COMPARED = "compared"
SHOWN_BEFORE = "shown_before"
MAX_REMEMBERED = 100  # states of the data; overflow rule: the oldest is forgotten

NOTHING_YET = "there are no figures of this job to show: gossipctl compare finds them"
PRIVATE = (
    "the job is private, and the figures tell something about records that it protects: they stay"
    " on this machine"
)
OUTDATED = "your data have changed since your figures were found; for new ones: gossipctl compare"


class Counts(msgspec.Struct, frozen=True):
    """On how many held-out groups of records a figure rests, and the same for each class."""

    groups: int
    classes: tuple[Counts, ...] = ()


class Model(msgspec.Struct, frozen=True):
    """The fields of a model in the whole result from which `Main` is made."""

    counts: Counts
    figures: dict[str, dict[str, float | None]]
    over_alone: dict[str, dict[str, float | None]] = {}


class Whole(msgspec.Struct, frozen=True):
    """The fields of the whole result that the daemon reads. A script without outputs has none."""

    main: str = ""
    models: dict[str, Model] = {}
    partners: bool = True
    rounds: dict[str, tuple[int, int]] = {}  # done and wanted, of the models that were trained
    verdict: str = ""
    fingerprint: str = ""

    @property
    def counts(self) -> Counts | None:
        """The counts of the records on which all models but the best one are evaluated."""
        return self.models["alone"].counts if "alone" in self.models else None

    @property
    def has_gain(self) -> bool:
        """Whether the difference between the last model and "alone" is due to joining."""
        done, wanted = self.rounds.get("alone", (0, 0))
        is_fair = done >= wanted and self.verdict != "unfinished"
        return "last" in self.models and self.partners and is_fair


class Kept(msgspec.Struct, frozen=True):
    """The newest comparison. `fingerprint` is that of its data, '' if it is not known."""

    run: str
    result: Result
    counts: Counts | None = None
    fingerprint: str = ""
    is_outdated: bool = False

    @property
    def groups(self) -> int:
        """On how many held-out groups of records the figures rest, 0 if it is not known."""
        return self.result.records if self.counts is None else self.counts.groups


async def keep(job: LocalJob, figures: dict[str, Any], whole: ModelComparison) -> None:
    """Store a comparison, and show it if the last one was shown. Raises ValueError, StoreFailed."""
    result = msgspec.convert(figures, Result)
    comparison = msgspec.convert(whole, Whole)
    result = msgspec.structs.replace(result, main=_main(job, comparison))
    fingerprint = comparison.fingerprint or job.local.progress.data.fingerprint
    kept = Kept(job.run, result, comparison.counts, fingerprint)
    values = {COMPARED: _text(kept), _key(job.run): json.dumps(whole)}
    await job.local.store.in_thread(job.local.store.put, values)
    if is_shown(job):
        post(job, shown=True)


def _main(job: LocalJob, whole: Whole) -> Main | None:
    if not whole.main or whole.counts is None or job.posted is None:
        return None
    estimates = {
        name.replace(" ", "_"): _estimate(whole.models[name].figures.get(whole.main))
        for name in ("constant", "alone", "last", "at home")
        if name in whole.models
    }
    if whole.has_gain:
        estimates["gain"] = _estimate(whole.models["last"].over_alone.get(whole.main))
    has_own_data = job.local.progress.part is None and job.board.private_data(job.posted.job)
    is_common = not (has_own_data or job.posted.job.trains_script)
    return Main(whole.main, whole.counts.groups, is_common, **estimates)


def _estimate(figure: dict[str, float | None] | None) -> Estimate | None:
    return None if figure is None else msgspec.convert(figure, Estimate)


def _key(run: str) -> str:
    return f"record compared {run}"


def _text(value: msgspec.Struct) -> str:
    return msgspec.json.encode(value).decode()


def whole_result(store: JobStore, run: str) -> ModelComparison | None:
    """All that the last comparison of a run has found, unless the data have changed since."""
    return json.loads(store.get(_key(run), "{}")) or None


def newest(job: LocalJob) -> Kept | None:
    """This site's comparison of the current run."""
    progress = job.local.progress
    text = job.local.store.get(COMPARED, "")
    if not text or (kept := msgspec.json.decode(text, type=Kept)).run != progress.run:
        return None
    if kept.fingerprint and progress.data.fingerprint:
        has_changed = kept.fingerprint != progress.data.fingerprint
    else:  # kept by an earlier release, or no learner has read the data
        has_changed = not kept.fingerprint and 0 < progress.data.since >= kept.result.round
    return msgspec.structs.replace(kept, is_outdated=True) if has_changed else kept


def why_not_shown(job: LocalJob) -> str:
    """Why this site's figures must stay here, '' if the owner may show them."""
    kept = newest(job)
    least = job.local.min_records
    if job.posted is not None and job.posted.job.privacy.active:
        return PRIVATE
    if kept is None or kept.is_outdated:
        return NOTHING_YET if kept is None else OUTDATED
    metric = kept.result.main.metric if kept.result.main else kept.result.figure
    of_classes = [class_count.groups for class_count in kept.counts.classes] if kept.counts else []
    # Of two classes, also a mean over all records tells how rare one of them is.
    if why := why_withheld("" if len(of_classes) == 2 else metric, least, kept.groups, of_classes):
        return f"your {title_of(metric)} is withheld, and the other figures with it: {why}"
    for split, fingerprint, groups in _shown_before(job):
        is_same = kept.fingerprint in (fingerprint, one_way(fingerprint))  # that of 0.5.0
        is_other = split == _split(job) and not is_same
        if is_other and least > 1 and abs(kept.groups - groups) < least:
            return (
                f"your figures are withheld: you have shown figures of {groups} held-out records or"
                f" groups before your data changed, and these are of {kept.groups}. The difference"
                f" could tell about fewer than {least} ({SETTING})"
            )
    return ""


def _shown_before(job: LocalJob) -> list[list[Any]]:
    """For each state of the data that figures were shown of: `_split`, fingerprint and groups."""
    states: list[list[Any]] = json.loads(job.local.store.get(SHOWN_BEFORE, "[]"))
    return states


def _split(job: LocalJob) -> str:
    """Return a digest that is equal for runs that hold out the same records of the same data."""
    assert job.posted is not None
    settings = json.loads(job.posted.text)
    return hashlib.sha256(
        repr([settings.get(key) for key in ("data", "seed")]).encode()
    ).hexdigest()


def is_shown(job: LocalJob) -> bool:
    """Whether the other members see this site's figures of the current run."""
    notice = job.notices.own(RESULTS.name)
    return notice is not None and bool(notice.text) and notice.run == job.local.progress.run


def post(job: LocalJob, *, shown: bool) -> None:
    """Show this site's figures if they may leave; else take back those that were shown."""
    kept = newest(job)
    text = ""
    if shown and kept is not None and not why_not_shown(job):
        text = _text(_for_others(kept, job.local.min_records))
        before = _shown_before(job)
        entry = [_split(job), kept.fingerprint, kept.groups]
        if kept.fingerprint and entry not in before:
            job.local.remember({SHOWN_BEFORE: json.dumps([*before, entry][-MAX_REMEMBERED:])})
    elif shown:
        job.local.report("share.withheld", {"what": RESULTS.name, "reason": why_not_shown(job)})
    last = job.notices.own(RESULTS.name)
    if last is None or (last.run, last.text) != (job.run, text):
        job.notices.post(RESULTS.name, text, run=job.run)


def _for_others(kept: Kept, least: int) -> Result:
    """Return the result that others may see.

    The accuracy of the constant answer is the share of one class. So it is left out unless this
    class and the rest are both large enough."""
    main = kept.result.main
    if main is None or main.metric != "accuracy" or main.constant is None:
        return kept.result
    right = round(main.constant.value * main.groups)
    if not why_withheld("constant", least, main.groups, (right, main.groups - right)):
        return kept.result
    return msgspec.structs.replace(kept.result, main=msgspec.structs.replace(main, constant=None))


async def follow_changes(job: LocalJob) -> None:
    """Apply the rules again when the data or the owner's limit change. Runs for ever."""
    local = job.local
    seen = None
    while True:
        progress = local.progress
        now = progress.run, progress.data.fingerprint, progress.data.since, local.min_records
        if now != seen and job.posted is not None:
            seen = now
            if (kept := newest(job)) is not None and kept.is_outdated:
                local.remember({COMPARED: _text(kept), _key(kept.run): "{}"})
            if is_shown(job):
                post(job, shown=True)
        await local.news()
