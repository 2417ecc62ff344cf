"""Functions with which a client reads results from a daemon of an earlier release.

The types of this package declare the keys of the current release. An older daemon's answer may lack
some of these keys, even keys that are declared as required.
"""

from collections.abc import Mapping
from typing import TypeVar, cast

Answer = TypeVar("Answer", bound=Mapping[str, object])


def has_key(answer: Mapping[str, object], key: str) -> bool:
    """Like `key in answer`, which type checkers assume to be true for a required key."""
    return key in answer


def with_defaults(answer: Answer, defaults: Mapping[str, object]) -> Answer:
    """Return an answer with these values for the keys that it lacks."""
    return cast("Answer", {**defaults, **answer})
