"""What people call a model's outcome, a risk and a span of time."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from gossipd_study.answer.effects import DEATH, listed

Column = Mapping[str, Any]

# These values say that something has happened, and their column says what.
AFFIRMATIVE = ("yes", "true", "event", "present", "positive")
MAX_CODE_LETTERS = 3  # a value as short as "D" or "CL" means nothing without its column
IN_A_YEAR = {"days": 365, "weeks": 52, "months": 12, "years": 1}
NUMERALS = ("one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten")


def outcome_of(columns: Mapping[str, Column]) -> str:
    """Name what a job's `data.columns` predict: '“weight”', or 'the time to death'."""
    if event := event_of(columns):
        return f"the time to {event}"
    names = [
        _column_name(name, column) for name, column in columns.items() if column.get("predict")
    ]
    return listed(names) if names else "the outcome"


def _column_name(name: str, column: Column) -> str:
    values = ("no", "yes") if column.get("kind") == "yes/no" else column.get("values", ())
    if len(values) == 2 and any(value_name(name, column, value) == "death" for value in values):
        return "death"
    return f"“{column.get('description') or name}”"


def event_of(columns: Mapping[str, Column]) -> str:
    """Name the event whose time the columns predict; '' for other outcomes."""
    events = [
        value_name(name, column, value)
        for name, column in columns.items()
        for value in column.get("events", ())
    ]
    return " or ".join(dict.fromkeys(events))


def value_name(name: str, column: Column, value: str) -> str:
    """Name an outcome's value so that it can stand alone: 'death', '“relapse”', '“Status = D”'."""
    title = column.get("description") or name
    word = column.get("labels", {}).get(value, value)
    if word.casefold() in AFFIRMATIVE:
        word = title
    elif sum(map(str.isalpha, word)) <= MAX_CODE_LETTERS:
        word = f"{title} = {word}"
    return "death" if word.casefold() in DEATH else f"“{word}”"


def within(time: float, unit: str) -> str:
    """Word a span of follow-up: 'within three years' for 1095 days."""
    if unit not in IN_A_YEAR:
        return f"within {time:g} {unit}" if unit else f"by the time {time:g}"
    if time % IN_A_YEAR[unit] == 0:
        time /= IN_A_YEAR[unit]
        unit = "years"
    count = NUMERALS[int(time) - 1] if time in range(1, len(NUMERALS) + 1) else f"{time:g}"
    return f"within {count} {unit[:-1] if time == 1 else unit}"


def risk_text(risk: float) -> str:
    """Round a probability to whole percent, but never to a certainty."""
    if risk < 0.01:
        return "less than 1 %"
    if risk > 0.99:
        return "more than 99 %"
    return f"{100 * risk:.0f} %"


def amount_text(amount: float, unit: str = "") -> str:
    """Round a predicted number to three digits, or to a whole number if it has more."""
    digits = f"{amount:,.0f}" if abs(amount) >= 100 else f"{amount:.3g}"
    return f"{digits} {unit}".rstrip()
