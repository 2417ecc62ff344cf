"""Descriptions and labels: from the founder's files into the job, and back to a partner's cells."""

import pytest

from gossipd.inputs.value_labels import class_named, without_labels
from gossipd_study.drafts.drafted_job import draft_job
from learner.data.tables.source import by_columns
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml

DICTIONARY = """\
"Variable / Field Name","Form Name","Field Type","Field Label","Choices, Calculations, OR Slider Labels",Note
sex,a,radio,<b>Sex</b> at birth,"0, Female | 1, Male",
doc,a,dropdown,"Seen
by","1, Nurse | 2, Doctor, senior | 3, Dr Rare",
sym,a,checkbox,Symptoms,"1, Cough | 2, Fever",
fu,a,text,Follow-up (days),,
state,a,radio,State,"1, Alive | 2, Dead",
"""  # noqa: E501
HEAD = "sex,doc,sym___1,fu,state\n"


@pytest.fixture
def draft(tmp_path):
    rows = (
        f"{n % 2},{1 + n // 30 if n else 3},{n // 7 % 2},{50 + n % 17},{1 + n // 3 % 2}\n"
        for n in range(60)
    )
    (tmp_path / "a.csv").write_text(HEAD + "".join(rows))
    (tmp_path / "book.csv").write_text(DICTIONARY)

    def drafted(book="book.csv", **more):
        own = OwnTable(codebook=str(tmp_path / book))
        text = draft_job(f"csv:{tmp_path}/a.csv", ["state"], "", own, 2, **more)
        return job_from_toml(text, source="job.toml").data

    return drafted


def test_redcaps_dictionary_describes_the_job_but_no_rare_value(draft):
    columns = (data := draft()).columns
    assert columns["sex"]["description"] == "Sex at birth"
    assert columns["sex"]["labels"] == {"no": "Female", "yes": "Male"}
    assert columns["doc"]["kind"] == "category"
    assert columns["doc"]["labels"] == {"1": "Nurse", "2": "Doctor, senior"}
    assert columns["sym___1"]["description"] == "Symptoms: Cough"
    assert columns["fu"]["unit"] == "days"
    assert data.event == class_named(columns, "dead") == "2"


@pytest.mark.parametrize(("typed", "event"), [([], "2"), (["alive"], "1"), (["1"], "1")])
def test_the_event_is_found_by_its_label(draft, typed, event):
    assert draft(time="fu", events=typed).columns["state"]["events"] == [event]


def test_another_file_is_no_dictionary(draft):
    with pytest.raises(LearnerError, match="Data Dictionary"):
        draft("a.csv")


def test_labels_are_read_as_their_values(draft, tmp_path):
    columns, found = draft().columns, []
    for rows in ("1,1,0,55,2\n0,1,1,56,1\n", "male,Nurse,0,55,Dead\nFemale,Nurse,1,56,Alive\n"):
        (tmp_path / "b.csv").write_text(HEAD + rows)
        samples = by_columns(str(tmp_path / "b.csv"), columns, OwnTable())
        found.append((samples.x.tolist(), samples.y.tolist()))
    assert found[0] == found[1]
    assert without_labels(columns, {"Sex": "male", "doc": 2}) == {"Sex": "yes", "doc": 2}


def test_spss_gives_descriptions_and_its_labels_count_more_than_its_codes(draft, tmp_path):
    library, pandas = pytest.importorskip("pyreadstat"), pytest.importorskip("pandas")
    library.write_sav(
        pandas.read_csv(tmp_path / "a.csv"),
        path := str(tmp_path / "a.sav"),
        column_labels={"fu": "Follow-up"},
        variable_value_labels={"state": {1: "dead", 2: "alive"}},
    )
    assert 'description = "Follow-up"' in draft_job(f"csv:{path}", ["state"], "", OwnTable(), 2)
    assert by_columns(path, draft().columns, OwnTable()).y[:4].tolist() == [1, 1, 1, 0]


@pytest.mark.parametrize(("cell", "value"), [("None", "0"), (None, None), ("5", "5")])
def test_an_empty_cell_or_an_unlisted_code_is_no_label(cell, value):
    dose = {"kind": "category", "values": ["0", "1"], "labels": {"0": "None", "1": "5"}}
    assert without_labels({"dose": dose}, {"dose": cell}) == {"dose": value}
