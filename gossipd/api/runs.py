"""The result of `job.runs`: a job's runs, as its owners read them."""

from typing import Annotated, Any, TypedDict


class ScriptRun(TypedDict, total=False):
    """What only the runs of training scripts have, while the job is one for scripts."""

    row: Annotated[int | None, "1, 2, 3 … as runs have trained here; null if it has not yet"]
    name: Annotated[str, "as in gossipd.attach(run=…), or ''"]
    config: Annotated[dict[str, bool | int | float | str], "the values of gossipd.config"]
    settings: Annotated[dict[str, Any], "the job's settings that differ between the rows, by key"]
    experiment: Annotated[int | None, "1, 2, 3 …, the same for all runs of one command; or null"]
    repeat: Annotated[int, "1, and more if earlier rows have the same name, config and settings"]
    versions: Annotated[list[str], "the `run` of each version as which it trained, oldest first"]
    state: Annotated[str, "finished, finished alone, replaced, or the current run's state"]
    round: Annotated[int, "its last round here"]
    metrics: Annotated[
        dict[str, float],
        "the final figures of evaluate and peer.report, and train_loss; none unless it is finished",
    ]
    records: Annotated[int, "how many held-out records evaluate has returned; 0 if unknown"]


class DescribedRun(ScriptRun):
    """One run of a job at this site."""

    run: Annotated[str, "its name, for the parameter `run` of other methods"]
    number: Annotated[int, "the job's version, which is the same at all sites"]
    at: Annotated[float | None, "when it ended or was last saved here, as Unix time; if known"]
    is_current: Annotated[bool, "whether it is the job's newest version"]
    is_finished: Annotated[bool, "whether it has reached its end at this site"]
    question: Annotated[str, "what it asks; '' if its job is no longer stored"]
    sites: Annotated[list[str], "the sites for which it waited"]
    changes: Annotated[list[str], "how it differs from the run before it in this list"]
    answer: Annotated[list[str], "its answer in sentences; none unless it is finished"]
    warnings: Annotated[list[str], "why the answer may mislead"]
    has_model: Annotated[bool, "whether a trained model of it is stored"]


class DescribedRuns(TypedDict):
    """The current run, and all that have left a model, an answer or a row at this site."""

    runs: Annotated[list[DescribedRun], "the newest first"]
