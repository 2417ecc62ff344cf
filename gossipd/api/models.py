"""The result types of the methods that evaluate, export, import and delete models."""

from collections.abc import Mapping
from typing import Annotated, NotRequired, TypedDict

from gossipd.api.metrics import ModelFigures


class HeldOutScores(TypedDict):
    """What follows from a model's outputs. Figures are by metric, with the number of `records`."""

    main: Annotated[str, "the metric that matters most"]
    event: Annotated[str, "the class that sensitivity is about, or ''"]
    unit: Annotated[str, "of the predicted column, or ''"]
    groups: Annotated[int, "how many of the records are independent"]
    all: Annotated[Mapping[str, float | None], "on all held-out records"]
    constant: Annotated[Mapping[str, float | None], "of the constant answer on them"]
    choosing: Annotated[Mapping[str, float | None], "on those that choose models; empty if too few"]
    reporting: Annotated[Mapping[str, float | None], "on the other ones; empty if too few"]
    reporting_constant: Annotated[Mapping[str, float | None], "of the constant answer on these"]
    counts: Annotated[
        dict[str, list[int]],
        "for all, choosing and reporting: the groups, then those of each class",
    ]
    lead: Annotated[float | None, "over the constant answer, in standard errors"]
    dead: Annotated[float | None, "the largest share of ReLU units in a layer that are always 0"]


class ModelEvaluation(TypedDict):
    """A model on this peer's held-out records."""

    round: Annotated[int, "the round after which it was evaluated"]
    accuracy: Annotated[float | None, "0 to 1; null if the task has none"]
    test_loss: Annotated[float | None, "the mean loss"]
    samples: Annotated[int, "how many records were evaluated"]
    seconds: Annotated[float, "how long it took"]
    figures: Annotated[
        Mapping[str, float | None], "the task's other metrics, or a script's, by name"
    ]
    scores: Annotated[HeldOutScores | None, "null for a script that gives no outputs"]
    last: Annotated[ModelFigures, "the figures as train.status has them"]
    not_chosen: Annotated[str, "why no best model can be chosen, or ''"]
    has_same_data: NotRequired[
        Annotated[bool, "of a checkpoint: whether it was trained on today's data"]
    ]


class ExportNotes(TypedDict, total=False):
    """Which model an export has. model.export tells this only with `best`."""

    which: Annotated[str, "last or best"]
    note: Annotated[str, "what else its owner has to know"]


class ExportedModel(ExportNotes):
    """A model that was written."""

    path: Annotated[str, "where, on the daemon's machine"]
    size_bytes: Annotated[int, "its size"]


class ExportedFolder(ExportedModel):
    """A model that was written as a folder."""

    files: Annotated[list[str], "the names of the files in it"]


class GatheredModels(TypedDict):
    """The models that were written into a folder."""

    own: Annotated[list[int], "the rounds of this peer's models"]
    neighbours: Annotated[list[str], "the names of the neighbours that gave theirs"]
    fetched_bytes: Annotated[int, "the size of these"]
    seconds: Annotated[float, "how long it took"]


class ImportedModel(TypedDict):
    """The model from which training continues."""

    path: Annotated[str, "its file, or the name that was given for it"]
    round: Annotated[int, "the run's round"]
    trained: Annotated[int, "how many rounds count as trained from now on"]
    accuracy: Annotated[float | None, "on held-out records, 0 to 1"]
    test_loss: Annotated[float | None, "the mean loss on held-out records"]


class ListedRun(TypedDict):
    """A run with checkpoints at this peer."""

    run: Annotated[str, "the run's name"]
    name: Annotated[str | None, "its job's name, if that is stored"]
    round: Annotated[int | None, "of its newest checkpoint; null if none can be read"]
    saved_at: Annotated[float | None, "when that was saved, Unix time in seconds"]
    size_bytes: Annotated[int, "its size on disk"]
    in_force: Annotated[bool, "whether it is the current run"]
    row: NotRequired[Annotated[int, "of a script's run: its `row` in job.runs"]]
    run_name: NotRequired[Annotated[str, "of a script's run: its `name` in job.runs"]]


class RunList(TypedDict):
    """The runs with checkpoints at this peer."""

    runs: Annotated[list[ListedRun], "newest first"]
    size_bytes: Annotated[int, "their size on disk"]


class DeletedRuns(TypedDict):
    """Runs whose checkpoints were deleted."""

    deleted: Annotated[list[str], "their names"]
    size_bytes: Annotated[int, "the space that is free now, with that of pretrained models"]
    rows: NotRequired[Annotated[dict[str, int], "of scripts' runs: their `row` in job.runs"]]
    personal_left: NotRequired[
        Annotated[list[str], "if they had personal tensors: the runs that still have some"]
    ]
