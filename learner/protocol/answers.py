"""A model's answers for some records, column by column, on their way to `gossipctl predict`.

In a file, each portion is a line of JSON. Its numbers are float64 in base64, which is many times
faster than digits.
"""

from __future__ import annotations

import json
from array import array
from base64 import b64decode, b64encode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec


@dataclass(frozen=True)
class Answered:
    """Each list has an entry for each record. `answer`: a class or the labels that apply."""

    record: list[str]
    kept: dict[str, list[str]]
    answer: list[str | list[str] | None]
    values: dict[str, list[float]]
    right: list[str | dict[str, float] | None]

    @classmethod
    def of_rows(cls, rows: Sequence[Mapping[str, Any]]) -> Answered:
        """The inverse of `rows`, for at least one."""
        record, answer, right = (
            [row[key] for row in rows] for key in ("record", "answer", "right")
        )
        kept, values = (
            {name: [row[key][name] for row in rows] for name in rows[0][key]}
            for key in ("kept", "values")
        )
        return cls(record, kept, answer, values, right)

    def rows(self, most: int | None) -> list[dict[str, Any]]:
        """The first records, or all, as --json prints them."""
        return [
            {
                "record": record,
                "kept": {name: texts[place] for name, texts in self.kept.items()},
                "answer": self.answer[place],
                "values": {name: values[place] for name, values in self.values.items()},
                "right": self.right[place],
            }
            for place, record in enumerate(self.record[:most])
        ]

    @classmethod
    def of_line(cls, line: bytes) -> Answered:
        """The inverse of `line`. A model's code may have written it. Raises ValueError."""
        try:
            texts, numbers = json.loads(line)
            values = {name: array("d", b64decode(one)).tolist() for name, one in numbers.items()}
            return msgspec.convert({**texts, "values": values}, cls)
        except (TypeError, AttributeError, RecursionError, msgspec.ValidationError) as error:
            raise ValueError(str(error)) from None

    def line(self) -> bytes:
        """For a file."""
        numbers = {name: b64encode(array("d", one)).decode() for name, one in self.values.items()}
        return json.dumps([{**vars(self), "values": None}, numbers]).encode() + b"\n"
