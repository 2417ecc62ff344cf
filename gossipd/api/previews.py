"""The result types that show an owner how gossipd reads their data, before any training.

The methods `steps.*` return them to the page. They also show how data fit a trained model
(`gossipd.api.model_use`). They quote cells of the owner's table, so they are shown only to that
owner, and never sent to other peers.

A matching maps, for example, the heading "Sex" to the name "sex", and the cell "F" to the value
"female".
"""

from typing import Annotated, NotRequired, TypedDict


class CellDoubt(TypedDict):
    """A yes-or-no question to the owner: does a text in their table stand for a certain value?"""

    id: Annotated[str, "identifies this question in the parameter `answers` of steps.match"]
    name: Annotated[str, "the column's name in the study"]
    heading: Annotated[str, "the column's heading in the owner's table"]
    question: Annotated[str, "the question, as it is shown to the user"]
    cell: Annotated[str, "the text in the table whose meaning is unclear"]
    value: Annotated[str, "the value that the text may stand for; '' for a missing value"]
    kinds: Annotated[list[str], "the answer matters only if the column has one of these kinds"]
    topic: NotRequired[
        Annotated[str, "unit or form, if the cell changes other columns; a unit may get a factor"]
    ]
    affects: NotRequired[Annotated[list[str], "the headings of those columns; `kinds` is of them"]]


class CellRecoding(TypedDict):
    """The owner's decision on how a text in a column of their table is read."""

    id: Annotated[str, "identifies this decision in the parameter `undo` of steps.match"]
    name: Annotated[str, "the column's name in the study"]
    heading: Annotated[str, "the column's heading in the owner's table"]
    cell: Annotated[str, "the text as it is written in the table"]
    value: Annotated[str, "the value that the text is read as; equal to `cell` if it is unchanged"]


class FilePreview(TypedDict, total=False):
    """A summary of the table or the folder of pictures that the owner has chosen."""

    name: Annotated[str, "the name of the file or folder"]
    kind: Annotated[str, "the kind of data: 'table' or 'pictures'"]
    count: Annotated[int, "the number of rows or pictures"]
    problem: Annotated[str, "why the data cannot be read; '' if they can"]
    field: Annotated[str, "the form field on the page that can fix the problem, or ''"]
    values: Annotated[
        dict[str, list[str]], "by heading: the distinct values of each column that has only a few"
    ]
    classes: Annotated[dict[str, int], "how many pictures each class has"]
    notes: Annotated[list[str], "remarks that arose while the data were read"]
    headings: Annotated[list[str], "the headings of the table's columns"]
    rows: Annotated[list[list[str]], "the table's first rows"]
    doubts: Annotated[list[CellDoubt], "all questions about unclear texts in the table"]


class MatchedValue(TypedDict):
    """One value of a study's column, and the text that stands for it in the owner's data."""

    value: Annotated[str, "the value as the study writes it"]
    label: Annotated[str, "what the value means, in words; '' if the study does not say"]
    yours: Annotated[str, "the text for this value in the owner's data; '' if there is none"]


class PreviewColumn(TypedDict):
    """The keys that describe a study's column, both in a draft and in a matching."""

    name: Annotated[str, "the column's name in the study"]
    heading: Annotated[str, "the column's heading in the owner's table; '' if it has none"]
    kind: Annotated[str, "how the column's cells are read, such as 'number' or 'category'"]
    unit: Annotated[str, "the column's unit in the study; '' if it has none"]
    meaning: Annotated[str, "what the column holds, in words"]
    is_outcome: Annotated[bool, "whether the model predicts this column"]


class MatchedColumn(PreviewColumn):
    """A column of the study, and how it is matched to a column of the owner's table."""

    own_meaning: NotRequired[Annotated[str, "what the owner's column holds, in words"]]
    unmeasured: Annotated[
        bool, "whether the owner has said that their site does not record this column"
    ]
    is_empty: NotRequired[
        Annotated[bool, "whether this column is empty in all of the owner's rows"]
    ]
    is_settled: NotRequired[
        Annotated[bool, "after an amendment: whether the column's earlier matching still holds"]
    ]
    own_unit: Annotated[str, "the unit that the owner's heading names; '' if it names none"]
    factor: Annotated[
        float | None, "converts the owner's numbers to the study's unit; null if none is set"
    ]
    values: Annotated[list[MatchedValue], "the column's values, if it has only a few"]
    is_changed: Annotated[bool, "whether the matching translates the heading, a value or the unit"]
    guesses: Annotated[list[str], "always empty"]
    problems: Annotated[list[str], "the problems of this column that prevent training"]
    notes: Annotated[list[str], "remarks that the owner should check, but that allow training"]


class DataMatch(TypedDict):
    """How well the data that the owner has chosen fit the study's columns or classes."""

    fits: Annotated[bool, "whether the data can be used for the study"]
    summary: Annotated[str, "one sentence that says whether the data fit"]
    problems: Annotated[
        list[str], "the problems that prevent training, other than those in `columns`"
    ]
    field: NotRequired[Annotated[str, "the form field on the page that can fix the problem, or ''"]]
    notes: Annotated[list[str], "remarks that the owner should check, but that allow training"]
    account: NotRequired[
        Annotated[list[str], "sentences on which parts of the data the model will not see"]
    ]
    headings: Annotated[list[str], "the study's name for each column of `rows`"]
    rows: Annotated[list[list[str]], "the owner's first rows, as they are read after matching"]
    columns: Annotated[list[MatchedColumn], "the study's columns, each with its matching"]


class KindQuestion(TypedDict):
    """A yes-or-no question to the founder, whose answer decides the kind of a column."""

    text: Annotated[str, "the question, as it is shown to the user"]
    if_yes: Annotated[str, "the column's kind if the founder answers yes"]
    if_no: Annotated[str, "the column's kind if the founder answers no"]


class DraftedColumn(PreviewColumn):
    """A column that gossipd proposes for a new study, from the founder's table."""

    description: Annotated[str, "explains the column to the other sites; '' if there is no text"]
    labels: Annotated[dict[str, str], "by value: what that value means, in words"]
    values: Annotated[list[str], "the values that the study lists for this column"]
    why: Annotated[str, "a remark on the column, such as why it is left out; '' if there is none"]
    is_warning: Annotated[bool, "whether `why` is a warning that the founder must read"]
    question: NotRequired[
        Annotated[
            KindQuestion | None,
            "a question that decides the column's kind; null if the kind is clear",
        ]
    ]


class StudyDraft(TypedDict):
    """The columns or classes that gossipd proposes for a new study, from the founder's data."""

    columns: Annotated[list[DraftedColumn], "the proposed columns, if the data are a table"]
    classes: Annotated[list[str], "the proposed classes, if the data are pictures"]
    notes: Annotated[list[str], "remarks that arose while the draft was made"]
    questions: NotRequired[
        Annotated[list[str], "the questions that the founder has not answered yet"]
    ]
    account: NotRequired[
        Annotated[list[str], "sentences on which parts of the data the model will not see"]
    ]
