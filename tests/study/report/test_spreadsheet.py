import csv

from gossipd_study.report.document import Table
from gossipd_study.report.spreadsheet import as_csv


def test_text_stays_text_and_numbers_stay_numbers():
    rows = [("Größe, n (%)", None), ("  1-2", "1,234"), ("@a;=b", "-0.5"), (" =c", "-1.2 (0.3)")]
    table = Table(("=1+1", "all"), rows, subjects={0: "Größe"})
    assert [*csv.reader(as_csv(table).decode("utf-8-sig").splitlines())] == [
        ["'=1+1", "all"],
        ["Größe, n (%)", ""],
        ["Größe: 1-2", "1234"],
        ["'@a;'=b", "-0.5"],
        ["'=c", "−1.2 (0.3)"],
    ]
