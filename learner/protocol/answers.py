"""A model's predictions for a batch of records, which the learner passes to `gossipctl predict`.

In a file, each batch is one line of JSON. Its numbers are float64 in base64, which is many times
faster to write and read than decimal digits.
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
    """Predictions by column: each list has an entry for each record."""

    record: list[str]  # each record's name
    kept: dict[str, list[str]]  # input columns that are copied to the output
    answer: list[str | list[str] | None]  # the predicted class, or the labels that apply
    values: dict[str, list[float]]  # predicted numbers, such as probabilities
    right: list[str | dict[str, float] | None]  # the true target, if it is known

    @classmethod
    def of_rows(cls, rows: Sequence[Mapping[str, Any]]) -> Answered:
        """The inverse of `rows`. There must be at least one row."""
        record, answer, right = (
            [row[key] for row in rows] for key in ("record", "answer", "right")
        )
        kept, values = (
            {name: [row[key][name] for row in rows] for name in rows[0][key]}
            for key in ("kept", "values")
        )
        return cls(record, kept, answer, values, right)

    def rows(self, most: int | None) -> list[dict[str, Any]]:
        """Return the first `most` records, or all for None, as --json prints them."""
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
        """Parse a line that the method `line` has written. Raises ValueError.

        The types are checked, because the process that wrote the line may have run a job's own
        code.
        """
        try:
            texts, numbers = json.loads(line)
            values = {
                name: array("d", b64decode(encoded)).tolist() for name, encoded in numbers.items()
            }
            return msgspec.convert({**texts, "values": values}, cls)
        except (TypeError, AttributeError, RecursionError, msgspec.ValidationError) as error:
            raise ValueError(str(error)) from None

    def line(self) -> bytes:
        """Encode as one line of JSON."""
        numbers = {
            name: b64encode(array("d", column)).decode() for name, column in self.values.items()
        }
        return json.dumps([{**vars(self), "values": None}, numbers]).encode() + b"\n"
