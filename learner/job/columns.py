"""The section `[data.columns]` of a job, which says what each column of the owners' tables means.

For example:

    "age" = {kind = "number", unit = "years", typical = 60, spread = 10}
    "outcome" = {kind = "category", values = ["home", "transfer"], predict = true}

`gossipd init --data FILE --predict COLUMN` drafts this section. `gossipd.inputs.columns` turns a
column into inputs of the model.
"""

from __future__ import annotations

import datetime
import math
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from gossipd.inputs.columns import NUMBER, SCALED, UNSEEN, folded
from gossipd.tasks import TASKS, Task
from learner.job import name_patterns
from learner.job.own_words import OwnWords, word_pairs
from learner.job.proposal import CLASS_FOLDERS, COLUMN_KEYS, merged
from learner.schema import MAX_PROBLEMS, Problem, SchemaError, parse, setting

# Two subsets are imported: the model does not read the UNSEEN kinds ("group" and "left out"), and
# the SCALED kinds ("number" and "date") are standardized.
KINDS = ("number", "date", "yes/no", "category", "text", "picture", "group", "left out")
YES_OR_NO = ("no", "yes")
ALL_COLUMNS = "*"  # as a key of `data.missing`: the codes for missing values apply to all columns
SPREADSHEET = "spreadsheet days"
DAY_S = 86_400
# How programs store a date as a number: (the date that is 0, how much the number grows in a day).
# Stata and SAS both count days from 1960.
DATE_NUMBERS = {
    SPREADSHEET: (datetime.date(1899, 12, 30), 1),
    "days from 1960": (datetime.date(1960, 1, 1), 1),
    "days from 1970": (datetime.date(1970, 1, 1), 1),
    "seconds from 1582": (datetime.date(1582, 10, 14), DAY_S),  # SPSS
    "seconds from 1960": (datetime.date(1960, 1, 1), DAY_S),
    "seconds from 1970": (datetime.date(1970, 1, 1), DAY_S),
    "milliseconds from 1960": (datetime.date(1960, 1, 1), 1000 * DAY_S),
    "milliseconds from 1970": (datetime.date(1970, 1, 1), 1000 * DAY_S),
}
# A *bucket* is one input of the model, to which a hash assigns words.
MAX_BUCKETS = 65_536  # for one column
# The limit for all columns together. Other inputs are bounded by the size of the job's text.
MAX_ALL_BUCKETS = 1_000_000
# The keys that say how a column becomes inputs, each with the kinds of columns that may have it.
INPUT_KEYS = {
    "log_around": ("number",),
    "levels": ("number",),
    "shares": ("yes/no", "category"),
    "buckets": ("category", "text", "picture"),
    "flag": (*SCALED, "yes/no", "category", "text", "picture"),
}


@dataclass(frozen=True, slots=True)
class Column:
    """The meaning of one column, the same for all owners."""

    kind: str = setting(
        "number",
        "number, date, yes/no, category (one of `values`), text (free words), picture (the path"
        " of a file, which the job's base reads), group (an id whose rows are held out together),"
        " or left out; the model never sees the last two",
        choices=KINDS,
    )
    unit: str = setting("", "the unit of a number; an owner's other unit is noticed")
    typical: float = setting(0.0, "a usual number (for a date: days from 2000)")
    spread: float = setting(
        1.0,
        "how far numbers usually are from it; the model sees (number − typical) / spread. 0: not"
        " known yet, and the model sees only the `flag`",
        minimum=0,
        maximum=1e300,
    )
    values: tuple[str, ...] = setting((), "the values of a category")
    predict: bool = setting(False, "whether the model predicts this column from the others")
    events: tuple[str, ...] = setting(
        (),
        "for a time to an event, the values of a predicted yes/no or category that are the event;"
        " a predicted number is the time until then, or until the end of follow-up",
    )
    log_around: float = setting(
        0.0,
        "for a skewed amount, the median of its positive numbers; `typical` and `spread` are then"
        " those of ln(1 + 4 × number / log_around)",
        minimum=0,
        maximum=1e300,
    )
    levels: tuple[float, ...] = setting(
        (),
        "the usual numbers, if there are only a few; an owner's other coding is noticed",
    )
    shares: dict[str, Any] = setting(
        {},
        "about which share of the rows has a value, as in {yes = 0.2}; it centres the input",
    )
    buckets: int = setting(
        0,
        "inputs into which a hash sorts the words of a text, or a category's values that are not"
        " in `values`",
        minimum=0,
        maximum=MAX_BUCKETS,
    )
    flag: bool = setting(False, "whether one more input says that the value is missing")
    listed_in: str = setting(
        "",
        "for a predicted yes/no that is one of several labels, the column that lists them, as in"
        " Effusion|Mass",
    )
    never_negative: bool = setting(
        False,
        "for a predicted count or amount: the model's answers are never below 0",
    )
    description: str = setting("", "what the column means, for the other owners")
    labels: dict[str, Any] = setting(
        {},
        'what its values mean, as in {1 = "male"}; a table may have a label in place of its value',
    )
    exact: bool = setting(
        False,
        "whether a category's values are compared as written: Aa is not AA, 345.10 is not 345.1",
    )
    missing_words: bool = setting(
        False,
        "whether UNK, NASK, 'not done' and the like are missing values, unless `values` has them;"
        " among numbers or dates, every text without a digit is",
    )
    censored_at: str = setting(
        "", "for a time to an event, the column with the times of rows without the event"
    )
    since: str = setting(
        "",
        "for a time to an event that is written as a date, the column with the date on which"
        " follow-up starts; the time is the days between them",
    )
    uncensored: bool = setting(
        False, "with `events`: in a table without this column, every row has the event"
    )
    checkbox: bool = setting(
        False, "for a yes/no that is ticked or empty: an empty cell is no, and x is yes"
    )

    @property
    def classes(self) -> tuple[str, ...]:
        """The classes of a predicted column, () for numbers."""
        return YES_OR_NO if self.kind == "yes/no" else self.values


@dataclass(frozen=True, slots=True)
class OwnTable:
    """One owner's private settings for reading its table, and for matching it to the job's columns.

    The mappings from `names` to `date_numbers` have an entry for each column that needs one.
    """

    decimal: str = ""  # the decimal mark, if the file does not show it
    dates: str = ""  # how dates are written, if the file does not show it
    names: Mapping[str, str] = field(default_factory=dict)  # the owner's headings
    # The owner's words for the job's values.
    values: Mapping[str, OwnWords] = field(default_factory=dict)
    factors: Mapping[str, float] = field(default_factory=dict)  # convert numbers to the job's unit
    # Codes for missing values.
    missing: Mapping[str, Sequence[str | float]] = field(default_factory=dict)
    date_numbers: Mapping[str, str] = field(default_factory=dict)  # keys of DATE_NUMBERS
    unmeasured: Sequence[str] = ()  # the job's columns that the owner never measured
    file: str = "gossipd.toml"  # where the owner writes these
    # Further entries for those mappings, only for this job (the setting `data.matchings`).
    matching: Mapping[str, Any] = field(default_factory=dict)
    codebook: str = ""  # the path of the owner's codebook, a REDCap data dictionary

    def has_matching_for(self, headings: Collection[str]) -> bool:
        """Whether `matching` seems to be meant for a table with these headings."""
        names = self.matching.get("names", {}).values()
        return not names or any(name in headings for name in names)

    def classes_by_folder(self, classes: Collection[str]) -> dict[str, str]:
        """Map the owner's folder names to the job's `classes` of pictures, as far as the special
        entry CLASS_FOLDERS of `values` assigns them.
        """
        folders = self.for_table(()).values.get(CLASS_FOLDERS, {})
        return {folder: name for name, folder in word_pairs(folders) if name in classes}

    def for_table(self, headings: Collection[str]) -> OwnTable:
        """Return the settings for a table with these headings. If `matching` is meant for that
        table, its entries override those of the other fields."""
        matching = self.matching if self.has_matching_for(headings) else {}
        general = {part: getattr(self, part) for part in (*COLUMN_KEYS, "date_numbers")}
        settings: dict[str, Any] = merged(general, matching, parts=general)
        # The matching's codes for missing values do not override the general ones, but extend them.
        settings["missing"] = dict(self.missing)
        for name, codes in matching.get("missing", {}).items():
            settings["missing"][name] = [*self.missing.get(name, ()), *codes]
        return replace(self, matching={}, **settings)


def check_own(own: Mapping[str, Any], source: str) -> list[Problem]:
    """List every mistake in the owner's settings for reading the table. `own` has these settings as
    they were written in TOML, under the names of the fields of `OwnTable`.
    """
    problems = [
        Problem(source, f"data.names.{name}", "must be this peer's name of the column, in quotes")
        for name, word in own["names"].items()
        if not isinstance(word, str)
    ]
    problems += [
        Problem(source, f"data.factors.{name}", "must be a number other than 0")
        for name, factor in own["factors"].items()
        if type(factor) not in (int, float) or not factor or not math.isfinite(factor)
    ]
    problems += [
        Problem(source, f"data.missing.{name}", "must be a list of codes", "as in [0, 999]")
        for name, codes in own["missing"].items()
        if not isinstance(codes, list) or not all(map(_is_cell, codes))
    ]
    problems += [
        Problem(source, f"data.date_numbers.{name}", f"must be one of: {', '.join(DATE_NUMBERS)}")
        for name, convention in own["date_numbers"].items()
        if not isinstance(convention, str) or convention not in DATE_NUMBERS
    ]
    return problems + [
        Problem(source, f"data.values.{name}", "must be a table", 'as in {home = "nach Hause"}')
        for name, words in own["values"].items()
        if not isinstance(words, dict) or not all(map(_is_word_or_list, words.values()))
    ]


def _is_word_or_list(words: object) -> bool:
    return all(map(_is_cell, words)) if isinstance(words, list) else _is_cell(words)


def _is_cell(value: object) -> bool:
    return type(value) in (str, int, float)  # `isinstance` would accept a bool


def read(entries: Mapping[str, Any], source: str = "the job") -> dict[str, Column]:
    """The columns of a job's table `data.columns`, in the order of their names. Raises
    SchemaError."""
    columns: dict[str, Column] = {}
    problems: list[Problem] = []
    for name, entry in sorted(entries.items()):
        if len(problems) > MAX_PROBLEMS:
            break
        key = f"data.columns.{name}"
        if not isinstance(entry, dict):
            problems.append(Problem(source, key, "must be a table", 'such as {kind = "number"}'))
            continue
        try:
            columns[name] = parse(Column, entry, source=source)
        except SchemaError as error:
            problems += [Problem(source, f"{key}.{p.key}", p.message, p.hint)
                         for p in error.problems]  # fmt: skip
            continue
        if wrong := _column_mistake(name, columns[name]):
            problems.append(Problem(source, key, wrong))
    if problems:
        raise SchemaError(problems)
    return columns


def _column_mistake(name: str, column: Column) -> str:
    """What is wrong with a column by itself, or ''."""
    if wrong := _codebook_mistake(column):
        return wrong
    if column.never_negative and not (column.predict and column.kind == "number"):
        return "only a predicted number has never_negative: leave it out"
    if column.listed_in and not (column.predict and column.kind == "yes/no"):
        return "only a predicted yes/no has listed_in: leave it out"
    if not all(map(str.isprintable, (name, column.unit, column.listed_in, *column.values))):
        return "texts must be printable: no line breaks or control characters"
    if column.kind == "text" and not column.buckets:
        return "a text needs buckets for its words, such as buckets = 1024"
    is_category = column.kind == "category"
    is_empty_category = is_category and not (column.values or column.buckets)
    if is_empty_category or (column.values and not is_category):
        return "a category needs its values, and only a category has them"
    distinct_values = set(column.values if column.exact else map(folded, column.values))
    if len(distinct_values) < len(column.values):
        return "two of its values are the same, apart from capital letters; or set exact = true"
    if column.exact and column.kind not in ("category", *UNSEEN):
        return "only a category has exact: leave it out"
    if column.checkbox and column.kind not in ("yes/no", *UNSEEN):
        return "only a yes/no has checkbox: leave it out"
    if column.uncensored and not column.events:
        return "only a column with events has uncensored: leave it out"
    if column.predict and column.kind in (*UNSEEN, "date", "text", "picture"):
        return f"a column of kind {column.kind} cannot be predicted"
    if column.predict and column.kind == "category" and len(column.values) < 2:
        return "a predicted category needs at least two values: list those of all owners"
    # `<` tests for a proper subset: at least one value must mean that there was no event.
    if column.events and not (column.predict and set(column.events) < set(column.classes)):
        return "events must be some of the values of a predicted yes/no or category, and not all"
    if not math.isfinite(column.typical):
        return "typical must be a finite number"
    return "" if column.kind in UNSEEN else _input_mistake(column)


def _codebook_mistake(column: Column) -> str:
    """What is wrong with a column's description and labels, or ''."""
    if not all(isinstance(label, str) and label.strip() for label in column.labels.values()):
        return 'labels must be texts, as in {1 = "male"}'
    if not all(map(str.isprintable, (column.description, *column.labels, *column.labels.values()))):
        return "description and labels must be printable: no line breaks or control characters"
    known = set(column.classes)
    for value in column.labels if column.kind not in UNSEEN else ():
        if not (NUMBER.fullmatch(value) if column.kind == "number" else value in known):
            return f"labels has {value!r:.60}, which is no value of this {column.kind}"
    return ""


def _input_mistake(column: Column) -> str:
    """What is wrong with the keys that say how a column becomes inputs, or ''."""
    for key, kinds in INPUT_KEYS.items():
        if getattr(column, key) and column.predict:
            return f"a predicted column has no {key}: leave it out"
        if getattr(column, key) and column.kind not in kinds:
            return f"only a column of kind {' or '.join(kinds)} has {key}: leave it out"
    # Values are divided by the spread, so it must not be tiny. For an input, 0 means "unknown".
    is_spread_unknown = column.spread == 0 and not column.predict and column.kind in SCALED
    if column.spread < 1e-300 and not is_spread_unknown:
        return "spread must be above 0"
    if 0 < column.log_around < 1e-300 or not all(map(math.isfinite, column.levels)):
        return "log_around and levels must be numbers of a usual size"
    known = {"yes"} if column.kind == "yes/no" else set(column.values)
    for value, share in column.shares.items():
        if value not in known:
            return f"shares has {value!r:.60}, which is not " + (
                "in values" if column.kind == "category" else "'yes'"
            )
        if type(share) not in (int, float) or not 0 <= share <= 1:
            return "shares must be numbers from 0 to 1"
    return ""


def group_column(entries: Mapping[str, Any]) -> str:
    """The name of the column of kind group in a job's `data.columns`, or ''."""
    return next((name for name, entry in entries.items() if entry.get("kind") == "group"), "")


def tasks_for(columns: Mapping[str, Column]) -> list[Task]:
    """The tasks that can predict these columns; a job without `data.target` gets the first. Raises
    ValueError if there is none."""
    predicted = [column for _, column in sorted(columns.items()) if column.predict]
    # Tasks distinguish two more kinds than columns do: "event" is a column that says whether an
    # event happened, and "amount" is a number that is never negative.
    kinds = [
        "event" if column.events else "amount" if column.never_negative else column.kind
        for column in predicted
    ]
    if kinds == ["event"]:
        raise ValueError("events need a time: add predict = true to the column that has it")
    if not kinds:
        raise ValueError("add predict = true to the column that the model is to predict")
    if tasks := [task for task in TASKS.values() if task.takes_columns(kinds)]:
        return tasks
    possible = ", or ".join(task.several_columns for task in TASKS.values() if task.several_columns)
    raise ValueError(f"several columns can be predicted if {possible}")


def target_given_by(entries: Any) -> dict[str, str]:
    """Return {"target": the default task for these columns}; {} if they are wrong."""
    try:
        return {"target": tasks_for(read(entries))[0].name}
    except (SchemaError, ValueError, AttributeError):
        return {}


def check_columns(data: Any, source: str) -> list[Problem]:
    """Every mistake in the columns of a job's section `data`."""
    # If the columns are too many for the job's message, `attached` has their hash.
    if data.attached and not re.fullmatch("[0-9a-f]{64}", data.attached):
        return [Problem(source, "data.attached", "must be a SHA-256 hash; leave it out")]
    # `groups` has patterns that find a patient's id in the path of a picture.
    if wrong := name_patterns.wrong_with(data.groups):
        return [Problem(source, "data.groups", wrong, f"such as {name_patterns.EXAMPLE}")]
    if data.groups and (data.columns or data.attached):
        hint = 'in a table, give the column with the ids kind = "group"'
        return [Problem(source, "data.groups", "is for folders of images", hint)]
    if not data.columns:
        return []
    try:
        columns = read(data.columns, source)
    except SchemaError as error:
        return error.problems
    try:
        targets = [task.name for task in tasks_for(columns)]
    except ValueError as error:
        return [Problem(source, "data.columns", str(error))]
    problems = []
    if data.target not in targets:
        hint = f'leave it out, or write "{targets[0]}"'
        problems.append(Problem(source, "data.target", "does not fit data.columns", hint))
    # A survival task predicts two columns: one has `events`, and the other is the time.
    has_events = any(column.events for column in columns.values())
    for name, column in columns.items():
        is_time = has_events and column.predict and not column.events
        for other in filter(None, (column.censored_at, column.since)):
            if not is_time or other not in columns or columns[other].predict:
                wrong = "censored_at and since are for the time to an event, and name other columns"
                hint = 'list those with kind = "left out"'
                problems.append(Problem(source, f"data.columns.{name}", wrong, hint))
    if data.classes:
        hint = "leave it out"
        problems.append(Problem(source, "data.classes", "are those of data.columns", hint))
    if all(column.predict or column.kind in UNSEEN for column in columns.values()):
        problems.append(Problem(source, "data.columns", "there is no column to predict from"))
    if sum(column.buckets for column in columns.values()) > MAX_ALL_BUCKETS:
        wrong = f"all columns together can have {MAX_ALL_BUCKETS:,} buckets"
        problems.append(Problem(source, "data.columns", wrong))
    if len(groups := [name for name, column in columns.items() if column.kind == "group"]) > 1:
        wrong = f"only one column can be the group, not {' and '.join(groups[:2])}"
        hint = "take the one that has the others in it (the patient, not the stay)"
        problems.append(Problem(source, "data.columns", wrong, hint))
    return problems
