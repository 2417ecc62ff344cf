"""The result types of the methods that list, submit and control jobs."""

from typing import Annotated, NotRequired, TypedDict


class JobVersion(TypedDict):
    """One version of a job."""

    version: Annotated[int, "its number, from 1"]
    digest: Annotated[str, "a hash of its settings"]
    run: Annotated[str, "the name of its run: VERSION-DIGEST"]


class JobBrief(JobVersion):
    """A job without its settings."""

    name: Annotated[str, "the job's name"]
    refused: Annotated[str, "why this peer does not train it, or ''"]
    author: Annotated[str | None, "the id of the member that submitted it; null if unknown"]


class JobMembership(TypedDict):
    """Whether this peer takes part in a job."""

    job: Annotated[str, "the id of an added job; '' for the network's first job"]
    name: Annotated[str, "the job's name"]
    joined: Annotated[bool, "whether this peer trains it"]
    warning: NotRequired[
        Annotated[
            str,
            "after job.add: a weakness of its settings. After job.leave: the others' sums could"
            " reveal this peer's update",
        ]
    ]


class JobStanding(JobBrief):
    """A job, and what this peer's owner has decided about it."""

    author_name: Annotated[str | None, "the author's name; null if unknown"]
    unapproved: Annotated[str, "why it waits for this peer's owner, or ''"]
    withdrawal: Annotated[
        str,
        "declined, withdrawn or ''. `unapproved` is then set too, so a client that approves by"
        " itself must check this first",
    ]


class ListedJob(JobStanding):
    """One of the network's jobs."""

    job: Annotated[str, "the id of an added job; '' for the network's first job"]
    joined: Annotated[bool, "whether this peer trains it"]
    has_run_table: Annotated[bool, "whether its runs are scripts', with a `row` each"]
    trainers: Annotated[list[str], "the names of the members that train it"]
    author_revoked: Annotated[bool, "whether its author is revoked: new members do not get it"]
    state: Annotated[str, "the state of training, as in train.status"]
    round: Annotated[int, "the rounds that this peer has completed"]
    rounds: Annotated[int, "the rounds that the job asks for"]


class JobList(TypedDict):
    """The network's jobs."""

    jobs: Annotated[list[ListedJob], "the first job first"]


class SubmittedJob(JobVersion):
    """A version that was sent to the network, with what the leader should know."""

    kept: NotRequired[Annotated[str, "the settings that were not named, and are no defaults"]]
    withdrawal: NotRequired[Annotated[str, "says that this peer stays withdrawn"]]
    approval: NotRequired[Annotated[str, "why this peer's owner has to approve the run too"]]
    threshold: NotRequired[
        Annotated[str, "says that its threshold for small cells is lower than this owner's"]
    ]
    wire: NotRequired[Annotated[str, "the format that was chosen for its messages, and why"]]
    algorithm: NotRequired[
        Annotated[str, "why a job for scripts that names no algorithm does not use scaffold"]
    ]
    secure_aggregation: NotRequired[Annotated[str, "what secure aggregation hides, and among whom"]]
    budget: NotRequired[Annotated[str, "what earlier runs and the owner's limit mean for its ε"]]
    warning: NotRequired[Annotated[str, "a weakness of its settings"]]


class ResubmittedJob(SubmittedJob):
    """A new version of the current job."""

    sites: Annotated[list[str], "the sites for which it waits"]
    min_peers: Annotated[int, "how many peers it needs"]
    fewest_sites: Annotated[int, "the smallest number of sites that its settings allow"]


class BegunStudy(ResubmittedJob):
    """A study that begins without some sites."""

    without: Annotated[list[str], "these sites"]
    asks_again: Annotated[bool, "whether owners have to approve it again"]


class RepeatedJob(ResubmittedJob):
    """A job that is trained anew."""

    continues: Annotated[bool, "whether it begins with the last model"]
    closed: Annotated[bool, "whether only its sites train and get results"]
    added: Annotated[list[str], "sites that are new on the roster"]
    dropped: Annotated[list[str], "sites that are no longer on it"]
    still_members: Annotated[list[str], "dropped sites that are still in the network"]
    away: Annotated[list[str], "sites of the roster that are away now"]


class JobOrder(TypedDict):
    """An order that all peers get."""

    run: Annotated[str, "the run's name"]
    order: Annotated[str, "what they are told to do"]


class DataCopies(TypedDict):
    """The copies that gossipd has made of the owner's data."""

    job_id: Annotated[str, "the id of an added job; '' for the network's first job"]
    copies: Annotated[list[str], "those that job.withdraw can delete, in words"]
    stays: Annotated[list[str], "what cannot be deleted, in sentences"]
    fingerprint: Annotated[str, "of the uploads among them, for `shown` of job.withdraw"]


class Withdrawal(DataCopies):
    """The owner has declined a job, or withdrawn from it."""

    name: Annotated[str, "the job's name"]
    withdrawal: Annotated[str, "declined or withdrawn"]
    is_sent: Annotated[bool, "whether a neighbour has been told already"]
    deleted: Annotated[list[str], "the copies that were deleted, in words"]
    warning: NotRequired[Annotated[str, "how further sums could reveal this peer's part"]]
    page_warning: NotRequired[Annotated[str, "the same in the page's words"]]
