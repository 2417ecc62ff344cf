"""Finds out whose data are in a run's model, for the status, the report and exported models.

A provenance's `parts` are the sites that have contributed, and `signed` has their statements. Its
`gaps` say why that list may be incomplete. A member is reported as left out only if no gap could
hide its contribution, that is, if `unrecorded(gaps)` is false.
"""

from __future__ import annotations

from daemon.job.local_job import LocalJob
from daemon.job.provenance.statements import GAPS, OLDER, Contributor, Provenance, unrecorded
from daemon.job.state.contribution import Tally, read_tally
from gossipd.api.record import Contributions
from overlay.identity.certificates import site_of
from overlay.wire.entries import State


def is_in_model(job: LocalJob, provenance: Provenance) -> bool | None:
    """Whether this site's data are in the model that `provenance` describes; None if that is
    not known.
    """
    tally = _tally(job, provenance.run)
    # `is_left_out`: this peer has taken other members' models, which had none of its steps.
    if tally is not None and tally.rounds and not tally.is_left_out:
        return True
    if _is_named(job, job.local.overlay.my_id, provenance.parts):
        return True
    gaps = [*provenance.gaps, *(tally.gaps if tally else ())]
    is_nothing_recorded = tally is None and not provenance.signed
    return None if unrecorded(gaps) or is_nothing_recorded else False


def not_in_model(job: LocalJob, provenance: Provenance) -> list[str]:
    """Return the names of the other sites and training members whose data are not in the current
    run's final model.

    The list is empty if that cannot be known.
    """
    if provenance.run != job.run or not _has_ended(provenance) or unrecorded(provenance.gaps):
        return []
    local = job.local
    parts = provenance.parts
    me = job.local.overlay.members.me
    others = {
        member.entry.peer_id
        for member in local.overlay.members.members()
        if member.entry.learner and member.state not in (State.LEFT, State.REVOKED)
    } - {local.overlay.my_id}
    missing_members = {local.name_of(peer) for peer in others if not _is_named(job, peer, parts)}
    roster = job.posted.job.study.sites if job.posted is not None else ()
    # Any member can choose any name. So if there are certificates, only they identify a site.
    has_certificates = bool(me.chain)
    named_sites = {part.name for part in parts if part.is_certified or not has_certificates}
    missing_sites = {*roster} - {local.sites.name_in(me), *named_sites}
    return sorted(missing_members | missing_sites)


def contributions(job: LocalJob, provenance: Provenance) -> Contributions:
    """Describe a `Provenance` for the control API. The key `own` has what only this site knows."""
    described = provenance.to_json()
    tally = _tally(job, provenance.run)
    is_current = provenance.run == job.run
    progress = job.local.progress
    own = tally or Tally()
    # Earlier releases kept no tally, so their runs get the gap OLDER.
    has_trained_here = not is_current or bool(progress.position.round)
    is_older = tally is None and has_trained_here
    if is_older:
        described["gaps"] = [GAPS[OLDER]]
    # `data_digest` is of the data that trained the model, and `loaded_digest` of those loaded now.
    has_loaded_data = is_current and progress.is_ready and own.data_digest
    is_known = tally is not None or (bool(provenance.signed) and not is_older)
    return {
        **described,
        "is_complete": is_known and not unrecorded(provenance.gaps),
        "not_in_model": not_in_model(job, provenance),
        "own": {
            "is_in_model": is_in_model(job, provenance),
            "has_model": tally is not None or is_older,
            "rounds": own.rounds,
            "records": own.records,
            "held_out": own.held_out,
            "has_same_data": own.loaded_digest == own.data_digest if has_loaded_data else None,
            "is_replaced": own.is_replaced,  # by a model that the owner has imported
        },
    }


async def provenance_for_export(job: LocalJob, run: str) -> Provenance:
    """Return the `Provenance` to put into a run's exported model.

    It is empty if an imported file has replaced the model, or if an earlier release has trained it.
    """
    provenance = await job.provenance.of_run(run)
    tally = _tally(job, run)
    return Provenance(run) if tally is None or tally.is_replaced else provenance


def counts_in_run(job: LocalJob, provenance: Provenance, peer: str) -> bool:
    """Whether a member's data count as part of the current run. All members count until the run has
    ended, and also if the provenance may be incomplete.
    """
    if not _has_ended(provenance) or unrecorded(provenance.gaps):
        return True
    # `sites` have taken steps in this run, and `inherited` in the runs that it continues.
    return any(part.peer == peer for part in provenance.sites or provenance.inherited)


def _has_ended(provenance: Provenance) -> bool:
    """Whether the run has ended, here or at the members whose statements are in the provenance.
    Only then does the provenance have the final model's hash.
    """
    return bool(provenance.model_sha256)


def _tally(job: LocalJob, run: str) -> Tally | None:
    """Return None for a run that this peer has not loaded, or that an earlier release trained."""
    contribution = job.local.contribution
    return contribution.tally if run == contribution.run else read_tally(job.local.store, run)


def _is_named(job: LocalJob, peer: str, parts: list[Contributor]) -> bool:
    """Whether one of the `parts` belongs to a member: by its id, by the id of its former key, or by
    its site.
    """
    members = job.local.overlay.members
    site = site_of(known.chain) if (known := members.get(peer)) is not None else ""
    for part in parts:
        revocation = members.revocations.get(part.peer)
        if peer in (part.peer, revocation and revocation.successor):
            return True
        if part.is_certified and part.name == site:
            return True
    return False
