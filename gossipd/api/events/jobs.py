"""The data types of the events about jobs, studies, their data and their privacy.

The events `circle.*` are about the members that the owner has approved for secure sums.
"""

from collections.abc import Mapping
from typing import Annotated, TypedDict

from gossipd.api.events.node import ReasonEvent


class JobSubmittedEvent(TypedDict):
    """This peer has submitted a job."""

    run: Annotated[str, "the run's name"]
    name: Annotated[str, "the job's name"]


_JobReceivedFrom = TypedDict(
    "_JobReceivedFrom",
    {"from": Annotated[str, "the beginning of the id of the neighbour that sent it"]},
)


class JobReceivedEvent(_JobReceivedFrom):
    """A new job has arrived."""

    run: Annotated[str, "the run's name"]
    refused: Annotated[str, "why this peer does not run it, or ''"]


class JobApprovedEvent(TypedDict):
    """This peer's owner has approved the job."""

    run: Annotated[str, "the run's name"]
    later: Annotated[bool, "whether the approval also covers later versions"]


class JobWithdrawnEvent(TypedDict):
    """This peer's owner has declined the job, or withdrawn from it."""

    run: Annotated[str, "the run's name"]
    withdrawal: Annotated[str, "declined or withdrawn"]


_JobRejectedFrom = TypedDict(
    "_JobRejectedFrom", {"from": Annotated[str, "the beginning of the sender's id, or 'this peer'"]}
)


class JobRejectedEvent(_JobRejectedFrom):
    """A job was not accepted."""

    reason: Annotated[str, "why, in words"]


_JobOrderedFrom = TypedDict(
    "_JobOrderedFrom",
    {"from": Annotated[str, "the id of the member that gave it, or '' if no order holds"]},
)


class JobOrderedEvent(_JobOrderedFrom):
    """The job was paused, stopped, removed or resumed for all members."""

    order: Annotated[str, "the order that holds now"]


class JobAddedEvent(TypedDict):
    """The network has a further job."""

    job: Annotated[str, "the job's id"]
    name: Annotated[str, "its name"]


class StudyBegunEvent(TypedDict):
    """The study no longer waits for its sites."""

    run: Annotated[str, "the run's name"]
    sites: Annotated[list[str], "the names of the sites that were expected"]


class StudyAnsweredEvent(TypedDict):
    """This site has the study's answer (`job.results`)."""

    run: Annotated[str, "the run's name"]
    totals: Annotated[int, "how many totals over the sites it took"]


class StudyFailedEvent(TypedDict):
    """The study's totals have failed at this site."""

    run: Annotated[str, "the run's name"]
    reason: Annotated[str, "why, in words"]


class TotalsDataChangedEvent(TypedDict):
    """This site's records have changed since earlier totals, under a standing approval."""

    run: Annotated[str, "the run's name"]
    records: Annotated[int | None, "how many records differ; null if that is not known"]
    reason: Annotated[str, "what has changed, in words"]


class SiteResultsEvent(TypedDict):
    """A site's figures on what joining has brought have changed."""

    peer: Annotated[str, "the id of the site's member"]


class ShareWithheldEvent(TypedDict):
    """This peer does not send figures to the others."""

    what: Annotated[str, "metrics or results"]
    reason: Annotated[str, "why, in words"]


class BaseReadyEvent(TypedDict):
    """The job's pretrained model is here."""

    name: Annotated[str, "the model's name"]
    size_bytes: Annotated[int, "the size of its files, in bytes"]
    source: Annotated[str, "where it came from, in words"]
    seconds: Annotated[float, "how long it took, in seconds"]


class BaseMissingEvent(TypedDict):
    """The job's pretrained model could not be fetched. The daemon keeps trying."""

    name: Annotated[str, "the model's name"]
    size_bytes: Annotated[int, "the size of its files, in bytes"]
    reason: Annotated[str, "why, in words"]


class BaseRefusedEvent(TypedDict):
    """A neighbour's copy of the pretrained model was refused."""

    peer: Annotated[str, "the neighbour's id"]
    name: Annotated[str, "the neighbour's name"]
    reason: Annotated[str, "why, in words"]


class BaseRemovedEvent(TypedDict):
    """Pretrained models that no job needs were deleted."""

    size_bytes: Annotated[int, "the freed space, in bytes"]


class DataNotesEvent(TypedDict):
    """The learner has remarks on this peer's data."""

    run: Annotated[str, "the run's name"]
    notes: Annotated[list[str], "the remarks, in words"]


class DataChangedEvent(TypedDict):
    """This peer's data have changed during the run."""

    run: Annotated[str, "the run's name"]
    round: Annotated[int, "the last round with the earlier data"]
    message: Annotated[str, "what has changed, in words"]


class PrivacySpentEvent(TypedDict):
    """This peer takes no more steps, because its privacy budget is used up."""

    round: Annotated[int, "the round in which that was found"]
    reason: Annotated[str, "why, in words"]


class PrivacyConfirmedEvent(TypedDict):
    """The owner has declared privacy loss that the daemon has not counted."""

    epsilon: Annotated[float, "the declared ε"]
    run: Annotated[str, "the run for which it counts, or ''"]


class PrivacyResetEvent(TypedDict):
    """The count of spent privacy begins at 0 again."""


class SumFailedEvent(TypedDict):
    """A masked sum was given up, and the round's work is lost."""

    round: Annotated[int, "the round of the sum"]
    reason: Annotated[str, "why, in words"]
    peers: Annotated[list[str], "the ids of the members that the reason is about"]


class CircleLacksEvent(TypedDict):
    """Masked sums wait until the owner approves further members."""

    peers: Annotated[list[str], "the ids of these members"]
    reason: Annotated[str, "their names, and how to approve them"]


class CircleApprovedEvent(TypedDict):
    """The owner has approved members for masked sums."""

    run: Annotated[str, "the run's name"]
    peers: Annotated[list[str], "the ids of these members"]


INFORMATION: Mapping[str, object] = {
    "job.submitted": JobSubmittedEvent,
    "job.received": JobReceivedEvent,
    "job.approved": JobApprovedEvent,
    "job.withdrawn": JobWithdrawnEvent,
    "job.ordered": JobOrderedEvent,
    "job.added": JobAddedEvent,
    "study.begun": StudyBegunEvent,
    "study.answered": StudyAnsweredEvent,
    "study.failed": StudyFailedEvent,
    "site.results": SiteResultsEvent,
    "base.ready": BaseReadyEvent,
    "base.missing": BaseMissingEvent,
    "base.refused": BaseRefusedEvent,
    "base.removed": BaseRemovedEvent,
    "data.notes": DataNotesEvent,
    "data.changed": DataChangedEvent,
    "privacy.spent": PrivacySpentEvent,
    "privacy.confirmed": PrivacyConfirmedEvent,
    "privacy.reset": PrivacyResetEvent,
    "sum.failed": SumFailedEvent,
    "circle.approved": CircleApprovedEvent,
}
WARNINGS: Mapping[str, object] = {
    "job.ignored": Annotated[
        ReasonEvent, "The job that the daemon was started with is not submitted."
    ],
    "job.unreadable": Annotated[
        JobRejectedEvent, "A neighbour has sent a job that cannot be read."
    ],
    "job.unauthorised": Annotated[
        JobRejectedEvent, "A job lacks the signature of a member that may submit it."
    ],
    "totals.data_changed": TotalsDataChangedEvent,
    "share.withheld": ShareWithheldEvent,
    "circle.lacks": CircleLacksEvent,
}
