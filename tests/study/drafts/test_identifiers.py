"""Identifiers and free text are inputs only if the founder names them."""

import random
import tomllib

import pytest

from gossipd_study.choices import Choices
from gossipd_study.drafts.drafted_job import draft_job
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from tests.study.drafts.tables import AGES, ROWS, write_table

NOTES = [f"Patient {row} says that it hurts" for row in range(ROWS)]


def drawn(pattern, count=ROWS - 1):
    """Return cells in which each # is a random digit, and each % one other than 0."""
    rng = random.Random(pattern)
    choices = {"#": "0123456789", "%": "123456789"}
    return ["".join(rng.choice(choices.get(sign, sign)) for sign in pattern) for _ in range(count)]


def measured(median, sigma):
    rng = random.Random(1)
    return [round(median * rng.lognormvariate(0, sigma)) for _ in range(ROWS)]


@pytest.fixture
def draft(tmp_path):
    def draft(columns, *, codebook="", kinds=(), **options):
        source = write_table(tmp_path / "ward.csv", {**columns, "died": ["yes", "no", "no"]})
        notes = []
        own = OwnTable(codebook=codebook)
        choices = Choices(dict(kinds))
        text = draft_job(source, ["died"], "", own, 2, say=notes.append, choices=choices, **options)
        return tomllib.loads(text)["data"]["columns"], text, "\n".join(notes)

    return draft


@pytest.mark.parametrize(
    ("heading", "cells"),
    [
        ("phone", drawn("%######")),
        ("Téléphone 2", drawn("06 ## ## ## ##", 6)),
        ("Handy", drawn("151#######")),
        ("Tel.-Nr.", [*drawn("%####", 20), "", "", "unknown"]),
        ("Versichertennummer", drawn("A#########", 11)),
        ("N° de dossier", drawn("%###")),
        ("numero_polizza", drawn("%####", 40)),
        ("BSN", drawn("%########", 3)),
        ("hospital_number", drawn("%###")),
        ("NHS no", drawn("4## ### ####", 12)),
        ("insurance_id", drawn("%#######", 8)),
        ("x1", drawn("%#####")),
        ("x1", [*drawn("%######", 40), *[""] * 40, 0, -99]),
        ("x1", drawn("2024######")),
        ("x1", drawn("2023####", 50) + drawn("2024####", 50)),
        ("x1", drawn("+4917########")),
        ("x1", drawn("0171#######", 10)),
        ("x1", drawn("(555) ###-####", 5)),
        ("x1", drawn("K-24/####", 12)),
        ("x1", drawn("%#######X")),
        ("x1", drawn("ann#@example.org", 5)),
    ],
)
def test_an_identifier_is_left_out_with_all_its_values(draft, heading, cells):
    columns, text, notes = draft({"age": AGES, heading: cells})
    assert columns[heading] == {"kind": "left out"}
    assert "--column" in notes
    assert cells[0] not in text


@pytest.mark.parametrize(
    ("heading", "cells"),
    [
        ("platelets", drawn("%#####")),
        ("Kosten", drawn("%######")),
        ("population", drawn("%#######")),
        ("phone", ["yes", "no"]),
        ("phone", drawn("%##")),
        ("insurance", measured(20_000, 0.3)),
        ("hospital_number", [1, 2, 3, 4, 5]),
        ("number of cases", measured(20_000, 0.3)),
        ("x1", measured(250_000, 0.3)),
        ("x1", measured(3e6, 0.4)),
        ("x1", measured(1e9, 2.5)),
        ("x1", drawn("%###000")),
        ("x1", drawn("16########")),
        ("x1", drawn("17###########")),
        ("x1", drawn("20240%1%1#3#")),
        ("x1", drawn("%######.##")),
        ("x1", ["10000-24999", "25000-49999"]),
    ],
)
def test_a_measurement_stays(draft, heading, cells):
    columns, _, _ = draft({"age": AGES, heading: cells})
    assert columns[heading]["kind"] in ("number", "yes/no", "category")


def test_an_identifier_is_not_used_for_lack_of_other_inputs(draft):
    with pytest.raises(LearnerError, match="no column to predict from"):
        draft({"insurance_id": drawn("%#######")})


def test_what_the_dictionary_marks_is_used_only_if_named_and_is_never_listed(draft, tmp_path):
    dictionary = tmp_path / "dictionary.csv"
    dictionary.write_text(
        "field_name,field_type,field_label,select_choices_or_calculations,identifier\n"
        'surgeon,radio,Surgeon,"1, Ann Example | 2, Bob Sample",y\n'
        'seen,checkbox,Seen by,"1, Cy Example",Y\n'
        "mrn,text,Record,,y\n"
        "age,text,Age,,\n"
    )
    table = {"age": AGES, "surgeon": [1, 2], "seen___1": [0, 1], "mrn": drawn("%###", 60)}
    columns, text, _ = draft(table, codebook=str(dictionary))
    assert [columns[name]["kind"] for name in table] == ["number", "left out", "left out", "group"]
    assert "Example" not in text
    columns, text, _ = draft(table, codebook=str(dictionary), kinds={"surgeon": "category"})
    assert columns["surgeon"]["kind"] == "category"
    assert "can reveal its values" in text
    assert "Example" not in text


@pytest.mark.parametrize(
    ("others", "options", "is_input"),
    [
        ({"age": AGES}, {"sites": ["A", "B"]}, False),
        ({"age": AGES}, {"closed": True}, False),
        ({"age": AGES}, {"sites": ["A", "B"], "kinds": {"notes": "text"}}, True),
        ({"age": AGES}, {}, True),
        ({"age": AGES, "notes": drawn("saw Ann Doe### for a cough")}, {}, False),
        ({"phone": drawn("%######"), "empty": [""], "title": NOTES}, {"sites": ["A", "B"]}, True),
    ],
)
def test_free_text_is_left_out_or_warned_of(draft, others, options, is_input):
    columns, _, notes = draft({"notes": NOTES, **others}, **options)
    assert (columns["notes"]["kind"] == "text") == is_input
    assert ("the model reads the free text of notes" in notes) == is_input
    assert ("--column NAME=text" in notes) != is_input
