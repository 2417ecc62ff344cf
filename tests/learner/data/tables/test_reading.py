import functools
import gzip
import subprocess
import sys

import pyarrow
import pytest

from learner.data.tables.files.notation import Unclear
from learner.data.tables.files.reading import read
from learner.job.columns import OwnTable
from tests.table_variants import workbook


@pytest.fixture
def table(tmp_path):
    """Write a file and read it."""

    def made(text, name="a.csv", encoding="utf-8", **own):
        raw = text.encode(encoding) if isinstance(text, str) else text
        (tmp_path / name).write_bytes(raw)
        return read(str(tmp_path / name), OwnTable(**own))

    return made


def cells(table):
    named = {name: column for name, column in table.columns.items() if "no name" not in
             str(table.unclear.get(name, ""))}  # fmt: skip
    return {name: list(column) for name, column in named.items()}


PLAIN = "age,sex,value\n54,f,1.5\n31,m,2.25\n"
RIGHT = {"age": ["54", "31"], "sex": ["f", "m"], "value": ["1.5", "2.25"]}


@pytest.mark.parametrize(
    "text",
    [
        PLAIN,
        PLAIN.replace(",", ";"),
        PLAIN.replace(",", "\t"),
        PLAIN.replace(",", ";").replace(".", ","),
        PLAIN.replace("\n", "\r\n"),
        PLAIN.replace("\n", "\r"),
        "sep=;\n" + PLAIN.replace(",", ";"),
        "Report of the ward\n\n" + PLAIN,
        "Report,,\n" + PLAIN,
        PLAIN + "\n\nSource: the ward\n",
        PLAIN + ",,\n",
        PLAIN + "Total,,3.75\n",
        PLAIN + "age,sex,value\n",
        "#age,sex,value\n54,f,1.5\n31,m,2.25\n",
        "age,sex,value\n54,f,1.5,\n31,m,2.25,\n",
        'age,sex,value\n"54","f","1.5"\n"31","m","2.25"\n',
        '"sex","age","value"\n"1","f",54,1.5\n"2","m",31,2.25\n',
        ",age,sex,value\n0,54,f,1.5\n1,31,m,2.25\n",
    ],
)
def test_a_table_is_the_same_however_it_is_saved(table, text):
    assert dict(sorted(cells(table(text)).items())) == RIGHT


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "cp1252"])
def test_encodings(table, encoding):
    found = table("größe,straße\n1,Ähre\n2,Öl\n", encoding=encoding)
    assert cells(found) == {"größe": ["1", "2"], "straße": ["Ähre", "Öl"]}
    assert ("line 1 is not UTF-8" in str(found.notes)) is (encoding == "cp1252")


def test_the_contents_tell_what_a_file_is(table):
    rows = [["Report"], [], ["age", "sex", "value"], [54, "f", 1.5], [31, "m", 2.25]]
    assert cells(table(workbook(rows), "a.csv")) == RIGHT
    assert cells(table(gzip.compress(PLAIN.encode()), "a.csv.gz")) == RIGHT


def test_thousands(table):
    assert cells(table("a;b\n1.234,5;1\n12;2\n"))["a"] == ["1234.5", "12"]
    assert cells(table('a,b\n"1,234.5",1\n"12,000",2\n'))["a"] == ["1234.5", "12000"]


def test_what_can_be_read_in_two_ways_is_asked(table):
    with pytest.raises(Unclear, match=r"is 1\.234 a fraction or a thousand"):
        table("a;b\n1.234;1\n5.678;2\n")
    assert cells(table("a;b\n1.234;1\n5.678;2\n", decimal="."))["a"] == ["1.234", "5.678"]
    assert cells(table("a;b\n1.234;1\n5.678;2\n", decimal=","))["a"] == ["1234", "5678"]
    found = table("when,b\n02/03/2024,1\n04/05/2024,2\n")
    assert "is 02/03/2024 2024-03-02 or 2024-02-03?" in str(found.unclear["when"])
    found = table("when,b\n02/03/2024,1\n04/05/2024,2\n", dates="month first")
    assert cells(found)["when"] == ["2024-02-03", "2024-04-05"]
    assert cells(table("when,b\n02/03/2024,1\n24/05/2024,2\n"))["when"][0] == "2024-03-02"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("1,2\n3,4\n5,6\n", "numbers .1, 2. where the column names should be"),
        ("150,4,setosa\n5.1,3.5,0\n4.9,3.0,0\n", "line 1 has numbers .150, 4."),
        ("a,b\n", "no row below the column names"),
        ("a\n1\n2\n", "one column only"),
        ("a,b\n1,2\n3,4,5\n6,7\n8,9\n", r"1 line has another number of cells .*line 3"),
        ("a,b,c\n1,2,3\n4,5,6\n7,8,9\nTotal,15\n", r"line 5\); add the missing cells"),
        ("area,price\n91,0,218,25\n54,5,130,00\n", "decimal commas between commas"),
        ("", "the file is empty"),
        (b"\x00\x01\x02,\x00", "not a text file"),
        ("age,note\n54,well\n31,a\x00b\n", "line 3 has the control character"),
    ],
)
def test_what_is_no_table_is_refused_with_the_reason(table, text, message):
    with pytest.raises(Unclear, match=message):
        table(text)


def test_columns_may_be_called_by_years_and_wavelengths(table):
    assert list(table("x,2019,2020\na,1,2\nb,3,4\n").columns) == ["x", "2019", "2020"]
    assert list(table("x,400.5,401,401.5\na,1,2,3\nb,3,4,5\n").columns)[1] == "400.5"


def test_two_columns_with_one_name_are_asked_about(table):
    found = table("day,value,value\n1,2,3\n4,5,6\n")
    assert "2 columns are called value" in str(found.unclear["value"])


def test_rows_are_named_by_their_lines(table):
    found = table('Report\n\nnote,age\n"two\nlines",5\nx,#N/A\n,\ny,7\nz,#REF!\n')
    errors = found.columns["age"].rows_with(["#N/A", "#REF!"])
    assert found.places(errors) == "lines 6, 9"


@pytest.mark.parametrize("processors", [1, 2])
def test_a_cell_far_below_the_beginning_changes_what_a_column_is(table, request, processors):
    """With one processor, pyarrow reports it in other words."""
    request.addfinalizer(functools.partial(pyarrow.set_cpu_count, pyarrow.cpu_count()))
    pyarrow.set_cpu_count(processors)
    rows = "".join(f"{number},{number / 4}\n" for number in range(40_000))
    found = table(f"a,b\n{rows}about 7,1\n")
    assert found.columns["a"].counts["about 7"] == 1
    assert found.columns["b"].numbers is not None


def test_wide_digits_are_digits(table):
    assert cells(table("age,b\n１２,x\n3.5,y\n"))["age"] == ["12", "3.5"]


def test_a_table_with_thousands_of_columns(table):
    names = [f"ENSG{number:011}" for number in range(20_000)]
    rows = [",".join(str(number % 7 + row / 4) for number in range(20_000)) for row in range(3)]
    found = table("\n".join([",".join(names), *rows]))
    assert len(found.columns) == 20_000
    assert list(found.columns["ENSG00000000008"]) == ["1", "1.25", "1.5"]


def test_many_columns_that_change_far_below_are_read_too(table):
    rows = "".join(f"{n},{n},{n},{n},{n},{n}\n" for n in range(20_000))
    found = table(f"a,b,c,d,e,f\n{rows}x,x,x,x,x,x\n")
    assert all(column.counts["x"] == 1 for column in found.columns.values())


def test_reading_a_text_file_imports_no_pandas(tmp_path):
    """pyarrow would, for most of a second of each start."""
    (tmp_path / "small.csv").write_text("age,sick\n61,yes\n,no\n47,yes\n")
    code = (
        "import sys; from learner.data.tables.files.reading import read; table = read(sys.argv[1]);"
        "print(*table.columns, 'pandas' in sys.modules)"
    )
    done = subprocess.run(
        [sys.executable, "-c", code, str(tmp_path / "small.csv")], capture_output=True, text=True
    )
    assert done.stdout == "age sick False\n", done.stderr
