"""The types for the results of `gossipctl compare`, which `job.record` returns unchanged.

That command shows a site what it has gained by taking part. It compares the joint model with
others, such as a model trained on the site's data alone.
"""

from typing import Annotated, NotRequired, TypedDict

from gossipd.api.metrics import Interval


class MeanFigure(TypedDict):
    """A mean over held-out records."""

    mean: Annotated[float, "the accuracy (0 to 1) or the loss"]
    error: Annotated[float | None, "half of its 95 % interval; null if unknown"]


ClassCount = TypedDict(
    "ClassCount",
    {
        "class": Annotated[str, "its name"],
        "records": Annotated[int, "how many records"],
        "groups": Annotated[int, "how many of them are independent"],
    },
)
ClassCount.__doc__ = "The records of one class."


class RecordCounts(TypedDict):
    """How many records a figure rests on."""

    records: Annotated[int, "how many records"]
    groups: Annotated[int, "how many of them are independent"]
    events: Annotated[int | None, "how many have the event; null if the task has none"]
    classes: Annotated[list[ClassCount], "the same for each class"]


ClassFigures = TypedDict(
    "ClassFigures",
    {
        "class": Annotated[str, "its name"],
        "records": Annotated[int, "how many held-out records it has"],
        "alone": NotRequired[Annotated[float | None, "of the model trained alone"]],
        "together": NotRequired[Annotated[float | None, "of the last joint model"]],
        "at home": NotRequired[Annotated[float | None, "of that model, fine-tuned at this site"]],
    },
)
ClassFigures.__doc__ = "The models' accuracies in one class, 0 to 1."


class CalibrationBin(TypedDict):
    """Records with similar predictions."""

    predicted: Annotated[float, "their mean predicted probability"]
    observed: Annotated[float, "the share for which it came true, 0 to 1"]
    records: Annotated[int, "how many they are"]


class PickedSettings(TypedDict):
    """How a model was tuned at this site."""

    model: Annotated[str, "the model's name"]
    rate: Annotated[float, "the learning rate"]
    penalty: Annotated[float, "the weight decay"]
    rounds: Annotated[int, "how many rounds it was trained"]
    folds: Annotated[int, "of the cross-validation; 0 if records were too few"]
    tried: Annotated[int, "how many settings were tried"]
    complete: Annotated[bool, "whether there was time for all"]


class ComparedFigure(Interval):
    """A figure of a comparison, with its 95 % interval."""

    standard_error: Annotated[float | None, "in the figure's unit; null if records are too few"]


class ComparedModel(TypedDict, total=False):
    """One model of a comparison."""

    counts: Annotated[RecordCounts, "the records that report it"]
    figures: Annotated[dict[str, ComparedFigure], "by metric"]
    roc: Annotated[list[list[float]] | None, "points of 1 − specificity and sensitivity"]
    calibration: Annotated[list[CalibrationBin] | None, "null unless it gives probabilities"]
    picked: Annotated[PickedSettings | None, "null unless it was trained for the comparison"]
    round: Annotated[int | None, "of a joint model: its round"]
    over_constant: Annotated[
        dict[str, ComparedFigure], "its figures minus those of the constant answer"
    ]
    over_alone: Annotated[
        dict[str, ComparedFigure], "its figures minus those of the model trained alone"
    ]
    constant: Annotated[
        dict[str, ComparedFigure], "of the best model: the constant answer on its records"
    ]


class ModelComparison(TypedDict, total=False):
    """The joint model beside others. A script that gives only numbers has no `models`."""

    figure: Annotated[str, "the metric of `all` and `gains`: accuracy or loss"]
    records: Annotated[int, "how many held-out records report it; 0 if unknown"]
    round: Annotated[int, "the round of the joint model"]
    all: Annotated[dict[str, MeanFigure], "by model: alone, together, 'at home'"]
    last: Annotated[MeanFigure | None, "null; only earlier releases have set it"]
    gains: Annotated[dict[str, MeanFigure], "the same, minus the model trained alone"]
    classes: Annotated[list[ClassFigures], "the same for each class"]
    task: Annotated[str, "what the model predicts (data.target)"]
    main: Annotated[str, "the metric that matters most"]
    event: Annotated[str | None, "the class that sensitivity is about"]
    unit: Annotated[str, "of the predicted column, or ''"]
    counts: Annotated[RecordCounts, "all held-out records"]
    training: Annotated[RecordCounts | None, "the training records; null for a script"]
    chosen_on: Annotated[str, "'other records' if they decided when training ended, or ''"]
    partners: Annotated[bool, "whether other peers have trained the joint model"]
    models: Annotated[dict[str, ComparedModel], "by name: constant, alone, last, best, 'at home'"]
    verdict: Annotated[
        str, "paid, not_paid, unclear, too_few, no_better_than_constant, no_partner or unfinished"
    ]
    rounds: Annotated[
        dict[str, list[int]], "the rounds that were done and wanted, by trained model"
    ]
    fingerprint: Annotated[str, "a hash of this site's records"]
    data_changed: Annotated[str, "how the data differ from the run's, or ''"]
    grouped_by: Annotated[str, "what names the groups of records, or ''"]
    held_out_by: Annotated[str, "what has decided which records are held out"]
    missing: Annotated[
        dict[str, list[int]], "empty cells in training and in held-out rows, by column"
    ]
    rows_without_target: Annotated[int, "how many rows lack the outcome"]
    private: Annotated[bool, "whether the job has differential privacy"]
    notes: Annotated[list[str], "what else the reader has to know"]
    seconds: Annotated[float, "how long the comparison took"]
