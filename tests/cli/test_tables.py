import pytest

from cli import tables
from gossipd.quantities import duration, factor_in_words


def test_columns_fit_their_content_and_numbers_are_right_aligned():
    text = tables.table(("NAME", "ROUND"), [("a", 7), ("longer", 1234567)])
    assert text.splitlines() == [
        "NAME      ROUND",
        "a             7",
        "longer  1234567",
    ]


def test_none_is_a_dash_and_keeps_numbers_right_aligned():
    text = tables.table(("A", "B"), [(None, "x"), (12, None)])
    assert text.splitlines() == [" A  B", " –  x", "12  –"]


@pytest.mark.parametrize("cell", ["93.4 %", "0.25 s", "1.2 MB", "-3", "1.2e-05", "0"])
def test_numbers_with_units_are_right_aligned(cell):
    assert tables.table(("A WIDE HEADING",), [(cell,)]).splitlines()[1] == cell.rjust(14)


@pytest.mark.parametrize("cell", ["alive", "x 1", "ws://127.0.0.1:1", "10:20:30"])
def test_text_is_left_aligned(cell):
    assert tables.table(("A WIDE HEADING",), [(cell,)]).splitlines()[1] == cell


def test_a_table_without_rows_has_only_its_heading():
    assert tables.table(("A", "B"), []) == "A  B"


def test_pairs_are_aligned_and_leave_out_missing_values():
    text = tables.pairs([("a", 1), ("long", "x"), ("none", None), ("empty", ""), ("zero", 0)])
    assert text.splitlines() == ["a     1", "long  x", "zero  0"]
    assert tables.pairs([]) == ""


@pytest.mark.parametrize(
    ("show", "value", "text"),
    [
        (tables.percent, 0.934, "93.4 %"),
        (tables.percent, 1.0, "100.0 %"),
        (tables.percent, 98.25, "98.25"),
        (tables.percent, None, None),
        (tables.number, 0.123456, "0.1235"),
        (tables.number, None, None),
        (tables.size, 0, "0 B"),
        (tables.size, 999, "999 B"),
        (tables.size, 1000, "1.0 kB"),
        (tables.size, 60_500_000, "60.5 MB"),
        (tables.size, 5e12, "5000.0 GB"),
        (tables.size, None, None),
        (duration, 0.4, "0 s"),
        (duration, 119, "119 s"),
        (duration, 130, "2 min"),
        (duration, 7300, "2.0 h"),
        (duration, 47 * 3600, "47.0 h"),
        (duration, 90 * 86400 - 5, "90 days"),
    ],
)
def test_figures_are_short(show, value, text):
    assert show(value) == text


def test_a_factor_that_reads_as_one_is_not_told():
    assert factor_in_words(0.997) == ""
    assert factor_in_words(0.99).startswith("scaled by 0.99,")
