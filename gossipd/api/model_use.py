"""The types of the methods that use a trained model's file, without joining a network.

These methods describe the model, predict for one record, or validate the model on records whose
outcome is known.
"""

from typing import Annotated, Literal, TypedDict

from gossipd.api.previews import DataMatch, FilePreview


class RecordField(TypedDict):
    """A column that the model reads."""

    name: Annotated[str, "its key in `record` of model.predict"]
    kind: Annotated[str, "number, date, yes/no, category or text"]
    unit: Annotated[str, "its unit, or ''"]
    hint: Annotated[str, "its description and its usual numbers, or ''"]
    choices: Annotated[dict[str, str], "what to show for each of its values"]
    takes_others: Annotated[bool, "whether it may have values other than the `choices`"]


class ModelInputs(TypedDict):
    """What a model's file says of its use."""

    title: Annotated[str, "of its study or job"]
    run: Annotated[str, "that trained it, or ''"]
    predicts: Annotated[str, "its outcome, in words"]
    needs: Annotated[str, "table or pictures"]
    obstacle: Annotated[str, "why the model cannot be used in this way, or ''"]
    fields: Annotated[list[RecordField], "of one record; none if that has a picture"]
    sites: Annotated[list[str], "whose base rate an answer can assume"]


class ModelOrigin(TypedDict):
    """What the signatures in a model's file prove."""

    network: Annotated[str, "the id of its network; '' if the file is not verified"]
    signed_by: Annotated[list[str], "the sites that have signed it as their final model"]
    trained_by: Annotated[list[str], "the sites whose records it has learned from"]
    exported_by: Annotated[str, "the site that has made the file, or ''"]
    warnings: Annotated[list[str], "what is not proved"]


class DescribedModel(ModelInputs):
    """A model, and who has made it."""

    origin: Annotated[ModelOrigin, "who has signed it"]


class RecordAnswer(TypedDict):
    """A model's answer for one record."""

    sentences: Annotated[list[str], "the answer in words, the main one first"]
    values: Annotated[dict[str, float], "its exact numbers, by name"]
    warnings: Annotated[list[str], "about values that are missing or unusual"]
    notes: Annotated[list[str], "what the answer assumes"]


class RecordSettings(TypedDict, total=False):
    """How an owner's records are written. Most are as under [data] of gossipd.toml."""

    sheet: Annotated[str, "of a workbook"]
    decimal: Annotated[Literal["", ".", ","], "the decimal mark"]
    dates: Annotated[Literal["", "day first", "month first"], "the order within dates"]
    names: Annotated[dict[str, str], "the owner's headings, by the model's columns"]
    values: Annotated[
        dict[str, dict[str, str | list[str]]], "the owner's words, by column and value"
    ]
    factors: Annotated[dict[str, float], "that give numbers the model's unit, by column"]
    missing: Annotated[dict[str, list[str]], "codes for missing values, by heading or *"]
    unmeasured: Annotated[list[str], "the model's columns that the owner lacks"]
    dismissed: Annotated[list[str], "the ids of the `doubts` whose answer is no"]


class MatchedRecords(TypedDict):
    """An owner's records beside a model's columns or classes."""

    file: Annotated[FilePreview, "the records as they are written"]
    match: Annotated[DataMatch, "how they fit the model"]


class ValidatedFigure(TypedDict):
    """A figure with its 95 % interval."""

    value: Annotated[float, "the figure"]
    low: Annotated[float | None, "the interval's lower end; null if the records are too few"]
    high: Annotated[float | None, "its upper end"]


class CalibrationGroup(TypedDict):
    """What was predicted and observed for some records."""

    records: Annotated[int, "how many they are"]
    predicted: Annotated[float, "their mean prediction"]
    observed: Annotated[ValidatedFigure | None, "null if none was followed for long enough"]


class ValidatedAnswer(TypedDict):
    """How one of a model's answers compares with the outcomes."""

    name: Annotated[str, "such as 'death within three years'"]
    is_risk: Annotated[bool, "whether it is a probability"]
    roc: Annotated[list[list[float]], "points [1 − specificity, sensitivity]; none for numbers"]
    overall: Annotated[CalibrationGroup, "of all records"]
    calibration: Annotated[list[CalibrationGroup], "of groups, by rising prediction"]


class Validation(TypedDict):
    """How well a model does on records with outcomes."""

    records: Annotated[int, "how many were used"]
    main: Annotated[str, "the name of the figure that matters most"]
    event: Annotated[str, "of two classes, the one that sensitivity is for, or ''"]
    unit: Annotated[str, "of a predicted number, or ''"]
    figures: Annotated[dict[str, ValidatedFigure], "by the metrics' names"]
    answers: Annotated[list[ValidatedAnswer], "ROC and calibration"]
    overlap: Annotated[int | None, "records that equal this user's training records; null: unknown"]
    sentences: Annotated[list[str], "the result in words"]
    warnings: Annotated[list[str], "why it may mislead"]
    notes: Annotated[list[str], "how the records were read, and what was left out"]


class PageValidation(Validation):
    """A validation with its pictures."""

    html: Annotated[str, "a self-contained page with its sentences, tables and plots"]


class AnswerPicture(TypedDict):
    """The main picture of a study's answer."""

    html: Annotated[str, "a self-contained page with it; '' if the answer has none"]
