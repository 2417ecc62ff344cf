"""Keeps a real answer of each method in docs/programs/answers.json, for the reference.

Ids and times differ from run to run. So an example stays until it no longer fits its schema, and
the pages are made from the file. To get a new one, delete its line and run `make reference`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from jsonschema import Draft7Validator

from gossipd.api.node import OpenRpcDocument

FILE = Path(__file__).with_name("answers.json")
MAX_TEXT = 80  # characters; a SHA-256 stays whole
MAX_VALUES = 4  # in a list; pairs and a graph's edges stay whole
REPLACED = {
    r"/[^\s:]*/gossipd-\w+": "/srv/gossipd",  # the temporary folder
    r"(gossipd-ticket-|/#)\S+": r"\1…",
}
HIDDEN_KEYS = ("token", "system")  # a secret, and the machine that made the examples


def stored(document: OpenRpcDocument) -> dict[str, Any]:
    """Return the examples that fit the document, by method."""
    examples = json.loads(FILE.read_text())
    fitting = {}
    for method in document["methods"]:
        name = method["name"]
        schema = {"allOf": [method["result"]["schema"]], "components": document["components"]}
        if name in examples and Draft7Validator(schema).is_valid(examples[name]):
            fitting[name] = examples[name]
    return fitting


def missing(document: OpenRpcDocument) -> list[str]:
    """List the methods that have no example."""
    return sorted({method["name"] for method in document["methods"]} - stored(document).keys())


def add(document: OpenRpcDocument, answers: Iterable[tuple[str, Any]]) -> None:
    """Store the first answer of each method that has no example."""
    examples = stored(document)
    for name, answer in answers:
        if name == "rpc.discover":  # the reference itself shows the rest
            answer = answer | {"methods": [], "components": {}, "x-events": {}}
        examples.setdefault(name, _shortened(answer))
    lines = [f'"{name}": {json.dumps(examples[name])}' for name in sorted(examples)]
    FILE.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def _shortened(value: Any) -> Any:
    match value:
        case dict():
            return {key: "…" if key in HIDDEN_KEYS else _shortened(value[key]) for key in value}
        case [dict() | list() as first, *_]:
            return [_shortened(first)]
        case list():
            return [_shortened(item) for item in value[:MAX_VALUES]]
        case float():
            return round(value, 3) if abs(value) >= 1 else float(f"{value:.4g}")
        case str():
            for pattern, replacement in REPLACED.items():
                value = re.sub(pattern, replacement, value)
            return value if len(value) <= MAX_TEXT else f"{value[:MAX_TEXT]}…"
    return value
