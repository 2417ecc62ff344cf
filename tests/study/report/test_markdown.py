import pytest

from gossipd_study.report.document import Chart, Code, Document, Paragraph, Section, Table
from gossipd_study.report.markdown import escaped, write


@pytest.mark.parametrize(
    ("given", "shown"),
    [
        ("north (this site)", "north (this site)"),
        ("96.9 ± 1.8 %", "96.9 ± 1.8 %"),
        ("-0.5", r"\-0.5"),
        ("- a list", r"\- a list"),
        ("1. a list", r"1\. a list"),
        ("a | b", r"a \| b"),
        ("local_steps *now*", r"local\_steps \*now\*"),
        ("[click](javascript:x)", r"\[click\](javascript:x)"),
        ("<img src=x onerror=y>", r"\<img src=x onerror=y\>"),
        ("&lt;b&gt;", r"\&lt;b\&gt;"),
        ("two\nlines", "two lines"),
        ("see https://a.example", "see https&#58;//a.example"),
        ("www.a.example", "www&#46;a.example"),
        ("a@b.example", "a&#64;b.example"),
    ],
)
def test_text_stays_text(given, shown):
    assert escaped(given) == shown


def test_a_document_becomes_headings_tables_and_code():
    rows = [("a|b", None), ("c", "2")]
    line = [(float(x), x / 2) for x in range(1, 31)]
    blocks = [
        Paragraph("Careful.", is_warning=True),
        Table(("name", "value"), rows),
        Chart("Loss", {"loss": line}, "s"),
        Code('x = "```"'),
    ]
    text = write(Document("a *title*", "about it", [Section("First", blocks)]))
    head, about, section, warning, table, name, chart, code = text.strip().split("\n\n")
    assert (head, about, section) == (r"# a \*title\*", "about it", "## First")
    assert warning == "> **Careful.**"
    assert table.splitlines() == [
        "| name | value |", "| --- | --- |", r"| a\|b | – |", "| c | 2 |",
    ]  # fmt: skip
    assert name == "**Loss**"
    assert chart.splitlines()[-1] == "| 30 | 15s |"
    assert len(chart.splitlines()) == 2 + 10
    assert code.splitlines() == ["````toml", 'x = "```"', "````"]
