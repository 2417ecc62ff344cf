"""Every line of a text file is a row, is empty, or is named."""

import csv
import gzip
import io
import random
import re

import pytest

from learner.data.tables.files.notation import Unclear
from learner.data.tables.files.reading import read


@pytest.fixture
def table(tmp_path):
    def made(text, encoding="utf-8", pack=bytes):
        (tmp_path / "a.csv").write_bytes(pack(text.encode(encoding)))
        return read(str(tmp_path / "a.csv"))

    return made


def ward(notes, count=40, place=2, separator=",", end="\n"):
    """A table that does not quote its cells. `notes`: by their lines."""
    rows = [["age", "outcome"], *([str(30 + n % 50), "home"] for n in range(count))]
    for line, row in enumerate(rows, 1):
        row.insert(place, "note" if line == 1 else notes.get(line, "well"))
    return "".join(separator.join(row) + end for row in rows)


@pytest.mark.parametrize("place", [0, 1, 2])
@pytest.mark.parametrize(
    ("notes", "said"),
    [
        ({2: '"feels better'}, "line 2:"),
        ({41: '"feels better'}, "line 41:"),
        ({7: '"feels better', 30: '"worse'}, "lines 7, 30:"),
        ({7: '"feels better', 30: 'wound of 2"'}, "line 7:"),
        ({7: '"', 12: '"'}, "lines 7, 12:"),
    ],
)
def test_a_stray_quotation_mark_takes_no_rows(table, notes, said, place):
    found = table(ward(notes, place=place))
    assert list(found.columns["note"]) == [notes.get(line, "well") for line in range(2, 42)]
    assert found.columns["age"].numbers.tolist() == [30 + n for n in range(40)]
    assert found.notes == [f"{said} a quotation mark that is not closed is read as text"]
    assert found.lines == [*range(2, 42)]


@pytest.mark.parametrize(
    ("encoding", "end", "pack"),
    [("utf-16", "\r\n", bytes), ("cp1252", "\r", bytes), ("utf-8-sig", "\n", gzip.compress)],
)
def test_stray_quotes_in_any_form_of_file(table, encoding, end, pack):
    notes = {5: '"übel', 9: '"a;b"', 20: '"two\nlines"'}
    found = table('"Report\n' + ward(notes, separator=";", end=end), encoding, pack)
    texts = list(found.columns["note"].written)
    assert (len(texts), texts[3], texts[7], texts[18]) == (40, '"übel', "a;b", "two\nlines")
    assert "(lines 21-22)" in found.notes[-1]


def test_a_stray_quote_far_from_the_beginning_and_the_end(table):
    found = table(ward({30_000: '"better'}, 250_000))
    assert len(found) == 250_000
    assert found.places(found.columns["note"].rows_with(['"better'])) == "line 30000"


def test_a_stray_quote_in_the_names(table):
    assert len(table(ward({}).replace("note", '"note'))) == 40


def test_a_row_that_is_wrong_either_way_is_refused_with_its_line(table):
    with pytest.raises(Unclear, match=r"1 line has another number .*\(line 7\).*close each"):
        table(ward({7: '"better, he says'}))


def test_two_marks_that_may_be_one_cell_are_named(table):
    found = table(ward({7: '"', 8: '"'}))
    assert found.notes == ["a row has a cell of several lines in quotes (lines 7-8)"]


@pytest.mark.parametrize("seed", range(10))
def test_what_a_csv_writer_wrote_is_read_as_it_was(table, seed):
    draw = random.Random(seed)
    words = ["pain", ", ", "\n", "\n\n", '"', '2"', "12", "; ", "left leg", "\r\n"]
    texts = [f"a{''.join(draw.choices(words, k=draw.randrange(8)))}".strip() for _ in range(40)]
    rows = [["age", "weight"], *([30 + n, 60.5 + n] for n in range(40))]
    for row, text in zip(rows, ["note", *texts], strict=True):
        row.insert(seed % 3, text)
    csv.writer(written := io.StringIO(), delimiter=",;"[seed % 2]).writerows(rows)
    found = table(written.getvalue())
    assert list(found.columns["note"]) == texts
    assert "not closed" not in str(found.notes)


def test_rows_and_named_lines_are_the_whole_file(table):
    lines = ["Report", "age,sex", "54,f", "", "page 2", "age,sex", "31,m", "NA,NA", "x,f"]
    found = table("\n".join([*lines, "Total,2", "Source: the ward"]))
    assert found.lines == [3, 7, 9]
    assert found.notes[0] == "the column names are in line 2; what is above is left out"
    named = [int(line) for line in re.findall(r"line (\d+)", str(found.notes[1:]))]
    assert sorted(named) == [5, 6, 8, 10, 11]
