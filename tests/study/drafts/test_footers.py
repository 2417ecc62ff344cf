"""Last rows that look like a footer are kept, and asked about."""

import pytest

from gossipd_study.drafts.drafted_job import draft_from_options
from gossipd_study.drafts.footers import footer_questions
from gossipd_study.drafts.options import DraftOptions
from gossipd_study.drafts.table_report import compare, describe
from learner.data.tables.files.reading import read
from learner.job.columns import Column, OwnTable

RECORDS = [f"P{row},{40 + row % 37},{'yes' if row % 3 else 'no'}" for row in range(60)]


def written(tmp_path, last_lines):
    path = tmp_path / "ward.csv"
    path.write_text("\n".join(["id,age,died", *RECORDS, *last_lines]), encoding="utf-8")
    return str(path)


def test_init_and_data_check_name_the_lines_of_a_padded_footer(tmp_path):
    path = written(tmp_path, ["Mean,59.4,", "Total,60,", "Exported by jdoe on 2026-12-01,,"])
    assert len(read(path)) == len(RECORDS) + 3
    options = DraftOptions(f"csv:{path}", ["died"], "", OwnTable(), 3)
    questions = draft_from_options(options, notify=lambda _: None).questions
    columns = {"age": Column("number"), "died": Column("yes/no", predict=True)}
    for lines in (
        map(str, questions),
        describe(read(path), "ward.csv").lines(),
        compare(read(path), "ward.csv", columns, OwnTable()).lines(),
    ):
        text = " ".join(" ".join(lines).split())
        assert "(lines 62, 63, 64)" in text
        assert "delete these lines" in text


@pytest.mark.parametrize(
    "last_lines",
    [[], ["P60,,"], ["Max,50,no", "P61,,"], ["Average,50,no"] * 2, ["Ann van Dam,50,"]],
)
def test_sparse_records_and_categories_are_no_footer(tmp_path, last_lines):
    assert not footer_questions(read(written(tmp_path, last_lines)))
