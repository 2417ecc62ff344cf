"""The result types of `home.*` and `steps.studies`, which list, export and delete studies.

They cover all data directories of the user who runs the daemon.
"""

from typing import Annotated, TypedDict


class StudySummary(TypedDict):
    """Where one study stands."""

    job: Annotated[str, "its job's id; '' for the network's first job"]
    run: Annotated[str, "its current run; '' before it is submitted or joined"]
    title: Annotated[str, "its title, or '' if it has none yet"]
    sites: Annotated[list[str], "its roster"]
    step: Annotated[str, "as in steps.status"]
    state: Annotated[str, "that step in a few words"]
    next_step: Annotated[str, "what happens next, or what the owner can do"]
    needs_owner: Annotated[bool, "whether it waits for this site's owner"]
    fingerprint: Annotated[str, "of a draft, for `shown` of home.discard; '' if it has a run"]


class NetworkStudies(TypedDict):
    """The studies of one data directory."""

    site: Annotated[str, "this site's name, or ''"]
    is_founder: Annotated[bool, "whether it has the network's key"]
    has_partners: Annotated[bool, "whether another site is known to have joined"]
    may_add: Annotated[bool, "whether the owner can plan a further study with the same sites"]
    studies: Annotated[list[StudySummary], "the first job's first"]


class HomeDirectory(NetworkStudies):
    """A data directory of this user."""

    directory: Annotated[str, "its id, for the other methods"]
    path: Annotated[str, "where it is"]
    is_running: Annotated[bool, "whether its daemon answers"]
    problem: Annotated[str, "why its studies cannot be listed, or ''"]


class PlannedStudy(TypedDict):
    """An added job that is not submitted yet."""

    job: Annotated[str, "its id, for the path /rpc/ID"]


class OfferedReport(TypedDict):
    """A report that home.export can make."""

    job: Annotated[str, "the job's id"]
    run: Annotated[str, "the run"]
    label: Annotated[str, "both in words"]


class DeletionPlan(TypedDict):
    """What home.delete would do."""

    goes: Annotated[list[str], "what is deleted"]
    stays: Annotated[list[str], "what is not"]
    warnings: Annotated[list[str], "what it means for the other sites, and for privacy"]
    reports: Annotated[list[OfferedReport], "those to save first"]
    fingerprint: Annotated[str, "for `shown` of home.delete"]


class ExportedText(TypedDict):
    """A report or an audit log."""

    name: Annotated[str, "a name for its file"]
    text: Annotated[str, "HTML, or JSON Lines"]


class DeletedDirectory(TypedDict):
    """What remains of a deleted data directory."""

    notes: Annotated[list[str], "what the owner has to know or do"]
