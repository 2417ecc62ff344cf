"""Tell folders of classes from folders of patients, before their names get into a job.

An archive exports one folder for each patient, often with the name and the date of birth. All
members read the job. The names that the owner gives with --classes are never doubted.
"""

from __future__ import annotations

import re
import statistics
from collections import defaultdict
from collections.abc import Collection
from pathlib import Path

from learner.data.disk.folders import Contents
from learner.data.disk.picture_groups import telling

# So many folders are no classes if most have fewer pictures than FEW_PICTURES. Both are guesses.
SEVERAL, FEW_PICTURES = 5, 10
# Doe_Jane. Lists of species or breeds have such names too, but also others.
TWO_NAMES, MOSTLY = re.compile(r"[^\W\d_]{2,}(?:[-'][^\W\d_]+)?([_ ,.]+[^\W\d_]{2,}){1,2}"), 0.9
# A date or a long number, DICOM's Family^Given, or a numbered person.
NAMES_A_PERSON = re.compile(
    r"\d{6}|\d{4}([-_.])\d\d?\1\d\d?|\d\d?([-_.])\d\d?\2\d{4}|\w\^\w"
    r"|^(patient|pat|pt|subject|subj|sub|case|participant|mrn|id)[-_. ]?\d|^p[-_]?\d{3}",
    re.IGNORECASE,
)
REMEDY = (
    "Move each patient's folder into the folder of its class, as in ill/PATIENT/1.png. If these"
    " folders are classes, name them with gossipd init --classes"
)


def of_patients(found: Contents, confirmed: Collection[str] = ()) -> str:
    """Why the folders that are not `confirmed` seem to be those of patients; '' if they do not."""
    folders: dict[str, list[Path]] = defaultdict(list)
    for _, name, files in found:
        if files and name not in confirmed:
            folders[name] += files
    if named := [name for name in folders if NAMES_A_PERSON.search(name)]:
        return f"the name {named[0]} looks like a person, an id or a date"
    if len(folders) >= SEVERAL and statistics.median(map(len, folders.values())) < FEW_PICTURES:
        return f"half or more of the {len(folders)} folders have fewer than {FEW_PICTURES} pictures"
    people = [name for name in folders if TWO_NAMES.fullmatch(name) and name.istitle()]
    if len(folders) >= SEVERAL and len(people) >= MOSTLY * len(folders):
        return f"{len(people)} of the {len(folders)} folders have names like {people[0]}"
    known = dict(zip(found.ids, telling([one.patient for one in found.ids.values()]), strict=True))
    patients = [{known.get(file, "") for file in files} for files in folders.values()]
    single = sum(len(ids) == 1 and "" not in ids for ids in patients)
    if 2 * single > len(folders):
        return f"{single} of the {len(folders)} folders have the DICOM files of one patient each"
    return ""
