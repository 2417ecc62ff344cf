"""The names and shapes of a model's tensors as JSON, with facts on its data, and how two models
differ. No torch.

Peers compare digests of their layouts and facts. Only if these differ, a peer fetches its
neighbour's text to tell its owner what the difference is.

Facts have two digests. `digest` is of all at once, as earlier releases compare them. Scripts that
say more also have a `meaning`, a digest of each fact, and compare the facts that both know.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence

from gossipd.script import frozen

# 100,000 tensors take about 5 MB.
MAX_BYTES = 16 << 20
MAX_LISTED = 5
MAX_NAME = 80
# Begins the names of the facts that a script's model may or may not tell, such as its labels.
OPTIONAL = "the model's "
# A fact takes 18 characters of a `meaning`.
MAX_OPTIONAL = 24
MAX_MEANING = 512

# Shapes by the names of tensors, and words by the names of facts.
Tensors = Mapping[str, Sequence[int] | Sequence[str]]
Facts = Mapping[str, Sequence[str]]


def encode(tensors: Iterable[tuple[str, Sequence[int]]], facts: Facts | None = None) -> bytes:
    """The tensors and the facts as JSON, in their order."""
    known = [[name, list(words)] for name, words in (facts or {}).items() if words]
    return json.dumps([*known, *([name, list(shape)] for name, shape in tensors)]).encode()


def digest(facts: Facts) -> str:
    """16 hex digits that are equal for equal facts, '' if there are none. Optional facts do not
    count."""
    known = {name: list(words) for name, words in facts.items() if words and not _is_optional(name)}
    return _hash(known) if known else ""


def meaning(facts: Facts, marks: Sequence[str]) -> str:
    """Words 'name=value' in hex digits; '' for a script that says no more than earlier releases.
    The `marks` of its frozen weights replace their samples, which include weights without use."""
    parts = {name: _hash(list(words)) for name, words in facts.items() if _is_optional(name)}
    if (parts or marks) and digest(facts):
        others = {name: words for name, words in facts.items() if name != frozen.SAMPLES_PROPERTY}
        parts[""] = _hash(digest(others))
    return " ".join(f"{_hash(name)[:6]}={value[:10]}" for name, value in sorted(parts.items()))


def mean_the_same(digests: tuple[str, str], meanings: tuple[str, str]) -> bool:
    """Whether two models have the same facts, as far as both know them."""
    if not all(meanings):
        return digests[0] == digests[1] or not all(digests)
    mine, theirs = (dict(word.partition("=")[::2] for word in one.split()) for one in meanings)
    return all(theirs.get(name, value) == value for name, value in mine.items())


def _is_optional(name: str) -> bool:
    return name.startswith(OPTIONAL)


def _hash(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:16]


def decode(data: bytes | bytearray | memoryview) -> Tensors:
    """The inverse of `encode`. Raises ValueError for anything else."""
    try:
        found = {name: shape for name, shape in json.loads(bytes(data))}
    except (TypeError, ValueError, RecursionError) as error:
        raise ValueError(f"no list of tensors ({error!r:.80})") from None
    for name, shape in found.items():
        if not isinstance(name, str) or not isinstance(shape, list):
            raise ValueError("no list of tensors")
        if {type(size) for size in shape} not in ({int}, {str}, set()):
            raise ValueError("no list of tensors")
    return found


def differences(here: Tensors, there: Tensors, where: str) -> str:
    """The first facts and tensors in which a model here differs from that at `where`. Raises
    ValueError for marks of frozen weights that cannot be read."""
    marks = [[*map(str, one.get(frozen.HASHES_PROPERTY, ()))] for one in (here, there)]
    in_values = frozen.difference(marks[0], marks[1], where) if all(marks) else ""
    told = (
        {frozen.HASHES_PROPERTY, frozen.SAMPLES_PROPERTY}
        if all(marks)
        else {frozen.HASHES_PROPERTY}
    )
    told |= set(filter(_is_optional, here.keys() ^ there.keys()))
    wrong = []
    for name in dict.fromkeys([*there, *here]):
        mine = _shape(here, name)
        theirs = _shape(there, name)
        if mine != theirs and name not in told:
            mine, theirs = _different_part(mine, theirs)
            wrong.append(f"{name[:MAX_NAME]} is {mine} here and {theirs} {where}")
    if in_values:
        wrong.append(in_values)
    more = f"; and {len(wrong) - MAX_LISTED} more" if len(wrong) > MAX_LISTED else ""
    return "; ".join(wrong[:MAX_LISTED]) + more or "the tensors have another order or type"


def _shape(tensors: Tensors, name: str) -> str:
    if name not in tensors:
        return "missing"
    words = [value for value in tensors[name] if isinstance(value, str)]
    return ", ".join(words) or f"{list(tensors[name])}"[:MAX_NAME]


def _different_part(mine: str, theirs: str) -> tuple[str, str]:
    """Two long texts from the first word in which they differ."""
    if max(len(mine), len(theirs)) <= MAX_NAME:
        return mine, theirs
    words = mine.split(", "), theirs.split(", ")
    same = next((n for n, (a, b) in enumerate(zip(*words, strict=False)) if a != b),
                min(map(len, words)))  # fmt: skip
    skipped = ["…"] if same else []
    here, there = (", ".join(skipped + names[same:])[:MAX_NAME] for names in words)
    return here or "nothing", there or "nothing"
