"""The result types of `job.show` and `job.approve`: a job, and what approving it would allow."""

from typing import Annotated, Any, NotRequired, TypedDict

from gossipd.api.jobs import JobStanding


class OfferedFiles(TypedDict):
    """The files of a script that a leader offers."""

    main: Annotated[str, "the path of the one that runs"]
    files: Annotated[dict[str, str], "the text of each, by its path"]


class OfferedScript(TypedDict):
    """An offered script, and how this peer would run it."""

    offered: Annotated[OfferedFiles | None, "null until a neighbour has given it, or if invalid"]
    before: Annotated[OfferedFiles | None, "the one that the owner approved last, if it is here"]
    problem: Annotated[str, "why it is invalid, or ''"]
    packages: Annotated[list[str], "those that it imports"]
    command: Annotated[str, "that would run it; '' if this peer takes no offers"]
    writes: Annotated[str, "the only folder that it can write; '' without a sandbox"]


class BroughtCode(TypedDict):
    """The code that a job brings along: that of a model, or an offered script."""

    file: Annotated[str, "the name of its file"]
    text: Annotated[str | None, "the code; null until a neighbour has given it"]
    hash: Annotated[str, "of the text, for job.approve; '' without one"]
    before: Annotated[str | None, "the code of the job that the owner approved last"]
    not_prevented: Annotated[list[str], "what this machine cannot keep it from doing"]
    reads: Annotated[
        list[str], "the paths that it can read besides software, and last its variables"
    ]
    script: NotRequired[Annotated[OfferedScript, "only for an offered script"]]


class DataChange(TypedDict):
    """A change of this site's data, for whose approval a study's totals wait."""

    records: Annotated[int | None, "how many records differ; null if unknown"]
    text: Annotated[str, "the question for the owner"]
    digest: Annotated[str, "for job.approve"]
    needs_owner: Annotated[bool, "whether no standing approval would cover it"]


class LowerThreshold(TypedDict):
    """A job's request for a lower threshold for small numbers."""

    asked: Annotated[int, "the job's threshold, in records"]
    own: Annotated[int, "the owner's share.least_records"]
    text: Annotated[str, "what the lower one reveals"]
    is_approved: Annotated[bool, "whether the owner has approved it"]
    is_too_late: Annotated[bool, "whether the run has begun with the owner's own"]


class BaseDescription(TypedDict):
    """A job's pretrained model."""

    name: Annotated[str, "its name"]
    size_bytes: Annotated[int, "its size"]
    licence: Annotated[str, "its licence, as the job's author gives it"]
    origin: Annotated[str, "where it is from, as the job's author gives it"]
    digest: Annotated[str, "the hash of its files"]
    sources: Annotated[list[str], "whom this peer would ask for it; none if it is here"]
    lacks: Annotated[str, "what this machine lacks to run it, or ''"]


class SumMember(TypedDict):
    """A member that an approval of secure aggregation would name."""

    peer: Annotated[str, "its id"]
    name: Annotated[str, "its name"]
    self: Annotated[bool, "whether it is this peer"]
    counts: Annotated[bool, "whether it counts towards the smallest group"]


class SumGroup(TypedDict):
    """Among whom secure aggregation hides this peer's updates."""

    smallest: Annotated[int, "the members of the smallest group"]
    colluders: Annotated[int, "how many members together could see an update"]
    members: Annotated[list[SumMember], "those that an approval would name"]
    origin: Annotated[str, "how they were chosen: approved, unasked, or open until the first sum"]


class SecureSums(SumGroup):
    """What secure aggregation hides. Only the current run has the optional keys."""

    sentences: Annotated[list[str], "what it promises"]
    whom: Annotated[str, "which members count, in words"]
    question: NotRequired[Annotated[str, "for the owner; '' if no member is new"]]
    last_group: NotRequired[Annotated[list[str], "the names of the members in the last sum"]]
    counting: NotRequired[Annotated[int, "how many of them counted"]]
    slow: NotRequired[Annotated[list[str], "the names of those with slow connections"]]
    discarded: NotRequired[Annotated[int, "how many rounds' work this peer has lost"]]
    last_failure: NotRequired[Annotated[str, "why it lost the last of them, or ''"]]


class WrittenLength(TypedDict):
    """What the leader's job file says about the length of a script's run."""

    rounds: Annotated[int | None, "null if it leaves training.rounds to the script"]
    local_steps: Annotated[int | None, "null if it does not name training.local_steps"]
    is_assumed: Annotated[bool, "whether an earlier release, which did not keep that, posted it"]


class Disclosed(TypedDict):
    """Something that a job can send from this peer."""

    text: Annotated[str, "in an owner's words"]
    kinds: Annotated[list[str], "the values of `what` in privacy.sent that stand for it"]


class ShownJob(JobStanding):
    """A job with its settings, and what its owner reads before approving it."""

    job: Annotated[dict[str, Any], "its settings by section, as in job.toml"]
    job_id: Annotated[str, "the id of an added job; '' for the network's first job"]
    approved_run: Annotated[str, "the run that the owner approved last, or ''"]
    weakening: Annotated[
        str,
        "how an approval would give away more than before, or ''. A client that approves by itself"
        " must leave such a version to the owner",
    ]
    restored: Annotated[bool, "whether it waits for an approval after a restore from a backup"]
    abandoned: Annotated[str, "says that the study's founder has left it before it began, or ''"]
    fingerprint: Annotated[str, "for `shown` of job.approve; '' for an earlier run"]
    no_regression: Annotated[str, "why the regression that it asks for is not expected, or ''"]
    data_change: Annotated[DataChange | None, "null unless totals wait for its approval"]
    lower_threshold: Annotated[LowerThreshold | None, "null unless the job asks for one"]
    outside: Annotated[bool, "whether it is a closed study without this peer's site"]
    private_data: Annotated[str, "the source of the owner's data on which it trains, or ''"]
    unmeasured: Annotated[list[str], "the columns that this site lacks (data.unmeasured)"]
    changes: Annotated[
        list[str] | None, "what differs from the job that the owner approved last; null without one"
    ]
    changed_keys: Annotated[list[str], "the setting that each of the `changes` is about"]
    amendments: Annotated[list[str], "a study's `changes` in an owner's words"]
    other_group: Annotated[list[str], "the sites by which its totals differ from the last ones"]
    is_added: Annotated[bool, "whether it has totals, and its last version may lack this site"]
    code: Annotated[
        BroughtCode | None,
        "null unless it brings a model's code, or offers a script that is to be read",
    ]
    base: Annotated[BaseDescription | None, "null unless it has a pretrained model"]
    sums: Annotated[SecureSums | None, "null without secure aggregation"]
    budget: Annotated[str, "what earlier runs and the owner's limit mean for its ε, or ''"]
    sends: Annotated[list[Disclosed], "all that can leave this peer in the job"]
    totals: Annotated[list[str], "what a study's totals reveal, in sentences"]
    chosen_keys: Annotated[list[str], "the keys of [algorithm] that a script's job left to gossipd"]
    mixes_with_all: Annotated[bool, "whether up to 32 owners mix all with all, on any line"]
    has_plan: Annotated[bool, "whether its exchanges are compressed and made rarer where needed"]
    fallback: Annotated[str, "why a script's job that names no algorithm has not scaffold, or ''"]
    template: Annotated[
        dict[str, Any] | None, "a script's job as this peer's owner has submitted it; else null"
    ]
    written_length: Annotated[WrittenLength | None, "null unless it is a job for scripts"]


class NoJob(TypedDict):
    """The network has no job yet."""

    version: Annotated[int, "always 0"]
    job: Annotated[None, "always null"]


class Approval(TypedDict):
    """The owner has approved a run."""

    run: Annotated[str, "the run's name"]
    approved: Annotated[bool, "always true"]
    warning: NotRequired[Annotated[str, "says that the founder has left, or that nothing limits ε"]]
    page_warning: NotRequired[Annotated[str, "the same in the page's words"]]


class ApprovalParams(TypedDict, total=False):
    """The parameters of job.approve that say what the owner has read."""

    run: Annotated[str, "the run's name"]
    shown: Annotated[str, "the fingerprint of the terms and of this site's data"]
    code: Annotated[str, "the hash of the job's code"]
    members: Annotated[list[str], "the ids of the members that were shown"]
    data_digest: Annotated[str, "of the change of the data that was shown, or ''"]
