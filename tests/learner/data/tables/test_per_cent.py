"""Cells that show per cent have one scale, however they are stored."""

import zipfile

import pytest

from gossipd.inputs.columns import number
from gossipd.inputs.preparation import NEWEST, SUBHEADINGS
from learner.data.tables.files.notation import Unclear
from learner.data.tables.files.reading import read
from learner.data.tables.matching import fit
from learner.job.columns import Column

MAIN = "http://schemas.openxmlformats.org/spreadsheetml/2006/main"
OFFICE = "http://schemas.openxmlformats.org/officeDocument/2006/relationships"
PACKAGE = "http://schemas.openxmlformats.org/package/2006/relationships"
OASIS = "urn:oasis:names:tc:opendocument:xmlns"
FORMATS = ["0.0%", "0\\ %", "[Red]0%;[Blue]-0%", "0&quot;%&quot;", "0\\%", "0.0_%"]
# The styles' indices: no format, the two built-in ones for per cent, and then FORMATS.
PLAIN, WHOLE, DECIMALS, OWN, SPACED, COLOURED, QUOTED, ESCAPED, PADDED = range(9)
JOB = {"share": Column(typical=50, spread=20), "ill": Column("yes/no", predict=True)}


def text(value, name=""):
    place = f'r="{name}"' if name else ""
    return f'<c {place} t="inlineStr"><is><t>{value}</t></is></c>'


def stored(value, style, name=""):
    place = f'r="{name}"' if name else ""
    return f'<c {place} s="{style}"><v>{value}</v></c>'


def sheet_of(cells):
    rows = [text("ill") + text("share"), *(text("yes") + cell for cell in cells)]
    return "".join(f"<row>{row}</row>" for row in rows)


def excel(path, *sheets, styles=None):
    """Write sheets S0, S1 and so on. Their parts are numbered the other way round."""
    ids = [0, 9, 10, *range(164, 164 + len(FORMATS))]
    formats = "".join(
        f'<numFmt numFmtId="{164 + n}" formatCode="{code}"/>' for n, code in enumerate(FORMATS)
    )
    xfs = "".join(f'<xf numFmtId="{one}"/>' for one in ids)
    styles = styles or (
        f'<numFmts>{formats}</numFmts><cellStyleXfs><xf numFmtId="9"/></cellStyleXfs>'
        f"<cellXfs>{xfs}</cellXfs>"
    )
    names = links = ""
    with zipfile.ZipFile(path, "w") as book:
        for n, rows in enumerate(sheets):
            part = f"xl/worksheets/sheet{len(sheets) - n}.xml"
            names += f'<sheet name="S{n}" sheetId="{n + 1}" r:id="s{n}"/>'
            links += f'<Relationship Id="s{n}" Type="{OFFICE}/worksheet" Target="/{part}"/>'
            book.writestr(
                part, f'<worksheet xmlns="{MAIN}"><sheetData>{rows}</sheetData></worksheet>'
            )
        link = f'<Relationship Id="a" Type="{OFFICE}/officeDocument" Target="xl/workbook.xml"/>'
        parts = {
            "_rels/.rels": f'<Relationships xmlns="{PACKAGE}">{link}</Relationships>',
            "xl/workbook.xml": f'<workbook xmlns="{MAIN}" xmlns:r="{OFFICE}">'
            f"<sheets>{names}</sheets></workbook>",
            "xl/_rels/workbook.xml.rels": f'<Relationships xmlns="{PACKAGE}">{links}'
            "</Relationships>",
            "xl/styles.xml": f'<styleSheet xmlns="{MAIN}">{styles}</styleSheet>',
        }
        for name, xml in parts.items():
            book.writestr(name, xml)
    return str(path)


def numbers(source, name="share", preparation=NEWEST):
    return read(source, preparation=preparation).columns[name].converted(number).tolist()


def test_a_cell_is_read_as_it_is_shown(tmp_path):
    scaled = [(0.55, WHOLE), (0.073, DECIMALS), (1, OWN), (0.29, SPACED), (-0.5, COLOURED)]
    literal = [(61, QUOTED), (62, ESCAPED), (63, PADDED), (64, PLAIN)]
    cells = [*(stored(*cell) for cell in scaled + literal), text("65 %"), text("66,5%")]
    source = excel(tmp_path / "a.xlsx", sheet_of(cells))
    assert numbers(source) == [55, 7.3, 100, 29, -50, 61, 62, 63, 64, 65, 66.5]
    assert not read(source).unclear
    assert numbers(source, preparation=SUBHEADINGS)[:5] == [0.55, 0.073, 1, 0.29, -0.5]


def test_cells_are_found_by_their_names_in_the_chosen_sheet(tmp_path):
    others = "".join(text(f"x{n}") for n in range(25))
    rows = f'<row r="3">{others}{text("dose", "Z3")}{text("share", "AB3")}</row>'
    for row in (4, 7):
        cells = stored(1, PLAIN) * 25
        cells += stored(0.5, PLAIN, f"Z{row}") + stored(row / 10, WHOLE, f"AB{row}")
        rows += f'<row r="{row}">{cells}</row>'
    other = sheet_of([stored(0.25, PLAIN)] * 6)
    source = excel(tmp_path / "a.xlsx", other, rows)
    assert numbers(f"{source}#S1") == [40, 70]
    assert numbers(f"{source}#S1", "dose") == [0.5, 0.5]
    assert numbers(f"{source}#S0") == [0.25] * 6


def test_a_first_record_in_per_cent_is_no_heading(tmp_path):
    cells = [stored(0.55, WHOLE), *[stored(60, PLAIN)] * 9]
    assert numbers(excel(tmp_path / "a.xlsx", sheet_of(cells))) == [55, *[60] * 9]


def test_an_open_document_is_read_alike(tmp_path):
    def cell(kind, value, count=1):
        key = "string-value" if kind == "string" else "value"
        return (
            f'<table:table-cell table:number-columns-repeated="{count}"'
            f' office:value-type="{kind}" office:{key}="{value}"/>'
        )

    def row(*cells, count=1):
        inner = "".join(cells)
        return f'<table:table-row table:number-rows-repeated="{count}">{inner}</table:table-row>'

    rows = (
        row("<table:table-cell/>", count=2)
        + row(*(cell("string", name) for name in ("dose", "age", "share")))
        + row(cell("float", 0.5, count=2), cell("percentage", 0.57), count=2)
        + row(cell("percentage", 0.5, count=2), cell("string", "58 %"))
    )
    with zipfile.ZipFile(path := tmp_path / "a.ods", "w") as book:
        book.writestr("mimetype", "application/vnd.oasis.opendocument.spreadsheet")
        book.writestr("META-INF/manifest.xml", f'<manifest xmlns="{OASIS}:manifest:1.0"/>')
        book.writestr(
            "content.xml",
            f'<office:document-content xmlns:office="{OASIS}:office:1.0"'
            f' xmlns:table="{OASIS}:table:1.0"><office:body><office:spreadsheet>'
            f'<table:table table:name="empty">{row("<table:table-cell/>")}</table:table>'
            f'<table:table table:name="ward">{rows}</table:table>'
            "</office:spreadsheet></office:body></office:document-content>",
        )
    assert numbers(str(path)) == [57, 57, 58]
    assert numbers(str(path), "age") == [0.5, 0.5, 50]


def test_damaged_formats_are_an_error_with_a_remedy(tmp_path):
    styles = '<cellXfs><xf numFmtId="9"/></cellXfs>'
    rows = sheet_of([stored(0.5, 0)]) + "</unopened>"
    with pytest.raises(Unclear, match=r"no readable workbook.*save it as \.csv"):
        read(excel(tmp_path / "a.xlsx", rows, styles=styles))


def test_a_fraction_that_has_lost_its_format_is_a_question(tmp_path):
    source = excel(tmp_path / "a.xlsx", sheet_of([stored(0.6, WHOLE)] * 9 + [stored(0.45, PLAIN)]))
    (problem,) = fit(read(source), JOB).problems
    assert "share: has numbers such as 0.45 beside 60 %" in str(problem)


def test_an_earlier_version_reads_two_scales_as_it_did_and_knows_it(tmp_path):
    source = excel(tmp_path / "a.xlsx", sheet_of([stored(0.4, WHOLE), *[text("60 %")] * 3]))
    fitted = fit(read(source, preparation=SUBHEADINGS), JOB)
    assert (fitted.values["share"].tolist(), fitted.problems) == ([0.4, 60, 60, 60], [])
    assert "such as 0.4 beside 60 %" in str(*fitted.questions)


@pytest.mark.parametrize(
    ("cells", "is_unclear"),
    [
        (["55 %", "0,6", "48%"], True),
        (["-55 %", "-0,6", "0"], True),
        (["55 %", "60", "0,5", "70"], False),
        (["0,8 %", "1,4 %", "0,6"], False),
        (["55 %", "0", "1"], False),
        (["0 %", "0,5", "none %"], False),
    ],
)
def test_typed_cells_are_asked_about_only_if_they_seem_to_have_two_scales(
    tmp_path, cells, is_unclear
):
    (tmp_path / "a.csv").write_text("age;share\n" + "".join(f"70;{cell}\n" for cell in cells))
    assert ("share" in read(str(tmp_path / "a.csv")).unclear) == is_unclear
