"""Describes a model as JSON, and explains how the models of two peers differ. No torch.

The description has the names and shapes of the tensors, and *facts*: named lists of words about the
data, such as the classes or the input columns. Peers compare digests of both. Only if these differ,
a peer fetches its neighbour's description, to tell its owner what the difference is.

Facts have two digests. `digest` covers all required facts at once, as earlier releases compare
them. Scripts with optional facts also have a `meaning`, with a digest of each fact, so that two
peers compare only the facts that both know.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence

from gossipd.script import frozen

# 100,000 tensors take about 5 MB.
MAX_BYTES = 16 << 20
MAX_LISTED = 5  # the most differences that a message lists
MAX_NAME = 80  # the most characters of a name or a value in that message
# The prefix of optional facts, which a script's model may lack, such as its labels.
OPTIONAL = "the model's "
# Limits of a `meaning`: the number of optional facts, and its characters. A fact takes 18.
MAX_OPTIONAL = 24
MAX_MEANING = 512

# Shapes by the names of tensors, and words by the names of facts.
Tensors = Mapping[str, Sequence[int] | Sequence[str]]
Facts = Mapping[str, Sequence[str]]


def encode(tensors: Iterable[tuple[str, Sequence[int]]], facts: Facts | None = None) -> bytes:
    """Encode the facts and the tensors' shapes as JSON, keeping their order."""
    known = [[name, list(words)] for name, words in (facts or {}).items() if words]
    return json.dumps([*known, *([name, list(shape)] for name, shape in tensors)]).encode()


def digest(facts: Facts) -> str:
    """Hash the required facts to 16 hex digits. Return '' if there are no required facts."""
    known = {name: list(words) for name, words in facts.items() if words and not _is_optional(name)}
    return _hash(known) if known else ""


def meaning(facts: Facts, marks: Sequence[str]) -> str:
    """Hash each optional fact separately, and all required facts together.

    The result has words 'name=value' in hex digits, separated by spaces. `marks` are the hashes of
    a script's frozen weights. The result is '' if there are neither optional facts nor marks. The
    fact with samples of the frozen weights is left out: it includes unused weights, and the marks
    replace it.
    """
    parts = {name: _hash(list(words)) for name, words in facts.items() if _is_optional(name)}
    if (parts or marks) and digest(facts):
        others = {name: words for name, words in facts.items() if name != frozen.SAMPLES_PROPERTY}
        parts[""] = _hash(digest(others))
    return " ".join(f"{_hash(name)[:6]}={value[:10]}" for name, value in sorted(parts.items()))


def mean_the_same(digests: tuple[str, str], meanings: tuple[str, str]) -> bool:
    """Whether two models have the same facts, as far as both know them."""
    if not all(meanings):
        return digests[0] == digests[1] or not all(digests)
    own, other = (dict(word.partition("=")[::2] for word in text.split()) for text in meanings)
    return all(other.get(name, value) == value for name, value in own.items())


def _is_optional(name: str) -> bool:
    return name.startswith(OPTIONAL)


def _hash(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:16]


def decode(data: bytes | bytearray | memoryview) -> Tensors:
    """The inverse of `encode`. Raises ValueError for anything else."""
    try:
        tensors = {name: shape for name, shape in json.loads(bytes(data))}
    except (TypeError, ValueError, RecursionError) as error:
        raise ValueError(f"no list of tensors ({error!r:.80})") from None
    for name, shape in tensors.items():
        if not isinstance(name, str) or not isinstance(shape, list):
            raise ValueError("no list of tensors")
        if {type(size) for size in shape} not in ({int}, {str}, set()):
            raise ValueError("no list of tensors")
    return tensors


def differences(here: Tensors, there: Tensors, where: str) -> str:
    """Describe the first differences between this peer's model and another model, for the owner.

    `where` names the other model's place, such as "in the run". Raises ValueError if the hashes of
    frozen weights cannot be read.
    """
    marks = [[*map(str, model.get(frozen.HASHES_PROPERTY, ()))] for model in (here, there)]
    frozen_difference = frozen.difference(marks[0], marks[1], where) if all(marks) else ""
    skipped = (
        {frozen.HASHES_PROPERTY, frozen.SAMPLES_PROPERTY}
        if all(marks)
        else {frozen.HASHES_PROPERTY}
    )
    skipped |= set(filter(_is_optional, here.keys() ^ there.keys()))
    findings = []
    for name in dict.fromkeys([*there, *here]):
        own_shape = _shape(here, name)
        other_shape = _shape(there, name)
        if own_shape != other_shape and name not in skipped:
            own_shape, other_shape = _different_part(own_shape, other_shape)
            findings.append(f"{name[:MAX_NAME]} is {own_shape} here and {other_shape} {where}")
    if frozen_difference:
        findings.append(frozen_difference)
    more = f"; and {len(findings) - MAX_LISTED} more" if len(findings) > MAX_LISTED else ""
    return "; ".join(findings[:MAX_LISTED]) + more or "the tensors have another order or type"


def _shape(tensors: Tensors, name: str) -> str:
    """Return a tensor's shape, or a fact's words, as text."""
    if name not in tensors:
        return "missing"
    words = [value for value in tensors[name] if isinstance(value, str)]
    return ", ".join(words) or f"{list(tensors[name])}"[:MAX_NAME]


def _different_part(own: str, other: str) -> tuple[str, str]:
    """Shorten two long texts, so that they begin with the first word in which they differ."""
    if max(len(own), len(other)) <= MAX_NAME:
        return own, other
    words = own.split(", "), other.split(", ")
    same = next((n for n, (a, b) in enumerate(zip(*words, strict=False)) if a != b),
                min(map(len, words)))  # fmt: skip
    skipped = ["…"] if same else []
    here, there = (", ".join(skipped + names[same:])[:MAX_NAME] for names in words)
    return here or "nothing", there or "nothing"
