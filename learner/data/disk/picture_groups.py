"""Finds each patient's pictures, so that they are not split between training and evaluation.

A group's id comes from a DICOM header, or from the path by a pattern in `data.groups`. In a pattern
such as "{group}/*", {group} (GROUP) matches the id, and * any text. This module can also guess a
pattern. No id appears in a note.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import PurePath

from gossipd.inputs.picture_files.dicom import Ids
from gossipd.messages import Message
from learner.job.name_patterns import GROUP, ids_in
from learner.schema import toml_value

SEPARATORS = "_-. "
# The patterns to guess, in this order: the id is a subfolder, the start of the file's name, or a
# part of the name between two separators.
PATTERNS = (
    f"{GROUP}/*",
    *(f"{GROUP}{mark}*" for mark in SEPARATORS),
    *(f"*{mark}{GROUP}{mark}*" for mark in SEPARATORS),
)
TRIED = 5000  # a pattern is first tried on this many pictures, as a folder may have millions
MIN_IDS = 10  # fewer different ids probably name sources or kinds of pictures, not patients
MOSTLY = 0.9  # this fraction of the pictures must have an id
REPEATED = 0.9  # ids repeat if their number is at most this fraction of the number of pictures
# What anonymising programs write for every patient.
NO_ID = re.compile(
    r"[\W_0x]*|anon(ym(ous|i[sz]ed)?)?|unknown|none|null|n/?a|removed|de-?identified|patient ?id",
    re.IGNORECASE,
)


@dataclass(frozen=True, slots=True)
class Proposal:
    """A guessed value for `data.groups`."""

    pattern: str
    ids: int  # the number of groups that the pattern finds
    pictures: int  # the number of pictures in these groups

    @property
    def setting(self) -> str:
        """The line to write into a job's section [data]."""
        return f"groups = {toml_value([self.pattern])}"

    def __str__(self) -> str:
        return f"{self.pictures:,} pictures seem to be of {self.ids:,} patients (or other groups)"


def proposal(classes: Sequence[Sequence[PurePath]]) -> Proposal | None:
    """Guess a pattern for `data.groups` from the paths, or return None.

    `classes` has for each class the paths below its folder. Ids must repeat within a class. A
    repeat across classes proves nothing, because each class may number its files from 1.
    """
    # Adding 2 leaves room for a repeat in each class, however many classes there are.
    sample = [paths[: TRIED // len(classes) + 2] for paths in classes]
    for pattern in PATTERNS:
        # A quick test on the sample: most pictures must have an id, and some id must repeat.
        ids = [group_id for _, group_id in _ids(sample, pattern)]
        if len(ids) < MOSTLY * sum(map(len, sample)) or len(set(ids)) == len(ids):
            continue
        labelled_ids = _ids(classes, pattern)
        count = len({group_id for _, group_id in labelled_ids})
        is_repeated = len(set(labelled_ids)) <= REPEATED * len(labelled_ids)
        if (
            len(labelled_ids) >= MOSTLY * sum(map(len, classes))
            and count >= MIN_IDS
            and is_repeated
        ):
            return Proposal(pattern, count, len(labelled_ids))
    return None


@dataclass(frozen=True, slots=True)
class Groups:
    """The group of each picture."""

    ids: list[str] = field(repr=False)  # '' for a picture without an id
    named_by: str = ""  # the setting or DICOM tag that gave the ids; '' if there is none
    notes: tuple[Message, ...] = ()


def groups_of(
    paths: Sequence[PurePath], headers: Sequence[Ids | None], patterns: Sequence[str]
) -> Groups:
    """Find the group of each picture, from its path below the class folder and its DICOM header.

    A picture gets the first id that it has: its PatientID, the match of the `patterns`, or the id
    of its examination. If no PatientID occurs twice, these may be random, so the patterns come
    first. `headers` has None for a picture that is no DICOM file.
    """
    pattern_ids = ids_in(paths, patterns) if patterns else [""] * len(paths)
    # DICOM calls an examination a "study".
    patients = telling([header.patient if header else "" for header in headers])
    examinations = telling([header.study if header else "" for header in headers])
    is_repeated = len(set(patients) - {""}) < sum(map(bool, patients))
    first, second = (patients, pattern_ids) if is_repeated else (pattern_ids, patients)
    ids = [a or b or c for a, b, c in zip(first, second, examinations, strict=True)]
    unknown = sum(
        header is not None and not (patient or pattern_id)
        for header, patient, pattern_id in zip(headers, patients, pattern_ids, strict=True)
    )
    notes = []
    if unknown:
        text = (
            f"{unknown:,} DICOM files have no PatientID, or the same one in all, as after"
            " anonymising; only the files of an examination are held out together, if they name"
            " one. If patients have several, the held-out figures are too good: keep a pseudonym"
            " for each"
        )
        notes.append(Message(f"{text}, or set data.groups", page=text))
    unmatched = sum(
        not group_id and header is None for group_id, header in zip(ids, headers, strict=True)
    )
    if patterns and unmatched:
        notes.append(
            Message(
                f"{unmatched:,} images have no id where data.groups expects it"
                f" ({', '.join(patterns)}); each counts as its own group. If they belong together,"
                " rename them, or ask the job's author to add your pattern",
                page=f"{unmatched:,} images have no id where the study expects it"
                f" ({', '.join(patterns)}); each counts as its own group. If they belong together,"
                " rename them",
            )
        )
    by_header = "PatientID" if any(patients) else "StudyInstanceUID" if any(examinations) else ""
    return Groups(ids, "data.groups" if patterns else by_header, tuple(notes))


def telling(ids: Sequence[str]) -> list[str]:
    """Keep the ids that tell patients apart. Placeholders such as "anonymous" become ''. If all the
    remaining ids are equal, they become '' too."""
    cleaned = ["" if NO_ID.fullmatch(text.strip()) else text.strip() for text in ids]
    return cleaned if len(set(cleaned) - {""}) > 1 else [""] * len(cleaned)


def _ids(classes: Sequence[Sequence[PurePath]], pattern: str) -> list[tuple[int, str]]:
    """Return the class and the id of each picture that has one. A subfolder's name is always an id,
    and a part of a file's name only if it has a digit, unlike "left" or "scan".
    """
    return [
        (label, group_id)
        for label, paths in enumerate(classes)
        for group_id in ids_in(paths, [pattern])
        if group_id and ("/" in pattern or re.search(r"\d", group_id))
    ]
