"""The names of patients' folders do not get into a drafted job."""

import pytest
from PIL import Image

from gossipd_study.drafts.class_folders import LOOKS_LIKE_AN_ID, NAMES_A_PATIENT
from gossipd_study.drafts.drafted_job import draft_job
from gossipd_study.drafts.pictures_report import describe
from learner.errors import LearnerError
from learner.job.columns import OwnTable

PEOPLE = ["Doe_Jane", "Roe_Richard", "Rossi_Mario", "Novak_Jan", "Kim_Minji"]


def write(folder, names, count):
    for name in names:
        (folder / name).mkdir(parents=True)
        for number in range(count):
            Image.new("L", (8, 8), number).save(folder / name / f"{number}.png")


def drafted(folder, **wishes):
    return draft_job(f"folder:{folder}", (), "", OwnTable(), 2, **wishes)


@pytest.mark.parametrize(
    ("names", "count"), [(["sub-01", "sub-02"], 2), (["ill", "well", "Doe_19500412"], 10)]
)
def test_they_are_refused_unless_the_owner_names_them_as_classes(tmp_path, names, count):
    write(tmp_path, names, count)
    with pytest.raises(LearnerError, match=r"seem to be patients.*--classes"):
        drafted(tmp_path)
    assert "seem to be patients" in str(describe(tmp_path).lines())
    assert names[-1] in drafted(tmp_path, classes=names)


def test_inside_the_folders_of_classes_they_stay_at_home(tmp_path):
    write(tmp_path, [f"{kind}/{name}" for kind in ("ill", "well") for name in PEOPLE], 2)
    assert "Doe" not in drafted(tmp_path)


def test_many_full_folders_get_a_warning(tmp_path):
    write(tmp_path, "abcdefghijk", 10)
    said = []
    drafted(tmp_path, say=said.append)
    assert "warning: the names of 11 folders" in said[0]


def test_dicom_shows_that_a_folder_is_one_patient(tmp_path):
    from tests import dicom_files

    for patient, name in enumerate(PEOPLE[:2]):
        dicom_files.write(tmp_path / name / "1.dcm", [[1, 2], [3, 4]], PatientID=f"A{patient}")
    with pytest.raises(LearnerError, match="DICOM files of one patient"):
        drafted(tmp_path)


def test_which_names_look_like_a_person():
    people = ["DOE^JANE", "Doe 12.4.1950", "1950-04-12 Doe", "sub-01", "Patient 3"]
    ids = ["4711081", "P017", "Case 7", "n01440764", "pT1", "2024-03-01"]
    classes = ["0", "grade_3", "COVID-19", "p53", "2019", "patchy", "subtype2", "T1-2", "10^3"]
    assert [name for name in people + ids + classes if NAMES_A_PATIENT.search(name)] == people
    assert [name for name in ids + classes if LOOKS_LIKE_AN_ID.search(name)] == ids


@pytest.mark.parametrize(
    ("names", "count"), [(PEOPLE, 10), ([*"abcde"], 2), (["n01440764", "n02102040"], 10)]
)
def test_signs_that_classes_have_too_are_a_warning(tmp_path, names, count):
    write(tmp_path, names, count)
    notes = []
    assert names[-1] in drafted(tmp_path, say=notes.append)
    assert notes[0].startswith("warning: the folders may be patients")
