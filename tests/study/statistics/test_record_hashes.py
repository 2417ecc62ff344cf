"""How many records differ between two exports of a table."""

import pytest

from gossipd_study.statistics.record_hashes import RecordHashes, SiteRecords
from gossipd_study.statistics.site_table import SiteTable
from learner.job.columns import OwnTable
from learner.job.reading import job_from_table

COLUMNS = {
    "patient": {"kind": "group"},
    "exported": {"kind": "left out"},
    "age": {"kind": "number", "typical": 60, "spread": 10},
    "died": {"kind": "category", "values": ["no", "yes"], "predict": True},
}
JOB = {
    "model": {"name": "table"},
    "data": {"source": "own", "columns": COLUMNS},
    "study": {"sites": ["North", "South"]},
    "statistics": {"only": True, "table_one": True},
}
ROWS = [f"p{n},May,{40 + n},{('no', 'yes')[n % 2]}" for n in range(40)]
EXPORTS = {
    "in another order": (ROWS[::-1], 0, 0),
    "with another unused column": ([row.replace("May", "June") for row in ROWS], 0, 0),
    "with other notation": ([row.replace(",no", ".0,No") for row in ROWS], 0, 0),
    "with rows that lack the outcome": ([*ROWS, "q,May,50,", "r,May,51,"], 0, 0),
    "with a row like another": ([*ROWS, "q,May,40,no"], 1, 0),
    "with one patient's visits": ([*ROWS, *(f"q,May,5{n}.5,no" for n in range(9))], 1, 0),
    "with a corrected cell": (["p0,May,40.1,no", *ROWS[1:]], 1, 1),
    "with an emptied cell": ([*ROWS[1:], "p0,May,NA,no"], 1, 1),
    "without three rows": (ROWS[3:], 0, 3),
}


@pytest.mark.parametrize(("rows", "new", "gone"), EXPORTS.values(), ids=EXPORTS)
def test_only_what_reaches_a_total_counts(tmp_path, rows, new, gone):
    def read(rows):
        table = tmp_path / "ward.csv"
        table.write_text("\n".join(["patient,exported,Alter,died", *rows]))
        job = job_from_table(JOB, source="the test")
        return SiteRecords.of_table(
            job, SiteTable.read(job, str(table), OwnTable(names={"age": "Alter"}))
        )

    before = RecordHashes.from_bytes(read(ROWS).hashes.to_bytes())
    [difference] = read(rows).differences([before])
    assert (difference.new, difference.gone) == (new, gone)
