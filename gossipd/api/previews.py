"""What the page shows of an owner's data. These quote cells, so they are for the owner alone."""

from typing import Annotated, NotRequired, TypedDict


class CellDoubt(TypedDict):
    """A question about a text in the owner's table, to be answered with yes or no."""

    id: Annotated[str, "for `answers` of steps.match"]
    name: Annotated[str, "the column's name in the study"]
    heading: Annotated[str, "its heading in the owner's table"]
    question: Annotated[str, "the question"]
    cell: Annotated[str, "the text in doubt"]
    value: Annotated[str, "what it may mean; '' for a missing value"]
    kinds: Annotated[list[str], "the kinds of column for which the answer matters"]


class CellRecoding(TypedDict):
    """What the owner has said that a text in the table stands for."""

    id: Annotated[str, "for `undo` of steps.match"]
    name: Annotated[str, "the column's name in the study"]
    heading: Annotated[str, "its heading in the owner's table"]
    cell: Annotated[str, "the text"]
    value: Annotated[str, "what it is read as; the text itself if it means what it says"]


class FilePreview(TypedDict, total=False):
    """The chosen data."""

    name: Annotated[str, "of the file or folder"]
    kind: Annotated[str, "table or pictures"]
    count: Annotated[int, "how many rows or pictures it has"]
    problem: Annotated[str, "why it cannot be read, or ''"]
    field: Annotated[str, "the page's input that can correct this, or ''"]
    values: Annotated[dict[str, list[str]], "the values of the columns that have few, by heading"]
    classes: Annotated[dict[str, int], "how many pictures each class has"]
    notes: Annotated[list[str], "what was noticed when it was read"]
    headings: Annotated[list[str], "of its columns"]
    rows: Annotated[list[list[str]], "its first rows"]
    doubts: Annotated[list[CellDoubt], "all questions about it"]


class MatchedValue(TypedDict):
    """One of the study's values, beside the owner's word for it."""

    value: Annotated[str, "the study's value"]
    label: Annotated[str, "what it means, or ''"]
    yours: Annotated[str, "the owner's word, or ''"]


class PreviewColumn(TypedDict):
    """A column of a study."""

    name: Annotated[str, "its name in the study"]
    heading: Annotated[str, "its heading in the owner's table, or ''"]
    kind: Annotated[str, "such as number or category"]
    unit: Annotated[str, "its unit in the study, or ''"]
    meaning: Annotated[str, "what it holds, in words"]
    is_outcome: Annotated[bool, "whether the model predicts it"]


class MatchedColumn(PreviewColumn):
    """A column of the study, beside the owner's."""

    own_meaning: NotRequired[Annotated[str, "what the owner's column holds, in words"]]
    unmeasured: Annotated[bool, "whether the owner has said that the site lacks it"]
    is_empty: NotRequired[Annotated[bool, "whether no row has a value"]]
    is_settled: NotRequired[Annotated[bool, "whether its matching has outlasted an amendment"]]
    own_unit: Annotated[str, "the unit in the owner's heading, or ''"]
    factor: Annotated[float | None, "by which the owner's numbers are multiplied"]
    values: Annotated[list[MatchedValue], "its values, if they are few"]
    is_changed: Annotated[bool, "whether a heading, a value or the unit is translated"]
    guesses: Annotated[list[str], "empty; for clients of 0.3.0"]
    problems: Annotated[list[str], "what prevents training"]
    notes: Annotated[list[str], "what else the owner should check"]


class DataMatch(TypedDict):
    """How the chosen data fit the study."""

    fits: Annotated[bool, "whether they can be used"]
    summary: Annotated[str, "the same in a sentence"]
    problems: Annotated[list[str], "what prevents training, besides the columns' problems"]
    field: NotRequired[Annotated[str, "the page's input that can correct this, or ''"]]
    notes: Annotated[list[str], "what else the owner should check"]
    account: NotRequired[Annotated[list[str], "what the model will not see"]]
    headings: Annotated[list[str], "the study's names for the cells in `rows`"]
    rows: Annotated[list[list[str]], "the first rows as they will be read"]
    columns: Annotated[list[MatchedColumn], "the study's columns"]


class KindQuestion(TypedDict):
    """A question about a column that only the founder can answer."""

    text: Annotated[str, "the question"]
    if_yes: Annotated[str, "the column's kind after yes"]
    if_no: Annotated[str, "its kind after no"]


class DraftedColumn(PreviewColumn):
    """A proposed column of a new study."""

    description: Annotated[str, "for the other sites, or ''"]
    labels: Annotated[dict[str, str], "what its values mean, by value"]
    values: Annotated[list[str], "the values that the study lists"]
    why: Annotated[str, "why it is left out, or another remark, or ''"]
    is_warning: Annotated[bool, "whether the founder must read that"]
    question: NotRequired[Annotated[KindQuestion | None, "null if its kind is clear"]]


class StudyDraft(TypedDict):
    """The proposed columns of a new study."""

    columns: Annotated[list[DraftedColumn], "of a table"]
    classes: Annotated[list[str], "of pictures"]
    notes: Annotated[list[str], "what was noticed"]
    questions: NotRequired[Annotated[list[str], "what is still open"]]
    account: NotRequired[Annotated[list[str], "what the model will not see"]]
