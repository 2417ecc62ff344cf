"""The control API's methods that post the current job again: to begin a study without some of its
sites, and to train it anew.

Rules kept here:
- a repeat has another seed. That makes it a new training, also if it continues the last model, and
  owners are asked once. With the same seed, a secure sum of other members would begin with the same
  weights and nearly the same updates, which each learner refuses (`learner.sums.repeats`);
- `training.min_peers` is lowered to the sites that are left, but a job for several sites is never
  left to one;
- an author's own job needs no approval, so only a job that may run here can be posted again. An
  author who has withdrawn can still do so for the others, and stays withdrawn;
- a repeat is its author's approval of today's records (`gossipd_study.totals.approved_records`). It
  stays one if it begins without some sites;
- a repeat need not wait for a question about changed records. Its run reads them again, and asks
  again if only a few differ.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable
from dataclasses import replace
from typing import Annotated

from daemon.advice.job_checks import read_again
from daemon.api.job.posting import post
from daemon.control.declaring import Audit, method
from daemon.control.errors import Code, job_invalid, refused
from daemon.job.local_job import LocalJob
from daemon.job.posting.posted_job import PostedJob
from daemon.job.state.roster import Standing, min_sites, missing
from gossipd.api.jobs import BegunStudy, RepeatedJob, ResubmittedJob
from gossipd.api.parameters import AbsentSites, AddedSites
from gossipd.messages import Message, Remedy
from learner.job.sections.study import Study, check_study, site_name
from learner.job.secure_sums import MAX_MEMBERS, whole_rounds
from learner.job.settings import Job
from learner.metadata.totals import has_plain_totals
from learner.schema import suggestion

EXCLUDED_KEY = "excluded_sites"  # in the store: those that this owner has dropped by name
NO_ROSTER = Message(
    "the job has no roster (study.sites), so it waits for no site",
    page="the study names no sites, so it waits for none",
)
NO_LAST_MODEL = (
    "the runs of a script's experiment take no model from each other. To train longer, begin"
    " another experiment: gossipd run --set KEY=VALUE"
)
NO_MODEL = (
    "the current version starts from fresh weights and has not begun, so it has no model to"
    " continue: leave --continue out"
)
GONE = (Standing.WITHDRAWN, Standing.DECLINED)
HAS_BEGUN = Message(
    "the study has begun",
    Remedy(
        "to train it anew: gossipctl job repeat --without NAME",
        page="to start it anew, repeat the study",
    ),
)


@method(
    "job.begin", errors=[Code.JOB_INVALID, Code.NETWORK_REFUSED], audit=Audit(shows=("without",))
)
async def begin(job: LocalJob, /, without: AbsentSites = None) -> BegunStudy:
    """Let a study begin without some sites of its roster.

    That is a new version of the job. Owners who have approved the last one are asked again only
    if `min_peers` had to be lowered, or totals would reveal more."""
    settings = _posted(job).job
    progress = job.local.progress
    study = settings.study
    if not study.sites:
        raise job_invalid(NO_ROSTER)
    if progress.start.has_begun or job.extension.has_fixed_group:
        raise refused(HAS_BEGUN)
    names = (
        _on_roster(without, study) if without else [s.name for s in missing(progress.start.roster)]
    )
    if not set(names) - set(study.without):
        raise refused(
            Message(
                "the study does not wait for these sites", Remedy("see: gossipctl status", page="")
            )
        )
    left_out = tuple(site for site in study.sites if site in (*names, *study.without))
    changed = _for_sites(settings, replace(study, without=left_out))
    loses_masks = has_plain_totals(changed) and not has_plain_totals(settings)
    asks_again = (
        changed.training != settings.training or loses_masks or job.board.changes_group(changed)
    )
    if changed.experiment.number:  # as a copy, so it keeps the algorithm that the script has got
        changed = replace(changed, algorithm_keys=None)
    is_repeat = job.board.approval.repeat_of_owner == job.run
    result = await _post(job, changed, is_repeat=is_repeat)
    return {**result, "without": list(left_out), "asks_again": asks_again}


@method(
    "job.repeat",
    errors=[Code.JOB_INVALID, Code.NETWORK_REFUSED],
    audit=Audit(shows=("continues", "without", "add")),
)
async def repeat(
    job: LocalJob,
    /,
    continues: Annotated[bool, "begin with the last model instead of fresh weights"] = False,
    without: Annotated[list[str] | None, "further sites to drop from the roster"] = None,
    add: AddedSites = None,
) -> RepeatedJob:
    """Train the job anew with today's sites and data. Earlier runs keep their models.

    Sites that have joined since are added to a roster. Those that have declined or withdrawn are
    dropped. This approves the run on this site's records, unless only a few have changed."""
    posted = _posted(job, compares_anew=True)
    local = job.local
    settings = posted.job
    study = posted.job.study
    if settings.experiment.number:  # all its runs begin anew, when the script is started again
        if continues:
            raise refused(NO_LAST_MODEL)
        settings = replace(job.templates.current(), study=study)
    roster = local.progress.start.roster
    if (without or add) and not study.sites:
        raise job_invalid(NO_ROSTER)
    is_fresh = settings.training.start == "fresh" or posted.version == 1
    if continues and roster and not local.progress.start.has_begun and is_fresh:
        raise refused(NO_MODEL)
    live = local.closed_group.whole.members.live()
    learners = [record.peer_id for record in live if record.learner]
    learners = [peer for peer in learners if peer not in local.progress.withdrawals]
    named = {*map(site_name, add or ())}
    joined = {*map(local.sites.of, learners)} - {""}
    excluded = excluded_sites(job) - named
    if study.closed:
        joined -= excluded - {*map(site_name, without or ())}
    new = sorted((joined | named) - {*study.sites}) if study.sites else []
    dropped = {site.name for site in roster if site.state in GONE} - named
    dropped.update(_on_roster(without or [], replace(study, sites=(*study.sites, *new))))
    sites = tuple(site for site in (*study.sites, *new) if site not in dropped)
    if study.sites:
        settings = _for_sites(settings, replace(study, sites=sites, without=()))
        if settings.model.site_intercepts and not continues:  # a continued model keeps its shape
            settings = replace(settings, model=replace(settings.model, site_intercepts=sites))
    else:
        settings = _for_peers(settings, len(learners))
    training = replace(settings.training, start="continue" if continues else "fresh")
    settings = replace(settings, seed=next_seed(posted.run), training=training)
    result = await _post(job, settings, is_repeat=True)
    exclude_sites(job, map(site_name, without or ()), but=named)
    return {
        **result,
        "continues": continues,
        "closed": study.closed,
        "added": [site for site in new if site in sites],
        "dropped": [site for site in study.sites if site in dropped],
        "still_members": sorted(dropped & {*map(local.sites.of, learners)}),
        "away": [one.name for one in roster if one.name in sites and one.state is Standing.AWAY],
    }


def next_seed(run: str) -> int:
    """Return the seed of the version that follows a run."""
    return int.from_bytes(hashlib.sha256(run.encode()).digest()[:4]) >> 1


def excluded_sites(job: LocalJob) -> set[str]:
    """Return the sites that this owner has dropped by name."""
    return set(json.loads(job.local.store.get(EXCLUDED_KEY, "[]")))


def exclude_sites(job: LocalJob, dropped: Iterable[str], *, but: Iterable[str]) -> None:
    """Remember further dropped sites, and forget the earlier ones in `but`."""
    excluded = (excluded_sites(job) - set(but)) | set(dropped)
    job.local.remember({EXCLUDED_KEY: json.dumps(sorted(excluded))})


def with_site(job: LocalJob, site: str) -> Job:
    """Return a study that has not begun with a further site, and without those that have declined
    or withdrawn. It starts fresh, because an earlier model was not meant for that site.

    Raises RpcError."""
    settings = _posted(job).job
    gone = {entry.name for entry in job.local.progress.start.roster if entry.state in GONE}
    sites = (*(name for name in settings.study.sites if name not in gone), site)
    without = tuple(name for name in settings.study.without if name not in gone)
    settings = _for_sites(settings, replace(settings.study, sites=sites, without=without))
    if settings.model.site_intercepts:
        settings = replace(settings, model=replace(settings.model, site_intercepts=sites))
    return replace(settings, training=replace(settings.training, start="fresh"))


def may_post_again(job: LocalJob) -> bool:
    """Whether the owner has approved the current job, or is its author and has withdrawn."""
    board = job.board
    return not board.unapproved or (bool(board.withdrawal) and board.own_run == job.run)


def _posted(job: LocalJob, *, compares_anew: bool = False) -> PostedJob:
    """The current job. Raises RpcError unless this peer's owner may post it as its own.

    With `compares_anew`, a question about changed records is left to the new run."""
    if (posted := job.posted) is None:
        submit = Remedy("submit one with: gossipctl job submit job.toml", page="begin a study")
        raise job_invalid(Message("there is no job yet", submit))
    if posted.refused:
        raise refused(posted.refused)
    if not (may_post_again(job) or (compares_anew and job.board.waits_only_for_records)):
        approve = Remedy(
            "first look at it and approve it: gossipctl job approve",
            page="first look at it and approve it",
        )
        raise refused(Message(job.board.unapproved, approve, read_again(job)))
    return posted


def _on_roster(typed: list[str], study: Study) -> list[str]:
    """The names of these sites. Raises RpcError."""
    names = [*map(site_name, typed)]
    for name in names:
        if name not in study.sites:
            message = Message(
                f"{name!r:.80} is not on the roster",
                suggestion(name, study.sites),
                page=f"{name!r:.80} is not a site of the study",
            )
            raise job_invalid(message)
    return names


def _for_sites(job: Job, study: Study) -> Job:
    """The job with another roster. Raises RpcError if that is too short, or too long."""
    count = len(study.expected)
    before = len(job.study.expected)
    if count < (least := min_sites(job) if before > 1 else 1):
        too_few = f"needs at least {least} sites, and {count} would be left."
        remedy = Remedy(
            "Invite another one (gossipctl invite --site NAME), or change the job and submit it"
            " again",
            page="Keep more sites, invite another one, or amend the study",
        )
        raise refused(Message(f"the job {too_few}", remedy, page=f"the study {too_few}"))
    if problems := check_study(study, "job"):
        raise job_invalid(str(problems[0]))
    wanted = job.training.min_peers
    needs_all = job.privacy.secure_aggregation and wanted >= before
    peers = min(count, MAX_MEMBERS) if needs_all else min(wanted, count)
    return replace(job, study=study, training=replace(job.training, min_peers=peers))


def _for_peers(job: Job, count: int) -> Job:
    """The same for a job without a roster, which `count` peers can train now."""
    peers = min(job.training.min_peers, max(count, min_sites(job)))
    if job.privacy.secure_aggregation and whole_rounds(job, count):
        peers = max(peers, min(count, MAX_MEMBERS))
    return replace(job, training=replace(job.training, min_peers=peers))


async def _post(job: LocalJob, settings: Job, *, is_repeat: bool) -> ResubmittedJob:
    return {
        **await post(job, settings, is_repeat=is_repeat),
        "sites": list(settings.study.expected),
        "min_peers": settings.peers_needed,
        "fewest_sites": min_sites(settings),
    }
