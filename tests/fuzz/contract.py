"""The interface of a fuzz target.

Rules kept here:
- a target takes bytes. It raises `Broken`, or any other exception, if the tested code does
  something wrong. It catches only the errors that callers of the tested code expect;
- a target does not depend on the source of the bytes;
- all code runs inside Trio and never waits.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass


class Broken(Exception):
    """The tested code did something wrong."""


@dataclass(frozen=True, slots=True)
class Target:
    """`check(data)` raises an exception for a finding. `corpus` has valid inputs; `form` is their
    format: 'msgpack' or 'json'."""

    name: str
    check: Callable[[bytes], Awaitable[None]]
    corpus: tuple[bytes, ...]
    form: str
