"""Describes a model as JSON, and explains how the models of two peers differ.

The *description* has the names and shapes of the model's tensors, and facts about the data and the
model. Each fact is a name with a list of strings. There are two kinds:
- a *required* fact is always compared;
- an *optional* fact is compared only if both peers know it. Only a script's model has optional
  facts. An example is "the model's id2label": one script may name its labels, and another may not.

Peers normally exchange only hashes: `Configured.layout` for the tensors, and `digest` and `meaning`
for the facts. Earlier releases have no `meaning`. Only if the hashes differ, a peer fetches its
neighbour's description. `differences` then tells the owner what the difference is.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence

from gossipd.script.model import frozen

MAX_BYTES = 16 << 20  # a description of 100,000 tensors takes about 5 MB
MAX_LISTED = 5  # the most differences that a message lists
MAX_NAME = 80  # the most characters of a name or a value in that message
OPTIONAL = "the model's "  # the prefix of an optional fact's name
MAX_OPTIONAL = 24  # the most optional facts of one model
# The longest result of `meaning`, in characters. Each entry takes 18 characters: 6 for the hash of
# the name, "=", 10 for the hash of the value, and a space.
MAX_MEANING = 512

# A whole description. It maps the name of a tensor to its shape, and the name of a fact to its
# strings.
Tensors = Mapping[str, Sequence[int] | Sequence[str]]
Facts = Mapping[str, Sequence[str]]


def encode(tensors: Iterable[tuple[str, Sequence[int]]], facts: Facts | None = None) -> bytes:
    """Encode the facts and the tensors' shapes as JSON, keeping their order. Empty facts are left
    out.

    Example: [["classes", ["cat", "dog"]], ["fc.weight", [2, 64]], ["fc.bias", [2]]].
    """
    fact_entries = [[name, list(strings)] for name, strings in (facts or {}).items() if strings]
    return json.dumps([*fact_entries, *([name, list(shape)] for name, shape in tensors)]).encode()


def digest(facts: Facts) -> str:
    """Hash the required facts to 16 hex digits. Return '' if there are no required facts."""
    required = {
        name: list(strings) for name, strings in facts.items() if strings and not _is_optional(name)
    }
    return _hash(required) if required else ""


def meaning(facts: Facts, marks: Sequence[str]) -> str:
    """Hash each optional fact by itself, so that a peer can skip those that it does not know.

    The result has entries 'hash of the name=hash of the value', separated by spaces. The required
    facts share one entry, under the empty name.

    The result is '' for a model with neither optional facts nor `marks`, where `digest` is enough.
    """
    hash_by_name = {
        name: _hash(list(strings)) for name, strings in facts.items() if _is_optional(name)
    }
    if (hash_by_name or marks) and digest(facts):
        # Leave out one required fact: a sample of the frozen weights, by which earlier releases
        # compare them. It includes unused weights, so newer peers compare the marks instead.
        without_samples = {
            name: strings for name, strings in facts.items() if name != frozen.SAMPLES_PROPERTY
        }
        hash_by_name[""] = _hash(digest(without_samples))
    return " ".join(
        f"{_hash(name)[:6]}={value[:10]}" for name, value in sorted(hash_by_name.items())
    )


def mean_the_same(digests: tuple[str, str], meanings: tuple[str, str]) -> bool:
    """Return whether two models have the same facts, as far as both models know them.

    The arguments are the two models' results of `digest` and of `meaning`.
    """
    # Without both `meanings`, only the required facts can be compared. A model without required
    # facts matches any model.
    if not all(meanings):
        return digests[0] == digests[1] or not all(digests)
    # Parse each text into {hash of the name: hash of the value}.
    own, other = (dict(entry.partition("=")[::2] for entry in text.split()) for text in meanings)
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
        # A list must have only integers (a shape), only strings (a fact), or nothing (the shape of
        # a scalar).
        if {type(item) for item in shape} not in ({int}, {str}, set()):
            raise ValueError("no list of tensors")
    return tensors


def differences(here: Tensors, there: Tensors, where: str) -> str:
    """Describe the first differences between this peer's model and another model, for the owner.

    `where` names the other model's place, such as "in the run". Raises ValueError if the hashes of
    frozen weights cannot be read.
    """
    # Two facts describe the frozen weights: their hashes (the marks), and a sample of their values.
    # If both models have hashes, `frozen.difference` compares these. Otherwise the loop below
    # compares the samples.
    frozen_hashes = [[*map(str, model.get(frozen.HASHES_PROPERTY, ()))] for model in (here, there)]
    frozen_difference = (
        frozen.difference(frozen_hashes[0], frozen_hashes[1], where) if all(frozen_hashes) else ""
    )
    skipped_names = (
        {frozen.HASHES_PROPERTY, frozen.SAMPLES_PROPERTY}
        if all(frozen_hashes)
        else {frozen.HASHES_PROPERTY}
    )
    skipped_names |= set(filter(_is_optional, here.keys() ^ there.keys()))
    findings = []
    for name in dict.fromkeys([*there, *here]):
        own_shape = _as_text(here, name)
        other_shape = _as_text(there, name)
        if own_shape != other_shape and name not in skipped_names:
            own_shape, other_shape = _different_part(own_shape, other_shape)
            findings.append(f"{name[:MAX_NAME]} is {own_shape} here and {other_shape} {where}")
    if frozen_difference:
        findings.append(frozen_difference)
    more = f"; and {len(findings) - MAX_LISTED} more" if len(findings) > MAX_LISTED else ""
    # The caller knows that the hashes differ. If all names, shapes and facts are equal, the cause
    # must be something that this function does not compare.
    return "; ".join(findings[:MAX_LISTED]) + more or "the tensors have another order or type"


def _as_text(tensors: Tensors, name: str) -> str:
    """Return a tensor's shape, or a fact's strings, as text."""
    if name not in tensors:
        return "missing"
    strings = [value for value in tensors[name] if isinstance(value, str)]
    return ", ".join(strings) or f"{list(tensors[name])}"[:MAX_NAME]


def _different_part(own: str, other: str) -> tuple[str, str]:
    """Shorten two long comma-separated lists, so that they begin with the first item in which they
    differ. For example, "a, b, c" and "a, b, x" would become "…, c" and "…, x". Short lists stay as
    they are.
    """
    if max(len(own), len(other)) <= MAX_NAME:
        return own, other
    item_lists = own.split(", "), other.split(", ")
    equal_count = next(
        (n for n, (a, b) in enumerate(zip(*item_lists, strict=False)) if a != b),
        min(map(len, item_lists)),
    )
    ellipsis = ["…"] if equal_count else []
    here, there = (", ".join(ellipsis + items[equal_count:])[:MAX_NAME] for items in item_lists)
    return here or "nothing", there or "nothing"
