"""Warns a site's owner, and the leader, if a finished model was not trained on that site's data."""

from __future__ import annotations

from daemon.advice.roster import not_awaited
from daemon.job.life import State
from daemon.job.local_job import LocalJob
from daemon.job.provenance.statements import Provenance, unrecorded
from daemon.results.contributions import is_in_model, not_in_model
from gossipd.messages import Message, Remedy

# A message names at most this many sites.
NAMED = 3
SAVE = Remedy("To save this model: gossipctl model export FILE.", page="")


def left_out_of_model(job: LocalJob) -> Message | None:
    """Warn if a site's data are missing from the finished model, and give the next step."""
    progress = job.local.progress
    has_model = progress.state.is_finished
    if not has_model and not progress.state.is_halted:
        return None
    # A halted peer has no final model, so it uses the provenance that the others have sent. A
    # provenance has the model's hash only once the run has ended.
    provenance = job.provenance.current() if has_model else job.provenance.of_others()
    if not provenance.model_sha256:
        return None
    opening = "Training is finished" if has_model else "The others have finished"
    is_leader = not progress.leader_name
    # A peer in the state OFF is not meant to train. `is_in_model` returns None if it cannot tell.
    if progress.state is not State.OFF and is_in_model(job, provenance) is False:
        who = progress.leader_name or "You"
        message = Message(
            f"{opening}, but this site's records are not in the model.",
            Remedy(
                f"{who} can train anew with all sites that are ready: gossipctl job repeat.",
                page=f"{who} can repeat the study with all sites that are ready.",
            ),
        )
    elif is_leader and (names := _missed(job, provenance)):
        site_names = ", ".join(names[:NAMED])
        if len(names) > NAMED:
            site_names += f" and {len(names) - NAMED} more"
        message = Message(
            f"{opening}, but the records of {site_names} are not in the model.",
            Remedy(
                "To train anew with all sites: gossipctl job repeat.",
                page="To train anew with all sites, repeat the study.",
            ),
        )
    elif inherited_only := _only_inherited(job, provenance):
        message = Message(
            f"{opening}, but {', '.join(inherited_only[:NAMED])} took no step in this run.",
            "The model has those records only from earlier runs.",
        )
    else:
        return None
    return message.with_remedies(SAVE) if has_model else message


def _missed(job: LocalJob, provenance: Provenance) -> list[str]:
    """Return the names of the sites that are not in the model, and that could take part if the job
    were repeated.
    """
    not_expected = not_awaited(job) | job.local.progress.withdrawals.keys()
    not_expected_names = {job.local.name_of(peer) for peer in not_expected}
    return [name for name in not_in_model(job, provenance) if name not in not_expected_names]


def _only_inherited(job: LocalJob, provenance: Provenance) -> list[str]:
    """Return the names of the sites whose data are in the model only through earlier runs.

    The leader is told about all such sites that are live. Any other owner is told only about the
    own site.
    """
    local = job.local
    # `provenance.sites` have trained in this run, and `provenance.inherited` in the earlier runs
    # whose model it continues.
    trained = {part.key for part in provenance.sites}
    # Claim nothing if sites may have trained without being named in the provenance.
    if not trained or unrecorded(provenance.gaps):
        return []
    me = local.overlay.my_id
    is_live = local.overlay.members.is_live
    return [
        "this site" if part.peer == me else local.name_of(part.peer)
        for part in provenance.inherited
        if part.key not in trained
        and (part.peer == me or (not local.progress.leader_name and is_live(part.peer)))
    ]
