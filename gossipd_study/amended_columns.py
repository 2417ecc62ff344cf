"""Keep a site's matching from outliving the meaning of the study's columns.

A factor from pounds to kilograms is wrong once the study asks for grams. So a matching is stored
with what the columns meant. Where that has changed, its factors and values are dropped, and the
site cannot approve until its owner has accepted a new matching.
"""

from __future__ import annotations

from dataclasses import replace

import trio

from daemon.control.errors import refused
from daemon.job.local_job import LocalJob
from daemon.previews import ATTACHMENTS_S
from gossipd.messages import Message, Remedy
from gossipd_study.changes import Columns, columns_to_match, meanings_of, units_and_labels
from gossipd_study.page.steps.state import Chosen, State, View
from learner.job.data_sources import missing_path
from learner.job.proposal import without
from learner.job.settings import Job

CONVERSIONS = ("values", "factors")
CHECK_AGAIN = "The study has changed this column since you matched it. Check it again."
NEEDS_FACTOR = "Enter the factor from your unit to the study's new one; 1 if they are the same."
NOT_ARRIVED = "The study's columns have not arrived yet. Try again in a minute."
UNMATCHED = Message(
    "The study's columns have changed since you matched your data.",
    Remedy(
        "Check them on the page first: gossipd open",
        page="Check the columns first, or choose your file again.",
    ),
)


def matched_meanings(state: State, job: LocalJob) -> Columns:
    """Return what the columns meant when the upload in use was matched; {} if that is unknown."""
    if not state.in_use:
        return {}
    if state.matched_to:
        return state.matched_to
    approved = job.board.approval.job  # release 0.3.0 stored no meanings
    return meanings_of(approved) if approved else {}


def unmatched_columns(state: State, job: LocalJob) -> list[str]:
    """Return the columns to check before an approval, apart from those of an attachment."""
    if job.posted is None or not _waits_with_data(job):
        return []
    return columns_to_match(matched_meanings(state, job), job.posted.job)


async def check_matched(state: State, job: LocalJob) -> None:
    """Raise RpcError if an approval would use a matching that was made for other columns."""
    meanings = matched_meanings(state, job)
    if job.posted is None or not meanings or not _waits_with_data(job):
        return
    with trio.move_on_after(ATTACHMENTS_S):
        study = await job.attachments.whole(job.posted.job, lambda reason: None)
        if columns_to_match(meanings, study):
            raise refused(UNMATCHED)
        return
    raise refused(NOT_ARRIVED)


def _waits_with_data(job: LocalJob) -> bool:
    waits = job.board.unapproved or job.local.is_outside
    return bool(waits) and not missing_path(job.config.data.source)


def without_outdated(chosen: Chosen, study: Job) -> Chosen:
    """Drop the factors and values that were given for another meaning of a column."""
    names = columns_to_match(chosen.matched_to, study)
    settings = dict(chosen.given)
    for part in settings.keys() & CONVERSIONS:
        settings[part] = {
            name: entry for name, entry in settings[part].items() if name not in names
        }
    if "matching" in settings:
        settings["matching"] = without(settings["matching"], names, CONVERSIONS)
    earlier = {name: chosen.matched_to[name] for name in names if name in chosen.matched_to}
    return replace(
        chosen, given=settings, matched_to=meanings_of(study), amended=chosen.amended | earlier
    )


def ask_again(match: View, chosen: Chosen) -> None:
    """Mark the amended columns in a match. One with another unit fits only with a new factor."""
    for column in match["columns"]:
        name = column["name"]
        if name not in chosen.amended or name not in chosen.matched_to or column["unmeasured"]:
            continue
        before = chosen.amended[name]
        column["notes"] += [CHECK_AGAIN, *units_and_labels(name, before, chosen.matched_to[name])]
        has_other_unit = column["kind"] == "number" and before.get("unit", "") != column["unit"]
        states_unit = column["own_unit"] and column["own_unit"].lower() == column["unit"].lower()
        if has_other_unit and not states_unit and column["factor"] is None:
            column["problems"].append(NEEDS_FACTOR)
            if match["fits"]:
                match["summary"] = "The study's units have changed."
            match["fits"] = False


def mark_settled(match: View, unmatched: list[str]) -> None:
    """If an amendment has changed some columns of the data in use, mark the others as settled."""
    if unmatched:
        for column in match["columns"]:
            column["is_settled"] = column["name"] not in unmatched and not column["problems"]


def kept_conversions(chosen: Chosen, study: Job) -> list[str]:
    """Warn a founder who amends columns that their own matching converts."""
    converted = {name for part in CONVERSIONS for name in chosen.matching.get(part, ())}
    return [
        f"Your own “{name}” is still converted as before. If that no longer holds, choose your"
        " file again."
        for name in columns_to_match(chosen.matched_to, study)
        if name in converted and name in chosen.matched_to
    ]
