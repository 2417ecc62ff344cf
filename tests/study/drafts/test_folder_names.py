import pytest

from gossipd_study.drafts.class_folders import NAMES_A_PATIENT


@pytest.mark.parametrize(
    "name",
    [
        "Doe-Jane-19500412",
        "Roe_Rick_12041950",
        "Poe_E_19610101",
        "DoeJane19500412",
        "Doe.1950-04-12",
        "12.4.1950 Müller",
        "Doe_Jane_4711081",
        "4711081_Doe_Jane",
    ],
)
def test_a_name_with_a_birth_date_or_a_long_number_is_a_patient(name):
    assert NAMES_A_PATIENT.search(name)


@pytest.mark.parametrize(
    "name",
    [
        "n01440764",
        "n02102040-English_springer",
        "English_springer_n02102040",
        "001.Black_footed_Albatross",
        "Golden_Retriever",
        "pT1",
    ],
)
def test_usual_classes_are_no_patients(name):
    assert not NAMES_A_PATIENT.search(name)
