"""The result types of `job.runs`, which lists a job's runs with their settings and results.

The runs of a script are shown as a table, with one row for each run.
"""

from typing import Annotated, Any, NotRequired, TypedDict


class RunOwner(TypedDict):
    """An owner's part in a finished run."""

    peer: Annotated[str, "its id"]
    name: Annotated[str, "its name at the run's end"]
    is_me: Annotated[bool, "whether it is this peer"]
    rounds: Annotated[int, "in how many rounds it took part; if it is gone, as seen from here"]
    missing: Annotated[str, "why it missed over a tenth of the run or trained on alone, or ''"]
    extra_rounds: NotRequired[
        Annotated[int, "if `missing` only says that it trained on alone: how many rounds; else 0"]
    ]
    steps_share: Annotated[float | None, "the share of its time in steps, 0 to 1; if known"]
    metrics: Annotated[dict[str, float], "the final model's scores there, if it shows them"]
    records: Annotated[int, "the held-out records behind these; 0 if unknown"]
    code: NotRequired[Annotated[str, "its script's hash, with a key of its own; '' if unknown"]]
    has_leaders_code: NotRequired[Annotated[bool | None, "null if that is not known"]]


class RunBest(TypedDict):
    """The model that the owners of a run have chosen by their scripts' `best`."""

    round: Annotated[int, "the rounds that have trained it"]
    metric: Annotated[str, "the name of the metric that chose it"]
    score: Annotated[float, "the owners' mean of that metric, weighted by their records"]
    owners: Annotated[list[str], "the names of those whose scores are in that mean"]
    candidates: Annotated[int | None, "how many joint models this peer has compared; if known"]
    has_model: Annotated[bool, "whether it is stored here"]


class RunParent(TypedDict):
    """The run from whose model a run has begun."""

    run: Annotated[str, "its id"]
    number: Annotated[int | None, "its number here; null if it has not trained here"]
    is_best: Annotated[bool, "whether that was its best model, and not its last one"]


class ScriptRun(TypedDict, total=False):
    """What only the runs of training scripts have, while the job is one for scripts."""

    row: Annotated[int | None, "1, 2, 3 … as runs have trained here; null if it has not yet"]
    name: Annotated[str, "as in gossipd.attach(run=…), or ''"]
    config: Annotated[dict[str, Any], "the values of gossipd.config"]
    code: Annotated[str, "the keyed hash of this peer's script and its modules; '' if unknown"]
    settings: Annotated[dict[str, Any], "the job's settings that differ between the rows, by key"]
    algorithm_revision: Annotated[
        str, "with which it trained here, or unknown; also in `settings` if the rows differ in it"
    ]
    experiment: Annotated[int | None, "1, 2, 3 …, the same for all runs of one command; or null"]
    parent: Annotated[RunParent | None, "null if it has begun from new weights"]
    repeat: Annotated[
        int, "1, and more if earlier rows have the same name, config, code, parent and settings"
    ]
    versions: Annotated[list[str], "the `run` of each version as which it trained, oldest first"]
    state: Annotated[str, "finished, finished alone, replaced, or the current run's state"]
    round: Annotated[int, "its last round here"]
    local_steps: Annotated[int, "the steps of a round, unless the round has `steps` of its own"]
    metrics: Annotated[
        dict[str, float],
        "the final figures of evaluate and peer.report, and train_loss; none unless it is finished",
    ]
    records: Annotated[int, "how many held-out records evaluate has returned; 0 if unknown"]
    rounds: Annotated[int, "how many rounds it was to have"]
    model_sha256: Annotated[str, "of its final model, as gossipctl verify shows it; or ''"]
    earlier_metrics: Annotated[dict[str, int], "the round of each metric that is not of the last"]
    owners: Annotated[list[RunOwner], "none unless it has finished, with gossipd 0.6.0 or later"]
    is_complete: Annotated[bool | None, "whether no owner was missing; null if that is not known"]
    missing: Annotated[str, "who was missing and why, in words; or ''"]
    last_complete_round: Annotated[
        int | None, "of the kept model that all owners have trained, if one was missing afterwards"
    ]
    best: Annotated[RunBest | None, "its best model so far; null if the owners have chosen none"]
    mean_metrics: Annotated[
        dict[str, float],
        "each score's mean over the owners that show it and this peer, by their held-out records",
    ]


class DescribedRun(ScriptRun):
    """One run of a job at this site."""

    run: Annotated[str, "its id, which is the same at all sites, and begins with the job's version"]
    number: Annotated[
        int, "as gossipctl job runs shows it: a script's `row`, or the next one; else the version"
    ]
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
