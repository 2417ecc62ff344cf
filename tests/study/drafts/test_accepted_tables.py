"""Tables that 0.2.0 accepted get a job and a note, unless the model would be wrong."""

import pytest

from gossipd_study.drafts.check import check
from gossipd_study.drafts.drafted_job import draft_job
from learner.data.dataset import load_job
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml
from tests.study.drafts.tables import AGES, ROWS, write_table

ILL = ["yes", "no", "no"]
DATES = [f"2021-{month:02}-15" for month in range(1, 12)]
ACCEPTED = {
    "sound or other signals": {"age": AGES, "ecg": [f"{row}.edf" for row in range(ROWS)], "y": ILL},
    "are not found": {"age": AGES, "photo": [f"{row}.jpg" for row in range(ROWS)], "y": ILL},
    "empty in every usable row": {"age": AGES, "excused": ["", "", "away"], "y": [1, 0, ""]},
    "used as a date only because": {"sold": DATES, "y": AGES},
    "used as a number only because": {"zip": range(10_000, 90_000, 613), "y": ILL},
    "used as a category only because": {"redcap_event_name": ["first", "last"], "y": ILL},
    "only one row has rash": {
        "age": AGES,
        "y": ["cough|rash", *["cough|fever", "fever", "cough"] * 40],
    },
    "each cell is one class": {"fever": AGES, "y": ["cough|fever", "fever", "cough"]},
    "taken as classes": {"age": AGES, "y": [f"{n}{part}" for n in range(12) for part in "ab"]},
    "taken as an amount": {"age": AGES, "y": ["0.5", "0.50", "1.25"]},
}


def drafted(source, **options):
    """Return the job, and all that its founder reads."""
    notes = []
    text = draft_job(source, ["y"], "", OwnTable(), 1, base="", say=notes.append, **options)
    return job_from_toml(text, source="the draft"), " ".join([text, *notes])


@pytest.mark.parametrize("note", ACCEPTED)
def test_the_draft_has_a_note_and_its_table_loads_for_training(tmp_path, note):
    source = write_table(tmp_path / "a.csv", ACCEPTED[note])
    job, text = drafted(source)
    assert note in text
    assert check(source, job, OwnTable())[0]
    assert load_job(job, source).x_train.std(0).max() > 0


def test_a_partner_trains_without_an_emptied_input_but_not_without_all(tmp_path):
    job, _ = drafted(write_table(tmp_path / "a.csv", {"age": AGES, "pulse": AGES, "y": ILL}))
    columns = {"age": AGES, "pulse": ["", "", 55], "y": ["yes", "no", ""]}
    notes = load_job(job, write_table(tmp_path / "b.csv", columns)).notes
    assert any("pulse: is empty in every usable row" in note for note in notes)
    source = write_table(tmp_path / "c.csv", columns | {"age": columns["pulse"]})
    with pytest.raises(LearnerError, match="join them into one"):
        load_job(job, source)
    with pytest.raises(LearnerError, match="join them into one"):
        drafted(source)


def test_a_rare_status_may_lack_its_times(tmp_path):
    columns = {
        "age": AGES,
        "days": ["", *range(5, 900, 7)],
        "y": ["moved", *["dead", "alive"] * 60],
    }
    source = write_table(tmp_path / "a.csv", columns)
    job, text = drafted(source, time="days", events=["dead"])
    assert "rows not used: y = moved (1): no days" in text
    assert load_job(job, source).rows_without_target == 1


@pytest.mark.parametrize(("preparation", "fits"), [(3, True), (5, False)])
def test_the_check_refuses_a_lost_class_only_if_the_daemon_does(tmp_path, preparation, fits):
    job, _ = drafted(write_table(tmp_path / "a.csv", {"age": AGES, "y": ["mild", "severe"]}))
    source = write_table(tmp_path / "b.csv", {"age": AGES, "y": ["mild", "severe", "-"]})
    result, lines = check(source, job.prepared_by(preparation), OwnTable())
    assert result == fits
    assert "40 rows with - would be left out" in " ".join(lines)
