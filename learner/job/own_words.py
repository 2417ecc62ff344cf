"""Handles an owner's own spellings of the values in one table column (its entry in `data.values`).

The job lists the values of a column, such as "female" and "male". An owner's table may use other
words for them. The entry maps each value of the job to one word, or to a list of words:
{"female": "F", "male": ["M", "man"]}. A cell with the job's own spelling needs no entry. In a
numeric column, {"91": "300"} means that 300 in the table is read as 91.

Two special values change how other columns of the row are read (`learner.data.tables.qualifiers`):
- {"18 x mg/dL": "mmol/L"} in a column of units multiplies the numbers of rows with mmol/L by 18;
- {"boxes unknown": "0"} in a form's status turns its checkboxes into missing values in rows with 0.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from gossipd.inputs.columns import number

BOXES_UNKNOWN = "boxes unknown"
OwnWords = Mapping[str, str | float | Sequence[str | float]]


def word_pairs(words: OwnWords) -> list[tuple[str, str]]:
    """Return each word with the value that it means, as (value, word)."""
    pairs = []
    for value, entry in words.items():
        spellings = [entry] if isinstance(entry, str | int | float) else entry
        pairs += [(value, str(word)) for word in spellings]
    return pairs


def all_words(words: OwnWords) -> list[str]:
    """Return the owner's words, without the values that they mean."""
    return [word for _, word in word_pairs(words)]


def words_from(pairs: Iterable[tuple[str, str]]) -> dict[str, str | list[str]]:
    """Undo `word_pairs`. A word that is given twice has its last meaning."""
    meanings = {word: value for value, word in pairs}
    lists: dict[str, list[str]] = {}
    for word, value in meanings.items():
        lists.setdefault(value, []).append(word)
    return {value: words[0] if len(words) == 1 else words for value, words in lists.items()}


def in_prose(words: OwnWords) -> list[str]:
    """Return phrases such as 'your M is male'."""
    return [f"your {word} is {value}" for value, word in word_pairs(words)]


def multiple_text(factor: str, unit: str) -> str:
    """Write what one unit is in another: '18 x mg/dL'."""
    return f"{factor} x {unit}"


def multiple_in(meaning: str) -> tuple[float, str] | None:
    """Undo `multiple_text`; None for any other text, or a factor that is not positive."""
    text, _, unit = meaning.partition(" x ")
    factor = number(text)
    return (factor, unit) if unit and factor is not None and factor > 0 else None
