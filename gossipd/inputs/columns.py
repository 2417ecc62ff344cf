"""Converts one row of a table to the numeric inputs of a model, in plain Python without numpy.

The job describes each column with a dictionary of settings (see `learner.job.columns.Column`). The
inputs are in the order of the columns' names, whatever their order in a file is. A column with
`predict` is an outcome, and gives no input. The rules by kind of column:
- a number becomes (number − `typical`) / `spread`, limited to ±LIMIT. If the column has
  `log_around`, the number's logarithm is scaled instead;
- a date becomes its number of days since 1 January 2000, scaled like a number;
- a category is one-hot encoded over its listed `values`, and each input is centred by subtracting
  the value's frequency in `shares`. An unlisted value is hashed into one of the column's `buckets`,
  if it has any;
- a text has one input for each of its `buckets`, which is 1 if a word of the text is hashed into
  that bucket. If the job has a base, its features of the text replace the buckets
  (`with_features`);
- a picture is the path of a file, and its inputs are the base's features. Texts in the same table
  then keep their buckets;
- yes is 1 and no is −1. With `shares`, they are 1 and 0, minus the frequency of yes.

A missing value gives 0, which stands for the typical number. In a category, it counts as none of
the values, before the centring. If the column has `flag`, one more input follows, which is 1 if the
value is missing.

Example: the column "age" has `typical` 60, `spread` 20 and `flag`. The column "ward" has the values
north and south, with the shares 0.25 and 0.75. The row {"age": 70, "ward": "north"} gives the
inputs [0.5, 0, 0.75, −0.75]: age, age missing, ward=north and ward=south.
"""

from __future__ import annotations

import datetime
import difflib
import functools
import math
import re
import unicodedata
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

from gossipd.inputs.missing_words import is_missing_word
from gossipd.inputs.units import BRACKETS, remark_in
from gossipd.inputs.words import bucket, buckets_of

UNSEEN = ("group", "left out")  # the kinds of columns that a model does not read
SCALED = ("number", "date")  # the kinds that have `typical` and `spread`
WRITTEN = ("text", "picture")  # the kinds whose inputs are made of the cell's text
LIMIT = 10.0
# A skewed column has `log_around`, the median of its positive numbers. Its logarithm in `scaled` is
# about linear below this fraction of the median, so that a value of 0 is not an outlier.
KNEE = 0.25
# A number that is more than this many spreads from the typical number causes a warning, because the
# model has hardly seen such numbers.
UNUSUAL = 5.0
# A category with at least this many buckets expects unlisted values, so they cause no warning.
MANY_BUCKETS = 64
ORIGIN = datetime.date(2000, 1, 1)
YES = frozenset(
    {"yes", "true", "y", "t", "ja", "j", "wahr", "oui", "vrai", "si", "sí", "sim", "checked"}
)
NO = frozenset({"no", "false", "n", "f", "nein", "falsch", "non", "faux", "não", "unchecked"})
TICKS = frozenset({"x", "✓", "✔"})  # these mean yes in a column of checkboxes
# What people and programs write into a cell without a value.
MISSING = frozenset({
    "", "na", "n/a", "n.a.", "nan", "<na>", "null", "nil", "nat", ".", "-", "--", "–", "—", "?",
    "k.a.", "\\n",
})  # fmt: skip
# "None" also means missing, except in a column of categories, where it can be a real value
# ("complication: none").
NONE = "none"
# #REF!, #DIV/0!, #N/A and their translations, such as #BEZUG! and #NV.
SHEET_ERROR = re.compile(r"#(N/?[ADV]|[^\W_][\w/]*[!?])")
NUMBER = re.compile(r"[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?")
ISO_DATE = re.compile(r"(\d{4}-\d\d-\d\d)([ T].*)?")
COMPACT_DATE = re.compile(r"((?:19|20)\d{6})(\.0*)?")  # 20240321
# A date as spreadsheets store it: a count of days, perhaps with a fraction for the time.
# SERIAL_ORIGIN is that count for 1 January 2000.
SERIAL = re.compile(r"([1-7]\d{4})(\.\d*)?")
SERIAL_ORIGIN = 36526
SAS_DATE = re.compile(r"(\d\d?)([a-z]{3})(\d{4})([: ]\d.*)?")  # 12nov2023
MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
EXACT_DIGITS = 15  # the decimal digits that a float keeps exactly
UNIT = BRACKETS  # the brackets at the end of a column's name, as in "weight (kg)"
SIGNS = "%€$£¥"  # these are ignored before and after a number
LIMITS = "<>≤≥"  # the signs of a detection limit, as in "<0.1"

Columns = Mapping[str, Mapping[str, Any]]
Features = Callable[[str], Sequence[float]]  # computes a base's features of a text or picture path


def is_missing(text: str) -> bool:
    """Check whether a cell has no value, or a spreadsheet's error such as #DIV/0!."""
    return text.lower() in MISSING or SHEET_ERROR.fullmatch(text) is not None


def number(text: str, unit: str = "") -> float | None:
    """Parse the number in a cell, or return None. The decimal mark must be a point. The cell may
    also have the `unit`, a currency sign or %, or be a detection limit (<0.1 gives 0.1).
    """
    if NUMBER.fullmatch(text) is None:
        text = text.replace("−", "-").strip(f"{SIGNS} ").lstrip(f"{LIMITS}= ")
        text = text.removesuffix(unit).strip() if unit else text
        if NUMBER.fullmatch(text) is None:
            return None
    value = float(text)
    return value if math.isfinite(value) else None


def days(text: str) -> float | None:
    """Parse a date, and return its days since 1 January 2000, or None if the text is not a date.
    Accepted forms: 2024-03-21, 20240321, 21MAR2024, and a spreadsheet's 45372.
    """
    if match := SERIAL.fullmatch(text):
        return float(match[1]) - SERIAL_ORIGIN
    if (match := SAS_DATE.fullmatch(text.lower())) and match[2] in MONTHS:
        text = f"{match[3]}-{MONTHS.index(match[2]) + 1:02}-{match[1]:0>2}"
    match = ISO_DATE.fullmatch(text) or COMPACT_DATE.fullmatch(text)
    try:
        return float((datetime.date.fromisoformat(match[1]) - ORIGIN).days) if match else None
    except ValueError:
        return None


def yes_or_no(text: str) -> float | None:
    """1 for yes, −1 for no, None for another text."""
    if NUMBER.fullmatch(text):
        return {1.0: 1.0, 0.0: -1.0}.get(float(text))
    word = text.lower()
    return 1.0 if word in YES else -1.0 if word in NO else None


def checkbox_answer(text: str) -> str:
    """Return 'no' for an empty cell of a checkbox, 'yes' for a tick, and else the text."""
    if not text.strip():
        return "no"
    return "yes" if text.strip().lower() in TICKS else text


def folded(value: str, *, exact: bool = False) -> str:
    """Normalize a category's value. The result is equal for 'Home' and 'home ', and for 1 and 1.0,
    but not for '<5' and '>5'. With `exact`, capitals and zeros count: Aa is not AA, and 345.10 is
    not 345.1."""
    if exact:
        return unicodedata.normalize("NFKC", value).strip()
    text = unicodedata.normalize("NFKC", value).casefold().strip()
    # A long code would lose digits as a float, so that different codes would become equal.
    if text.isdecimal() and len(text.lstrip("0")) > EXACT_DIGITS:
        return text.lstrip("0")
    return repr(float(text)) if NUMBER.fullmatch(text) else text


def plain(name: str) -> str:
    """Normalize a column's name. The result is equal for 'Body weight (kg)', 'body_weight' and
    'BODYWEIGHT '."""
    text = unicodedata.normalize("NFKC", name).casefold()
    return re.sub(r"[\W_]", "", UNIT.sub("", text)) or text.strip()


def one_line(name: str) -> str:
    """Return a heading as people see and type it: without line breaks and invisible characters."""
    text = " ".join(unicodedata.normalize("NFC", name).split())
    return "".join(filter(str.isprintable, text)).strip()


def matched(wanted: Iterable[str], present: Iterable[str]) -> dict[str, str]:
    """Map each of the `wanted` names to the name in `present` that means the same column.

    Equal names are matched first. Next come names that differ only in capitals and separators, and
    last names that also differ in a part in brackets. An ambiguous name is left out. Different
    remarks in brackets never match: "Death (5 years)" is not "Death (30 days)".
    """
    wanted = list(wanted)
    present = dict.fromkeys(present)
    pairs = {name: name for name in wanted if name in present}
    for normalize in (one_line, _plain_with_remark, plain):
        used = set(pairs.values())
        unmatched_present = _by_normalized_name(
            (name for name in present if name not in used), normalize
        )
        unmatched_wanted = _by_normalized_name(
            (name for name in wanted if name not in pairs), normalize
        )
        for normalized, wanted_names in unmatched_wanted.items():
            present_names = unmatched_present.get(normalized, [])
            is_unambiguous = len(wanted_names) == len(present_names) == 1
            if is_unambiguous and not _have_different_remarks(wanted_names[0], present_names[0]):
                pairs[wanted_names[0]] = present_names[0]
    return pairs


def _plain_with_remark(name: str) -> str:
    """Like `plain`, but keep a remark. A unit in brackets is still dropped."""
    # `plain` drops brackets only at the end of a name. The added "_" keeps the brackets from being
    # at the end, and is then dropped itself.
    return plain(f"{name}_") if remark_in(name) else plain(name)


def _have_different_remarks(name: str, other: str) -> bool:
    """Check whether both names end in brackets with different contents, of which at least one is
    not a unit.
    """
    brackets = [BRACKETS.search(text) for text in (name, other)]
    remarks = {re.sub(r"[\s_-]", "", match[1].casefold()) for match in brackets if match}
    return len(remarks) == 2 and bool(remark_in(name) or remark_in(other))


def _by_normalized_name(
    names: Iterable[str], normalize: Callable[[str], str]
) -> dict[str, list[str]]:
    groups: dict[str, list[str]] = {}
    for name in names:
        groups.setdefault(normalize(name), []).append(name)
    return groups


def read_columns(columns: Columns) -> list[str]:
    """List the names of the columns that the model reads, in the order of its inputs."""
    return [
        name
        for name, column in sorted(columns.items())
        if column.get("kind", "number") not in UNSEEN and not column.get("predict")
    ]


def input_names(columns: Columns) -> Iterator[str]:
    """Name each input of the model: 'age', 'age missing', 'ward=north', 'ward #3' (a bucket)."""
    for name in read_columns(columns):
        column = columns[name]
        if column.get("kind") in ("category", *WRITTEN):
            yield from (f"{name}={value}" for value in column.get("values", ()))
            yield from (f"{name} #{place}" for place in range(column.get("buckets", 0)))
        else:
            yield name
        if column.get("flag"):
            yield f"{name} missing"


def inputs_of(column: Mapping[str, Any]) -> int:
    """How many inputs a column has."""
    # A category or a text has one input for each value and bucket. Other kinds have one input.
    places: int = len(column.get("values", ())) + column.get("buckets", 0)
    flags = 1 if column.get("flag") else 0
    return (places or 1) + flags


def width(columns: Columns) -> int:
    """How many inputs the model has."""
    return sum(inputs_of(columns[name]) for name in read_columns(columns))


def text_columns(columns: Columns) -> list[str]:
    """The names of the columns of free text that the model reads."""
    return [name for name in read_columns(columns) if columns[name].get("kind") == "text"]


def picture_columns(columns: Columns) -> list[str]:
    """The names of the columns with the paths of pictures."""
    return [name for name in read_columns(columns) if columns[name].get("kind") == "picture"]


def base_columns(columns: Columns) -> list[str]:
    """The names of the columns that the base reads: the pictures, or else the texts."""
    return picture_columns(columns) or text_columns(columns)


def with_features(columns: Columns, features: int) -> Columns:
    """Return a copy in which each column that the base reads has `features` inputs. That number is
    stored as the column's `buckets`.
    """
    names = base_columns(columns)
    return {**columns, **{name: {**columns[name], "buckets": features} for name in names}}


def features_in(columns: Columns, inputs: int) -> int:
    """Compute the base's number of features from the model's total number of `inputs`."""
    inputs_with_one_feature = width(with_features(columns, features=1))
    # Each feature beyond the first adds one input for each column that the base reads.
    return 1 + (inputs - inputs_with_one_feature) // max(1, len(base_columns(columns)))


def continuous(columns: Columns) -> list[int]:
    """List the positions of the inputs that are numbers or dates with more than two values.

    A column's `levels` list its usual numbers if there are only a few, and are empty otherwise.
    """
    positions = []
    position = 0
    for name in read_columns(columns):
        column = columns[name]
        if column.get("kind", "number") in SCALED and len(column.get("levels", ())) not in (1, 2):
            positions.append(position)
        position += inputs_of(column)
    return positions


def scaled(value: float, column: Mapping[str, Any]) -> float:
    """Scale a number to the model's input, by the column's settings."""
    if not (spread := column.get("spread", 1.0)):  # the column was constant in training
        return 0.0
    if around := column.get("log_around"):
        # A signed logarithm: sign(x) · log(1 + |x| / k). It is defined for 0 and negative numbers.
        value = math.copysign(math.log1p(abs(value) / (KNEE * around)), value)
    standardized: float = (value - column.get("typical", 0.0)) / spread
    return max(-LIMIT, min(LIMIT, standardized))


def yes_and_no(column: Mapping[str, Any]) -> tuple[float, float]:
    """Return the input for yes and the input for no."""
    share = column.get("shares", {}).get("yes")
    return (1.0, -1.0) if share is None else (1.0 - share, 0.0 - share)


def texts_in(columns: Columns, row: Mapping[str, Any]) -> list[str]:
    """List the texts or picture paths in a row for which `row_inputs` needs the base's features."""
    pairs = matched(columns, row)
    cells = (row.get(pairs.get(name, "")) for name in base_columns(columns))
    return [text for cell in cells if cell is not None and _has_value(text := str(cell).strip())]


def row_inputs(
    columns: Columns, row: Mapping[str, Any], features: Features | None = None
) -> list[float]:
    """Convert one row to the model's inputs. The cells are texts, numbers, dates, or True and
    False. With a base, pass its function `features`, and the columns from `with_features`.

    Columns that the row lacks are missing values. Raises ValueError for a name that is not in the
    job, and for a cell that cannot be read.
    """
    pairs = matched(columns, row)
    if unknown := sorted(row.keys() - set(pairs.values())):
        close_matches = difflib.get_close_matches(unknown[0], columns, n=1)
        hint = (
            f"did you mean {close_matches[0]!r}?"
            if close_matches
            else f"known: {', '.join(sorted(columns))}"
        )
        raise ValueError(f"the model has no column {unknown[0]!r} ({hint:.300})")
    inputs: list[float] = []
    by_base = base_columns(columns) if features else []
    for name in read_columns(columns):
        cell = row.get(pairs.get(name, ""))
        text = _cell_text(cell, columns[name])
        inputs += _cell_inputs(name, columns[name], text, features if name in by_base else None)
    return inputs


def doubts(columns: Columns, row: Mapping[str, Any], source: str = "the job") -> Iterator[str]:
    """Yield a warning for each cell that can be read, but is unlike the values in training.
    `source` names the origin of the column settings in the warnings.

    The warnings never quote a cell, because they end up in logs. Raises ValueError as `row_inputs`
    does.
    """
    pairs = matched(columns, row)
    for name in read_columns(columns):
        column = columns[name]
        cell = row.get(pairs.get(name, ""))
        text = _cell_text(cell, columns[name])
        cell_inputs = _cell_inputs(name, column, text)
        if column.get("kind") == "category":
            values = column.get("values", ())
            is_unlisted = (
                not _is_missing_in_column(text, column) and _listed_index(text, column) is None
            )
            # With `exact`, the codes 345.10 and 345.1 differ, but as floats they are equal.
            if column.get("exact") and isinstance(cell, float) and not is_missing(text):
                yield f"{name} has codes whose zeros count; give them as texts, not as numbers"
            if is_unlisted and column.get("buckets", 0) < MANY_BUCKETS:
                yield f"{name} is none of {source}'s values: {', '.join(values):.300}"
        elif abs(cell_inputs[0]) > UNUSUAL:  # a number's or a date's input is in spreads
            yield f"{name} is far from {usual(column, source)}"
        elif len(levels := column.get("levels", ())) == 2 and number(text) not in (*levels, None):
            yield f"{name} is neither {levels[0]:g} nor {levels[1]:g}, as in {source}"


def usual(column: Mapping[str, Any], source: str = "the job") -> str:
    """Describe for a warning what the numbers or dates of a column were like in training."""
    if column.get("kind") == "date":
        return "the dates of training"
    return f"{source}'s {usual_numbers(column)}"


def usual_numbers(column: Mapping[str, Any]) -> str:
    """Describe a column's numbers in training: '60 ± 20 years', or 'usual 5 mg' if skewed."""
    if around := column.get("log_around"):
        return f"usual {around:g} {column.get('unit', '')}".rstrip()
    typical = column.get("typical", 0.0)
    spread = column.get("spread", 1.0)
    return f"{typical:g} ± {spread:g} {column.get('unit', '')}".rstrip()


def row_numbers(names: Iterable[str], row: Mapping[str, Any]) -> list[float]:
    """Convert one row for a model that has no column settings: return the row's numbers in the
    order of `names`. The names must be normalized by `plain`. Raises ValueError if a column or a
    number is missing.
    """
    cells = {plain(name): cell for name, cell in row.items()}
    names = list(names)
    if not names:
        raise ValueError("the model does not know the names of its inputs: give an array")
    if absent := [name for name in names if name not in cells]:
        raise ValueError(f"the row has no {', '.join(absent):.300}")
    numbers = {name: number(str(cells[name]).strip()) for name in names}
    if wrong := [name for name, value in numbers.items() if value is None]:
        raise ValueError(f"{wrong[0]}: {cells[wrong[0]]!r:.80} is not a number")
    return [value for value in numbers.values() if value is not None]


def _cell_text(cell: Any, column: Mapping[str, Any]) -> str:
    """Convert a Python value to the text that a table's cell would have. In a column of numbers, a
    duration becomes its number of days.
    """
    if column.get("kind", "number") == "number":
        if type(cell).__name__ == "timedelta64":  # of numpy, which this module does not import
            cell = cell.astype("timedelta64[us]").item()
        if isinstance(cell, datetime.timedelta):
            return str(cell / datetime.timedelta(days=1))
    if column.get("checkbox") and cell is not None:
        is_empty = isinstance(cell, float) and math.isnan(cell)  # as pandas reads an empty cell
        return checkbox_answer("" if is_empty else str(cell).strip())
    return "" if cell is None else str(cell).strip()


def _has_value(text: str) -> bool:
    """Whether a cell has a value, in a column where the word "none" means missing."""
    return not is_missing(text) and text.lower() != NONE


def _is_missing_in_column(text: str, column: Mapping[str, Any]) -> bool:
    """Like `is_missing`. If the column sets `missing_words`, words such as "unknown" count too."""
    if column.get("missing_words") and is_missing_word(text, column.get("kind", "number")):
        return True
    return is_missing(text)


def _cell_inputs(
    name: str,
    column: Mapping[str, Any],
    text: str,
    features: Features | None = None,
) -> list[float]:
    """Return the inputs for one cell. `features` is given only if the base reads the column."""
    kind = column.get("kind", "number")
    inputs = [0.0] * inputs_of(column)
    has_value = _has_value(text) and not _is_missing_in_column(text, column)
    if kind == "category":
        # The inputs are [one for each listed value, one for each bucket, the flag].
        values = column.get("values", ())
        shares = column.get("shares", {})
        word = folded(text, exact=column.get("exact", False))
        listed_index = _listed_index(text, column)
        for place, value in enumerate(values):
            inputs[place] = float(place == listed_index) - shares.get(value, 0.0)
        # A listed value is never missing, even if it is a word such as "none" or "NA".
        has_value = listed_index is not None or not _is_missing_in_column(text, column)
        if has_value and listed_index is None and column.get("buckets"):
            inputs[len(values) + bucket(word, column["buckets"])] = 1.0
    elif has_value and features is not None:
        inputs[: column["buckets"]] = features(text)
    elif has_value and kind == "text":
        for place in buckets_of(text, column["buckets"]):
            inputs[place] = 1.0
    elif has_value and kind != "picture":  # without `features`, a picture's inputs stay 0
        inputs[0] = _one_input(name, column, text)
    if column.get("flag"):
        inputs[-1] = float(not has_value)
    return inputs


def _listed_index(text: str, column: Mapping[str, Any]) -> int | None:
    """Return the index of a text among the category's listed values, or None."""
    exact = column.get("exact", False)
    return _indices_by_value(tuple(column.get("values", ())), exact).get(folded(text, exact=exact))


@functools.lru_cache(maxsize=256)
def _indices_by_value(values: tuple[str, ...], exact: bool) -> dict[str, int]:
    return {folded(value, exact=exact): place for place, value in enumerate(values)}


def _one_input(name: str, column: Mapping[str, Any], text: str) -> float:
    """Convert a number, a date or a yes/no to its single input. Raises ValueError."""
    kind = column.get("kind", "number")
    if kind == "yes/no":
        value = yes_or_no(text)
    elif kind == "date":
        value = days(text)
    else:  # a column of 0 and 1 may come as False and True
        value = number({"True": "1", "False": "0"}.get(text, text), column.get("unit", ""))
    if value is None:
        example = {"yes/no": "yes or no", "date": "a date such as 2024-03-21"}.get(kind, "a number")
        raise ValueError(f"{name}: {text!r:.80} is not {example}")
    if kind == "yes/no":
        yes, no = yes_and_no(column)
        return no if value < 0 else yes
    return scaled(value, column)
