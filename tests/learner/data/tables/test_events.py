"""A time to an event in tables: the draft, a partner's table, and the job's checks."""

from __future__ import annotations

import pytest

from gossipd_study.drafts.check import check
from gossipd_study.drafts.drafted_job import draft_job
from learner.data.dataset import load
from learner.data.tables.source import by_columns
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml
from learner.schema import SchemaError

ROWS = 200
DAYS = [row * 37 % 1500 for row in range(ROWS)]
HAS_EVENT = [row % 5 == 0 for row in range(ROWS)]


@pytest.fixture
def written(tmp_path):
    def write(words=("no", "yes"), *, name="died", days=DAYS):
        rows = zip(days, HAS_EVENT, strict=True)
        lines = [f"{40 + n * 7 % 41},{words[has]},{day}" for n, (day, has) in enumerate(rows)]
        (tmp_path / "t.csv").write_text("\n".join([f"age,{name},days", *lines]))
        return str(tmp_path / "t.csv")

    return write


def drafted(path, name="died", events=(), more=""):
    text = draft_job(f"csv:{path}", [name], "", OwnTable(), 2, time="days", events=events)
    return job_from_toml(text + more, source="the draft")


@pytest.mark.parametrize(
    ("name", "words", "events"),
    [
        ("died", ("no", "yes"), ()),
        ("status", (0, 1), ()),
        ("status", ("Alive", "Dead"), ()),
        ("status", ("1:LIVING", "2:DECEASED"), ()),
        ("status", ("censored", "relapse"), ()),
        ("status", (1, 2), ("2",)),
        ("CNSR", (1, 0), ("0",)),
        ("alive", ("yes", "no"), ("No",)),
    ],
)
def test_y_is_the_time_and_the_event_however_that_is_written(written, name, words, events):
    path = written(words, name=name)
    job = drafted(path, name, events)
    found = by_columns(path, job.data.columns, OwnTable())
    assert job.data.target == "survival"
    assert found.y.tolist() == [[day, has] for day, has in zip(DAYS, HAS_EVENT, strict=True)]


@pytest.mark.parametrize(
    ("name", "words"), [("status", (1, 2)), ("censored", (1, 0)), ("state", ("a", "b"))]
)
def test_the_draft_asks_if_the_words_do_not_tell_the_event(written, name, words):
    with pytest.raises(LearnerError, match="add --event VALUE"):
        drafted(written(words, name=name), name)


def test_dates_are_no_times(written):
    with pytest.raises(LearnerError, match="--since COLUMN"):
        drafted(written(days=[f"2020-01-{1 + day % 28:02}" for day in DAYS]))


def test_rows_without_a_time_are_left_out_and_many_negative_ones_do_not_fit(written):
    job = drafted(written())
    found = by_columns(written(days=[0, "", -3, *DAYS[3:]]), job.data.columns, OwnTable())
    assert found.y[:2, 0].tolist() == [0, DAYS[3]]
    assert "1 time is negative (line 4)" in " ".join(map(str, found.notes))
    with pytest.raises(LearnerError, match="times are negative"):
        by_columns(written(days=[day - 300 for day in DAYS]), job.data.columns, OwnTable())


@pytest.mark.parametrize("factor", [30.4375, 365.25])
def test_a_partners_other_unit_is_noticed_and_can_be_converted(written, factor):
    job, path = drafted(written()), written(days=[day / factor for day in DAYS])
    with pytest.raises(LearnerError, match=r"data\.factors"):
        by_columns(path, job.data.columns, OwnTable())
    found = by_columns(path, job.data.columns, OwnTable(factors={"days": factor}))
    assert found.y[:, 0].tolist() == pytest.approx(DAYS)


def test_the_same_share_of_the_events_is_held_out_and_check_counts_them(written):
    path = written()
    job = drafted(path)
    data = load(job.data, f"csv:{path}", "", 0, OwnTable())
    assert data.classes == 1
    assert int(data.y_test[:, 1].sum()) == pytest.approx(job.data.holdout * sum(HAS_EVENT), abs=2)
    assert "died: 40 events" in "\n".join(check(f"csv:{path}", job, OwnTable())[1])


def test_private_training_is_refused_with_the_reason(written):
    with pytest.raises(SchemaError, match="compares the records of a batch"):
        drafted(written(), more='[privacy]\nmechanism = "records"\n')


@pytest.mark.parametrize(
    ("columns", "said"),
    [
        ('t = {predict = true}\ne = {kind = "yes/no", predict = true}', "--time"),
        ('e = {kind = "yes/no", predict = true, events = ["yes"]}', "events need a time"),
        ('t = {predict = true}\ne = {kind = "yes/no", predict = true, events = ["1"]}', "some of"),
    ],
)
def test_a_job_with_half_of_what_is_needed_is_refused(columns, said):
    with pytest.raises(SchemaError, match=said):
        job_from_toml(f"[data.columns]\nage = {{}}\n{columns}", source="the job")
