"""Tell folders of classes from folders of patients, before their names get into a job.

An archive exports one folder for each patient, often with the name and the date of birth. Such a
job would learn to recognise patients, and all members would read their names.

Rules kept here:
- only clear evidence stops a draft. What classes may have too, such as few pictures, is a warning;
- the names that the owner gives with --classes are never doubted.
"""

from __future__ import annotations

import re
import statistics
from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from pathlib import Path

from gossipd.messages import Remedy
from learner.data.disk.folders import Contents
from learner.data.disk.picture_groups import telling

# From so many folders on, their sizes and the style of their names count as signs. A guess.
MANY_FOLDERS = 5
FEW_PICTURES = 10  # for a class; a guess
MIN_SHARE_OF_FULL_NAMES = 0.9
DATE = (
    r"\d{4}[-_.]\d\d?[-_.]\d\d?|\d\d?[-_.]\d\d?[-_.]\d{4}"  # 1950-04-12, 12.4.1950
    r"|(19|20)\d\d[01]\d[0-3]\d|[0-3]\d[0-3]\d(19|20)\d\d"  # 19500412, 12041950
)
GAP = r"[-_. ,]+"
# Two or more letters of any alphabet.
WORD = r"[^\W\d_]{2,}"
NAMES_A_PATIENT = re.compile(
    r"[^\W\d]\^[^\W\d]"  # DICOM's Doe^Jane
    r"|^(patient|pat|subject|subj|sub|participant|mrn)[-_. ]?\d"  # sub-01
    rf"|{WORD}({GAP}([^\W\d_]{GAP})*)?({DATE})"  # Doe_19500412, Doe-J-12041950
    rf"|(^|{GAP})({DATE}){GAP}{WORD}"  # 19500412_Doe, but not ImageNet's n02102040-springer
    rf"|{WORD}{GAP}{WORD}{GAP}\d{{6}}|^\d{{6,}}{GAP}{WORD}{GAP}{WORD}",  # Doe_Jane_4711081
    re.IGNORECASE,
)
# 4711081, P017 or Case 7. Classes have such names too: ImageNet's n01440764, or the stage pT1.
LOOKS_LIKE_AN_ID = re.compile(
    rf"\d{{6}}|{DATE}|^(pt|case|id)[-_. ]?\d|^p[-_]?\d{{3}}", re.IGNORECASE
)
# Doe_Jane, but also Golden_Retriever.
FULL_NAME = re.compile(rf"{WORD}(?:[-'][^\W\d_]+)?([_ ,.]+{WORD}){{1,2}}")
MOVE = "Move each patient's folder into the folder of its class, as in ill/PATIENT/1.png."
MOVE_OR_CONFIRM = Remedy(
    f"{MOVE} If these folders are classes, name them with gossipd init --classes",
    page=f"{MOVE} If these folders are classes, name them under further classes",
    field="classes",
)


@dataclass(frozen=True, slots=True)
class PatientSign:
    """Why folders seem to be patients, and whether that is clear enough to stop a draft."""

    evidence: str
    is_clear: bool = False

    @property
    def finding(self) -> str:
        """The sentence for the owner."""
        verb = "seem to be" if self.is_clear else "may be"
        return f"the folders {verb} patients, not classes ({self.evidence})"


def find_patient_sign(contents: Contents, confirmed: Collection[str] = ()) -> PatientSign | None:
    """Return the strongest sign that the folders, apart from `confirmed` classes, are patients.

    `contents` yields (is held out, name, pictures) for each folder."""
    folders: dict[str, list[Path]] = defaultdict(list)
    for _, name, files in contents:
        if files and name not in confirmed:
            folders[name] += files
    total = len(folders)

    for name in folders:
        if NAMES_A_PATIENT.search(name):
            return PatientSign(
                f"the name {name} looks like a person, an id or a date", is_clear=True
            )
    with_one_patient = _count_single_patients(contents, folders.values())
    if with_one_patient > total / 2:
        return PatientSign(
            f"{with_one_patient} of the {total} folders have the DICOM files of one patient each",
            is_clear=True,
        )

    for name in folders:
        if LOOKS_LIKE_AN_ID.search(name):
            return PatientSign(f"the name {name} looks like an id or a date")
    if total < MANY_FOLDERS:
        return None
    if statistics.median(map(len, folders.values())) < FEW_PICTURES:
        return PatientSign(
            f"half or more of the {total} folders have fewer than {FEW_PICTURES} pictures"
        )
    people = [name for name in folders if FULL_NAME.fullmatch(name) and name.istitle()]
    if len(people) >= MIN_SHARE_OF_FULL_NAMES * total:
        return PatientSign(f"{len(people)} of the {total} folders have names like {people[0]}")
    return None


def _count_single_patients(contents: Contents, folders: Iterable[list[Path]]) -> int:
    """Count the folders in which all files have the same patient in their DICOM header."""
    # `contents.ids` has the ids in each DICOM file's header. `telling` puts '' in place of ids that
    # tell no patients apart, as after anonymisation.
    patient_ids = telling([ids.patient for ids in contents.ids.values()])
    patient_of_file = dict(zip(contents.ids, patient_ids, strict=True))
    count = 0
    for files in folders:
        patients = {patient_of_file.get(file, "") for file in files}
        if len(patients) == 1 and "" not in patients:
            count += 1
    return count
