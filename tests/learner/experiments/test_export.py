"""Tables of a store for other programs."""

import csv

from learner.experiments.store.export import TABLES, write_csv


class Stored:
    """A store with one row, whose text a spreadsheet would compute."""

    def __init__(self, folder):
        self.folder = folder

    def table(self, name):
        return ["run", "value", "revision"], [("=1+1", -2.5, "@x"), ("a=b", None, "-1")]

    def runs(self):
        return []


def test_text_stays_text_in_a_spreadsheet_and_numbers_stay_numbers(tmp_path):
    paths = write_csv(Stored(tmp_path))
    assert [path.stem for path in paths] == list(TABLES)
    with paths[0].open(newline="") as file:
        head, first, second = csv.reader(file)
    assert (head, first, second) == (
        ["run", "value", "revision"], ["'=1+1", "-2.5", "'@x"], ["a=b", "", "'-1"],
    )  # fmt: skip
