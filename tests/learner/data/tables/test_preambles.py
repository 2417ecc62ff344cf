"""Tables below a preamble and above a footer."""

import pytest

from learner.data.tables.files.notation import Unclear
from learner.data.tables.files.reading import read
from tests.table_variants import workbook

NAMES = ["id", "sex", "age", "weight", "died"]
ROWS = [[f"S{n}", "mf"[n % 2], 30 + n, 60.5 + n, n % 2] for n in range(30)]
VISITS = [[f"Visit {n}", f"Week {n}", f"E{n}"] for n in range(200)]
PREAMBLES = {
    "visits": [["Study:", "Example"], ["Subjects:", 30], *VISITS, []],
    "no empty line": [["Study", "Example"], ["Subjects", 30], *VISITS[:2]],
    "values": [["Study", "Example"], *([f"Limit {n}", n] for n in range(300)), []],
    "prose": [*([f"Note {n}, as agreed with the board"] for n in range(90)), [], []],
    "as wide": [["Site", "North", "Ward", "Seven", "East"], ["Rows:", 30, "Of", 40, "x"], []],
}
FOOTER = [[], ["Exported by:", "Ann"], ["End of the report"]]


def written(tmp_path, lines, separator, **options):
    if separator == "xlsx":
        raw = workbook(lines)
    else:
        raw = "".join(separator.join(map(str, line)) + "\n" for line in lines).encode()
    (tmp_path / "export").write_bytes(raw)
    return read(str(tmp_path / "export"), **options)


@pytest.mark.cold
@pytest.mark.parametrize("separator", [",", ";", "\t", "xlsx"])
@pytest.mark.parametrize("preamble", PREAMBLES)
def test_the_header_is_the_line_that_fits_the_rows_below_it(tmp_path, preamble, separator):
    above = PREAMBLES[preamble]
    table = written(tmp_path, [*above, NAMES, *ROWS, *FOOTER], separator)
    assert list(table.columns) == NAMES
    assert len(table) == len(ROWS)
    notes = "\n".join(table.notes)
    assert f"the column names are in line {len(above) + 1};" in notes
    assert str(len(above) + len(ROWS) + 3) in notes


def test_a_table_of_texts_is_found_too(tmp_path):
    rows = [["mf"[n % 2], "abc"[n % 3], "xy"[n % 2], f"S{n}"] for n in range(30)]
    table = written(tmp_path, [*VISITS, [], ["sex", "ward", "arm", "id"], *rows], "\t")
    assert (list(table.columns), len(table)) == (["sex", "ward", "arm", "id"], 30)


def test_a_record_without_numbers_is_no_header(tmp_path):
    rows = [*ROWS[:3], ["Sx", "other", "old", "heavy", "lost"], *ROWS[3:]]
    table = written(tmp_path, [NAMES, *rows], ",")
    assert (list(table.columns), len(table)) == (NAMES, 31)


@pytest.mark.cold
@pytest.mark.parametrize("separator", [",", "xlsx"])
@pytest.mark.parametrize(
    "odd_lines",
    [
        [["Sa", "", "", "", ""]] * 3 + [["Sx", "other", "old", "", ""]],
        [["Sa", "", "", "", ""]] * 3 + [["Sx", "other", "old", "heavy", "lost"]],
        [[], *[["Ward B", "", "", "", ""]] * 3, [], NAMES],
    ],
)
def test_a_line_below_sparse_rows_takes_no_records_away(tmp_path, odd_lines, separator):
    table = written(tmp_path, [NAMES, *ROWS[:8], *odd_lines, *ROWS[8:]], separator)
    assert list(table.columns) == NAMES
    assert len(table) >= len(ROWS)


def test_two_lines_of_names_below_a_preamble_are_a_question_in_a_stored_job(tmp_path):
    units = ["code", "letter", "years", "kg", "flag"]
    with pytest.raises(Unclear, match="lines 202 and 203 both look like column names"):
        written(tmp_path, [*VISITS, [], NAMES, units, *ROWS], ",", preparation=6)


WORDING = ["Your id", "Your sex?", "1. How old\u00a0are you?", "Your weight?", "Has died?"]
IDS = [f"{{ImportId:QID{n}}}" for n in range(5)]
UNITS = ["", "", "years", "kg", ""]


@pytest.mark.parametrize("above", [[], [["A survey"], []], [*VISITS[:9], []]], ids=len)
@pytest.mark.parametrize("below", [[UNITS], [WORDING, IDS], [WORDING, UNITS, IDS]], ids=len)
def test_subheadings_are_left_out_with_a_note(tmp_path, above, below):
    table = written(tmp_path, [*above, NAMES, *below, *ROWS], ",")
    assert (list(table.columns), len(table)) == (NAMES, len(ROWS))
    assert table.lines[0] == len(above) + len(below) + 2
    assert "headings below the column names are left out" in table.notes[-1]


@pytest.mark.cold
@pytest.mark.parametrize("separator", [";", "xlsx"])
def test_a_survey_without_numbers_has_subheadings_too(tmp_path, separator):
    answers = [["Yes", "No"], ["No", "No"], ["No", "Yes"]] * 9
    lines = [["Q1", "Q2"], ["Do you smoke?", "Did you fall?"], IDS[:2], *answers]
    assert len(written(tmp_path, lines, separator)) == len(answers)


@pytest.mark.parametrize("preparation", range(1, 7))
def test_a_stored_job_keeps_subheadings_as_records_and_says_so(tmp_path, preparation):
    table = written(tmp_path, [NAMES, WORDING, IDS, *ROWS], ",", preparation=preparation)
    assert len(table) == len(ROWS) + 2
    assert "read as records (lines 2, 3)" in table.notes[-1]


@pytest.mark.parametrize(
    "first",
    [
        ["Sx", "m", "old", "heavy", ""],
        ["Sx", "other", "unknown", "NA", ""],
        ["Sx", "x", ">89", "much", ""],
    ],
)
def test_an_odd_first_record_is_no_subheading(tmp_path, first):
    table = written(tmp_path, [NAMES, first, *ROWS, ["Sy", "f", "", "", ""]], ",")
    assert len(table) == len(ROWS) + 2
    assert not any("left out" in note for note in table.notes)


SURVEY = [[30 + n, ["yes", "no"][n % 2], ["Headache", "", ""][n % 3], n % 7] for n in range(30)]
ASKED = ["How old?", "Died?", "Pain", "Score"]


@pytest.mark.parametrize(
    "below",
    [
        [["How old?", "Died?", "Headache", ""], IDS[:4]],
        [["How old?", "Died?", 2020, ""], IDS[:4]],
        [["How old?", "Died?", "Pain", 2020], IDS[:4]],
        [ASKED, ["QID1", "QID2", 3, ""]],
        [ASKED, [1, 2, 3, 4]],
        [[1, 2, 3, 4]],
    ],
)
def test_contradicted_columns_outweigh_a_cell_that_fits(tmp_path, below):
    lines = [["age", "died", "Q3", "Q4"], *below, *SURVEY]
    table = written(tmp_path, lines, ",")
    assert list(table.columns) == lines[0]
    assert len(table) == len(SURVEY)


def test_a_line_that_may_be_a_record_or_a_subheading_is_named(tmp_path):
    lines = [["age", "died", "Q3", "Q4"], ["How old?", "Died?", "", 2020], *SURVEY]
    table = written(tmp_path, lines, ",")
    assert len(table) == len(SURVEY) + 1
    assert "line 2 is read as a record" in table.notes[-1]


@pytest.mark.parametrize(
    "records",
    [
        [[1, 2, 3], *([n + 2, n % 5, n % 4] for n in range(30))],
        [*[["a", "x", "u"]] * 3, *[["b", "y", "v"]] * 30],
    ],
)
def test_first_records_that_only_look_like_subheadings_stay(tmp_path, records):
    table = written(tmp_path, [["q1", "q2", "q3"], *records], ",")
    assert (len(table), table.notes) == (len(records), [])


@pytest.mark.parametrize("options", [2, 9])
def test_the_options_of_a_multiple_choice_question_keep_their_names(tmp_path, options):
    labels = [f"Sign {letter}" for letter in "ABCDEFGHI"[:options]]
    lines = [
        ["age", "died", "Which signs?", *[""] * (options - 1)],
        ["Open-Ended Response", "Response", *labels],
        *([*row[:2], *(label if row[2] else "" for label in labels)] for row in SURVEY),
    ]
    table = written(tmp_path, lines, ",")
    assert list(table.columns) == ["age", "died", *(f"Which signs? {label}" for label in labels)]
    assert len(table) == len(SURVEY)
