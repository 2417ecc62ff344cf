"""Recognise pictures that belong together, by their sub-folders or the names of their files."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import PurePath

from learner.job.files.name_patterns import GROUP, ids_in
from learner.schema import toml_value

SEPARATORS = "_-. "
PATTERNS = (
    f"{GROUP}/*",
    *(f"{GROUP}{mark}*" for mark in SEPARATORS),
    *(f"*{mark}{GROUP}{mark}*" for mark in SEPARATORS),
)
TRIED = 5000  # pictures on which a pattern is tried first: a folder may have millions
FEWEST_IDS = 10  # fewer are rather sources or kinds of pictures
MOSTLY = 0.9  # of the pictures must have an id
REPEATED = 0.9  # at most so many ids for each picture


@dataclass(frozen=True, slots=True)
class Proposal:
    """A value for `data.groups`, which finds `ids` groups of `pictures`."""

    pattern: str
    ids: int
    pictures: int

    @property
    def setting(self) -> str:
        """As it stands in a job."""
        return f"groups = {toml_value([self.pattern])}"

    def __str__(self) -> str:
        return f"{self.pictures:,} pictures seem to be of {self.ids:,} patients (or other groups)"


def proposal(classes: Sequence[Sequence[PurePath]]) -> Proposal | None:
    """`classes`: for each class the paths below its folder. Ids must repeat within a class, because
    each class may number its files from 1. In a file's name an id has a digit."""
    first = [paths[: TRIED // len(classes) + 2] for paths in classes]
    for pattern in PATTERNS:
        ids = [one for _, one in _ids(first, pattern)]
        if len(ids) < MOSTLY * sum(map(len, first)) or len(set(ids)) == len(ids):
            continue
        found = _ids(classes, pattern)
        count = len({one for _, one in found})
        is_repeated = len(set(found)) <= REPEATED * len(found)
        if len(found) >= MOSTLY * sum(map(len, classes)) and count >= FEWEST_IDS and is_repeated:
            return Proposal(pattern, count, len(found))
    return None


def _ids(classes: Sequence[Sequence[PurePath]], pattern: str) -> list[tuple[int, str]]:
    """The class and the id of each picture that has one."""
    return [
        (label, one)
        for label, paths in enumerate(classes)
        for one in ids_in(paths, [pattern])
        if one and ("/" in pattern or re.search(r"\d", one))
    ]
