"""A folder of DICOM files as a data set: the patient is the group, and is never named."""

from pathlib import PurePath

import numpy
import pytest

from gossipd.inputs.picture_files.dicom import Ids
from gossipd_study.drafts.check import check
from learner.data import dataset
from learner.data.disk import folders
from learner.data.disk.picture_groups import groups_of
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.settings import Data
from tests.dicom_files import write

PATIENTS = 10


@pytest.fixture
def scans(tmp_path):
    """As a scanner exports them. The first pixel is the patient's number."""
    for number in range(PATIENTS):
        for picture, name in enumerate(("IM0001", "1.2.840.7")):
            values = numpy.full((8, 8), 100 + picture)
            values[0, 0] = number
            file = tmp_path / "ab"[number % 2] / f"Smith{number}" / name
            write(file, values, "uint8", PatientID=f"Smith{number}")
    (tmp_path / "a" / "Smith0" / "DICOMDIR").write_bytes(bytes(128) + b"DICM")
    return tmp_path


def load(folder):
    return dataset.load(Data(f"folder:{folder}", image_size=8, preparation=3), "", "", 0)


def test_a_patient_is_on_one_side(scans):
    found = load(scans)
    trained, held = ({*x[:, 0, 0, 0].tolist()} for x in (found.x_train, found.x_test))
    assert (len(trained | held), trained & held) == (PATIENTS, set())
    assert (found.grouped_by, found.held_out_groups) == ("PatientID", len(held))
    (note,) = found.notes
    assert note.startswith("1 file is not used: DICOM without a picture")


def test_only_data_check_names_a_damaged_file(scans):
    file = scans / "b" / "Smith1" / "IM0001"
    file.write_bytes(file.read_bytes()[:-9])
    with pytest.raises(LearnerError, match="1 DICOM file") as refused:
        load(scans)
    assert "Smith" not in str(refused.value)
    fits, lines = check(f"folder:{scans}", None, OwnTable())
    assert not fits
    assert lines[-3].startswith("  NOT READABLE: b/Smith1/IM0001")
    assert "  groups: 10 by DICOM's PatientID, each held out as a whole" in lines


def test_older_jobs_are_told_what_they_lack(scans):
    with pytest.raises(LearnerError, match="21 files are not used: DICOM is read only with"):
        folders.read(scans, (), folders.Look(8, preparation=2))


@pytest.mark.parametrize(
    ("patients", "patterns", "ids", "is_told"),
    [
        ("A A B B", ["{group}/*"], "A A B B", False),
        ("A B C D", ["{group}/*"], "p p p q", False),  # perhaps random for each file
        ("A A A A", ["{group}/*"], "p p p q", False),
        ("A A A A", [], "1 1 2 2", True),
        ("_ _ _ _", [], "1 1 2 2", True),
        ("A B Anonymous 000", [], "A B 2 2", True),
    ],
)
def test_anonymised_ids_are_noticed(patients, patterns, ids, is_told):
    headers = [Ids(a.strip("_"), b) for a, b in zip(patients.split(), "1122", strict=True)]
    found = groups_of([PurePath(name, "IM1") for name in "pppq"], headers, patterns)
    assert found.ids == ids.split()
    assert [note.text[:31] for note in found.notes] == [
        f"{2 if 'B' in patients else 4} DICOM files have no PatientID"
    ] * is_told
