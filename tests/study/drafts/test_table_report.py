"""What `gossipd data check` says of a table beside a job."""

import pytest

from gossipd_study.drafts.table_report import compare, describe
from learner.data.tables.files.reading import read
from learner.job import columns
from learner.job.columns import OwnTable

JOB = columns.read({
    "age": {"kind": "number", "typical": 60, "spread": 20},
    "ill": {"kind": "yes/no", "predict": True},
})  # fmt: skip


@pytest.fixture
def says(tmp_path):
    def look(text):
        path = tmp_path / "ward.csv"
        path.write_text(text)
        own = OwnTable(file="/etc/gossipd.toml")
        report = compare(read(str(path), own), "ward.csv", JOB, own)
        return report.fits, report.lines()

    return look


def test_missing_cells_are_counted(says):
    fits, lines = says("age,ill\n50,yes\n,no\nNA,yes\n70,no\n")
    assert fits
    assert "age (2)" in lines[-1]


def test_what_the_owner_can_write_and_where(says):
    fits, lines = says("years,ill\n50,yes\n60,no\n")
    assert not fits
    assert 'write under [data.names]: "age" = ' in lines[1]
    assert lines[2] == "  these settings are in /etc/gossipd.toml"
    assert "--match COLUMN=YOURS" in lines[3]


def test_dates_without_separators_are_described_as_dates(tmp_path):
    path = tmp_path / "a.csv"
    path.write_text("seen,ill\n20240321,yes\n20240502,no\n")
    assert "2024-03-21 … 2024-05-02" in describe(read(str(path)), "a.csv").lines()[1]
