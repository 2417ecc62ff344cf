"""The control API's methods that submit the current job again with changes.

`job.begin` lets a study begin without some of its sites, and `job.repeat` trains it anew.
`study.sites` is the roster. The sites in `study.without` stay on it, but the study waits only for
the others, `study.expected`. `experiment.number` is 0 unless the job is of a script's experiment.

Rules kept here:
- a repeat gets another seed. With the same seed, its secure sums would have nearly the same updates
  as the last run's, but perhaps other members. The difference could reveal an update, so each peer
  would refuse them (`learner.exchange.sums.repeats`);
- the new seed makes a repeat a new training, even if it continues from the last model, so the
  owners are asked once for approval;
- `training.min_peers` is lowered to the number of remaining sites, but a job for several sites is
  never reduced to one site;
- a repeat counts as the leader's approval of its own present records. But if only a few records
  have changed, the difference between the old and the new totals could reveal them. The owner may
  then be asked again (`gossipd_study.totals.approved_records`).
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
from daemon.job.posting.consent import Intent
from daemon.job.posting.posted_job import PostedJob
from daemon.job.state.roster import Standing, min_sites, missing
from gossipd.api.jobs import BegunStudy, RepeatedJob, ResubmittedJob
from gossipd.api.parameters import AbsentSites, AddedSites, ShownFingerprint
from gossipd.fingerprints import changed_meanwhile, differs, fingerprint
from gossipd.messages import Message, Remedy
from learner.job.sections.study import Study, check_study, site_name
from learner.job.secure_sums import MAX_MEMBERS, whole_rounds
from learner.job.settings import Job
from learner.metadata.totals import has_plain_totals
from learner.schema import suggestion

EXCLUDED_KEY = "excluded_sites"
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
# A site in one of these states is *gone*: its own owner has decided not to take part.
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
async def begin(
    job: LocalJob, /, without: AbsentSites = None, shown: ShownFingerprint = ""
) -> BegunStudy:
    """Let a study begin without some sites of its roster.

    That is a new version of the job. Owners who have approved the last one are asked again only
    if `min_peers` had to be lowered, or totals would reveal more."""
    _check_sites_were_shown(job, shown)
    settings = _job_to_post_again(job).job
    progress = job.local.progress
    study = settings.study
    if not study.sites:
        raise job_invalid(NO_ROSTER)
    # It is too late once training has begun, or the sites have exchanged the keys that mask their
    # totals (`has_fixed_group`).
    if progress.start.has_begun or job.extension.has_fixed_group:
        raise refused(HAS_BEGUN)
    if without:
        names = _on_roster(without, study)
    else:  # by default, all sites for which the study still waits
        names = [site.name for site in missing(progress.start.roster)]
    if not set(names) - set(study.without):
        raise refused(
            Message(
                "the study does not wait for these sites", Remedy("see: gossipctl status", page="")
            )
        )
    left_out = tuple(site for site in study.sites if site in (*names, *study.without))
    changed = _for_sites(settings, replace(study, without=left_out))
    # With too few sites, the totals are sent without masks.
    loses_masks = has_plain_totals(changed) and not has_plain_totals(settings)
    # Owners are asked again for a lower `min_peers`, for totals without masks, and for totals over
    # other sites than the last time, because the difference could reveal one site's part.
    asks_again = (
        changed.training != settings.training or loses_masks or job.board.changes_group(changed)
    )
    # A script's job must keep the algorithm that gossipd has chosen for it. `algorithm_keys=None`
    # marks it as a copy of the posted job; for a new job file, gossipd would choose again.
    if changed.experiment.number:
        changed = replace(changed, algorithm_keys=None)
    # If the owner has ordered the current run with `job.repeat`, the new version is a repeat too,
    # and so keeps the approval of the records.
    is_repeat = job.board.approval.repeat_of_owner == job.run
    result = await _post_again(job, changed, Intent.REPEAT if is_repeat else Intent.NEW)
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
    shown: ShownFingerprint = "",
) -> RepeatedJob:
    """Train the job anew with today's sites and data. Earlier runs keep their models.

    Sites that have joined since are added to a roster. Those that have declined or withdrawn are
    dropped. This approves the run on this site's records, unless only a few have changed."""
    _check_sites_were_shown(job, shown)
    posted = _job_to_post_again(job, compares_anew=True)
    local = job.local
    settings = posted.job
    study = posted.job.study
    # In an experiment, go back to the template. All runs then begin anew when the script is started
    # again.
    if settings.experiment.number:
        if continues:
            raise refused(NO_LAST_MODEL)
        settings = replace(job.templates.current(), study=study)
    roster = local.progress.start.roster  # each site with its state; empty without a study
    if (without or add) and not study.sites:
        raise job_invalid(NO_ROSTER)
    # A fresh run that has not begun has no model to continue. Only a study sets `has_begun`, so a
    # job without a roster is not checked.
    is_fresh = settings.training.start == "fresh" or posted.version == 1
    if continues and roster and not local.progress.start.has_begun and is_fresh:
        raise refused(NO_MODEL)

    # Compute the new roster. Unlike in `begin`, a site in `without` leaves it.
    trainers = _live_trainers(job)
    added_by_name = {*map(site_name, add or ())}
    dropped_by_name = {*map(site_name, without or ())}
    new_sites = _new_sites(job, study, trainers, add=added_by_name, without=dropped_by_name)
    dropped = {site.name for site in roster if site.state in GONE} - added_by_name
    dropped.update(_on_roster(without or [], replace(study, sites=(*study.sites, *new_sites))))
    sites = tuple(site for site in (*study.sites, *new_sites) if site not in dropped)

    if study.sites:
        settings = _for_sites(settings, replace(study, sites=sites, without=()))
        # A continued model must keep its shape, so only a fresh model gets one intercept for each
        # present site.
        if settings.model.site_intercepts and not continues:
            settings = replace(settings, model=replace(settings.model, site_intercepts=sites))
    else:
        settings = _for_peers(settings, len(trainers))
    training = replace(settings.training, start="continue" if continues else "fresh")
    settings = replace(settings, seed=next_seed(posted.run), training=training)
    result = await _post_again(job, settings, Intent.REPEAT)
    exclude_sites(job, dropped_by_name, but=added_by_name)  # remembered for later repeats
    return {
        **result,
        "continues": continues,
        "closed": study.closed,
        "added": [site for site in new_sites if site in sites],
        "dropped": [site for site in study.sites if site in dropped],
        "still_members": sorted(dropped & {*map(local.sites.of, trainers)}),
        "away": [
            site.name for site in roster if site.name in sites and site.state is Standing.AWAY
        ],
    }


def sites_fingerprint(job: LocalJob) -> str:
    """Return the fingerprint of the run, and of the sites that a repeat would add or drop.

    Until the study begins, it also covers each site's state, from which the founder decides to
    begin without a site.
    """
    if job.posted is None:
        return fingerprint()
    study = job.posted.job.study
    new_sites = _new_sites(job, study, _live_trainers(job), add=set(), without=set())
    start = job.local.progress.start
    states = {
        site.name: site.state for site in start.roster if site.state in GONE or not start.has_begun
    }
    return fingerprint(job.run, new_sites, states)


def _check_sites_were_shown(job: LocalJob, shown: str) -> None:
    """Raise RpcError if the owner was shown another version, or other sites."""
    if differs(shown, sites_fingerprint(job)):
        raise refused(changed_meanwhile("the study or its sites", "gossipctl status"))


def _live_trainers(job: LocalJob) -> list[str]:
    local = job.local
    # `whole` also has the members outside a closed study, which a repeat may add to it.
    live = local.closed_group.whole.members.live()
    return [
        member.peer_id
        for member in live
        if member.learner and member.peer_id not in local.progress.withdrawals
    ]


def _new_sites(
    job: LocalJob, study: Study, trainers: list[str], *, add: set[str], without: set[str]
) -> list[str]:
    """Return the sites that a repeat adds to the roster."""
    # `sites.of` gives '' for a member that is certified for no site.
    joined = {*map(job.local.sites.of, trainers)} - {""}
    excluded = excluded_sites(job) - add
    # An excluded site returns to a closed study only through `add`. But keep one that `without`
    # names again: `repeat` refuses a name that is neither an old nor a new site, and drops this
    # site anyway.
    if study.closed:
        joined -= excluded - without
    return sorted((joined | add) - {*study.sites}) if study.sites else []


def next_seed(run: str) -> int:
    """Return a seed of 31 bits for the version that follows a run."""
    return int.from_bytes(hashlib.sha256(run.encode()).digest()[:4]) >> 1


def excluded_sites(job: LocalJob) -> set[str]:
    """Return the sites that this owner has dropped by name from earlier versions."""
    return set(json.loads(job.local.store.get(EXCLUDED_KEY, "[]")))


def exclude_sites(job: LocalJob, dropped: Iterable[str], *, but: Iterable[str]) -> None:
    """Remember that the owner has `dropped` these sites, and has taken back those in `but`."""
    excluded = (excluded_sites(job) - set(but)) | set(dropped)
    job.local.remember({EXCLUDED_KEY: json.dumps(sorted(excluded))})


def with_site(job: LocalJob, site: str) -> Job:
    """Return the settings of the current study, which has not begun, with one more site. Sites that
    have declined or withdrawn are removed. The study starts from fresh weights, because an earlier
    model was not meant for the new site.

    Raises RpcError.
    """
    settings = _job_to_post_again(job).job
    gone = {entry.name for entry in job.local.progress.start.roster if entry.state in GONE}
    sites = (*(name for name in settings.study.sites if name not in gone), site)
    without = tuple(name for name in settings.study.without if name not in gone)
    settings = _for_sites(settings, replace(settings.study, sites=sites, without=without))
    if settings.model.site_intercepts:
        settings = replace(settings, model=replace(settings.model, site_intercepts=sites))
    return replace(settings, training=replace(settings.training, start="fresh"))


def may_post_again(job: LocalJob) -> bool:
    """Whether this peer's owner may post the current job again.

    Posting makes this peer the leader, whose own job needs no approval. So the job must already be
    allowed to run here. A leader that has withdrawn can still post it for the others, and stays
    withdrawn.
    """
    board = job.board
    return not board.unapproved or (bool(board.withdrawal) and board.own_run == job.run)


def _job_to_post_again(job: LocalJob, *, compares_anew: bool = False) -> PostedJob:
    """Return the current job. Raises RpcError unless it may be posted again.

    With `compares_anew`, an open question about changed records is no obstacle, because the new run
    checks the records itself.
    """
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
    """Normalize the typed names of sites. Raises RpcError if one is not on the roster."""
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


def _for_sites(settings: Job, study: Study) -> Job:
    """Return the settings with the roster of `study`, and with a `min_peers` that fits it. Raises
    RpcError if the roster is too short or too long.
    """
    count = len(study.expected)
    count_before = len(settings.study.expected)
    min_count = min_sites(settings) if count_before > 1 else 1
    if count < min_count:
        too_few = f"needs at least {min_count} sites, and {count} would be left."
        remedy = Remedy(
            "Invite another one (gossipctl invite --site NAME), or change the job and submit it"
            " again",
            page="Keep more sites, invite another one, or amend the study",
        )
        raise refused(Message(f"the job {too_few}", remedy, page=f"the study {too_few}"))
    if problems := check_study(study, "job"):
        raise job_invalid(str(problems[0]))
    old_min_peers = settings.training.min_peers
    # A job with secure sums that needed all its sites goes on needing all of them.
    needs_all = settings.privacy.secure_aggregation and old_min_peers >= count_before
    min_peers = min(count, MAX_MEMBERS) if needs_all else min(old_min_peers, count)
    return replace(settings, study=study, training=replace(settings.training, min_peers=min_peers))


def _for_peers(settings: Job, count: int) -> Job:
    """For a job that has no roster, return the settings with a `min_peers` that fits the `count`
    peers that can train now.
    """
    min_peers = min(settings.training.min_peers, max(count, min_sites(settings)))
    # If each round uses all records (`whole_rounds`), updates repeat, so every sum needs all peers.
    if settings.privacy.secure_aggregation and whole_rounds(settings, count):
        min_peers = max(min_peers, min(count, MAX_MEMBERS))
    return replace(settings, training=replace(settings.training, min_peers=min_peers))


async def _post_again(job: LocalJob, settings: Job, intent: Intent) -> ResubmittedJob:
    return {
        **await post(job, settings, intent=intent),
        "sites": list(settings.study.expected),
        "min_peers": settings.peers_needed,
        "fewest_sites": min_sites(settings),
    }
