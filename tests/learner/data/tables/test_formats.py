"""Packed files, JSON, and the files of statistics programs. Texts stay texts, numbers numbers."""

import bz2
import datetime
import decimal
import gzip
import importlib.util
import io
import json
import lzma
import sys
import zipfile

import numpy
import pyarrow
import pytest
from pyarrow import parquet

from gossipd.inputs import limits
from gossipd_study.questions import CheckData
from learner.data.held_out import digests
from learner.data.tables.files import text_form
from learner.data.tables.files.notation import Unclear
from learner.data.tables.files.reading import read
from learner.data.tables.groups import ids_in
from learner.errors import LearnerError
from learner.job.data_sources import path_of, source_of
from learner.programs import ask
from learner.sandbox.confinement import Reach
from tests.table_variants import workbook

PLAIN = b"age,sex\n54,f\n31,m\n"
RIGHT = {"age": ["54", "31"], "sex": ["f", "m"]}
LONG = [910000000000000003, 910000000000000004]


@pytest.fixture
def table(tmp_path):
    def made(raw, name="a.csv"):
        (tmp_path / name.partition("#")[0]).write_bytes(raw)
        return read(str(tmp_path / name))

    return made


def cells(table):
    return {name: list(column) for name, column in table.columns.items()}


def zipped(files, method=zipfile.ZIP_DEFLATED):
    with zipfile.ZipFile(raw := io.BytesIO(), "w", method) as archive:
        for name, contents in files.items():
            archive.writestr(name, contents)
    return raw.getvalue()


def as_parquet(**columns):
    parquet.write_table(pyarrow.table(columns), raw := io.BytesIO())
    return raw.getvalue()


def as_json(*records):
    return "".join(json.dumps(record) + "\n" for record in records).encode()


PACKINGS = {
    "A.CSV.GZ": gzip.compress,
    "a.csv.Bz2": bz2.compress,
    "a.xz": lzma.compress,
    "a.ZIP": lambda raw: zipped({"a/": "", "a/x.csv": raw, "__MACOSX/a/._x.csv": "\0"}),
    "b.zip": lambda raw: zipped({"x.dat": raw, ".DS_Store": "\0"}),
    "c.zip": lambda raw: zipped({"README.txt": "Ward", "x.csv": raw, "form.pdf": ""}),
}


@pytest.mark.parametrize("name", PACKINGS)
def test_any_format_may_be_packed(table, name):
    assert source_of(name) == f"csv:{name}"
    records = as_json({"age": 54, "sex": "f"}, {"age": 31, "sex": "m"})
    for raw in (PLAIN, records, as_parquet(age=[54, 31], sex=["f", "m"])):
        assert cells(table(PACKINGS[name](raw), name)) == RIGHT


@pytest.mark.parametrize("name", PACKINGS)
def test_a_packed_file_that_is_cut_short_is_refused(table, name):
    raw = PACKINGS[name](b"a,b\n" + b"".join(b"%d,%d\n" % (n, n**3) for n in range(500)))
    with pytest.raises(Unclear, match=r"not complete|not readable"):
        table(raw[: len(raw) // 2], name)


@pytest.mark.parametrize("name", ["a.xz", "a.ZIP"])
@pytest.mark.parametrize("start", [b"a,b\n", b"PAR1", b'{"a": 1}\n'])
def test_a_packed_file_is_read_until_it_unpacks_to_too_much(table, monkeypatch, name, start):
    monkeypatch.setattr(limits, "UNPACKED_BYTES", 100_000)
    with pytest.raises(Unclear, match="200 times its size"):
        table(PACKINGS[name](start + b"1,1\n" * 250_000), name)


def test_one_of_several_tables_of_an_archive_is_named(table):
    raw = zipped({"north.csv": PLAIN, "2024/south.csv": PLAIN + b"40,f\n"})
    with pytest.raises(Unclear, match=r"2 tables \(north.csv, 2024/south.csv\).*a.zip#north.csv"):
        table(raw, "a.zip")
    assert len(table(raw, "a.zip#2024/south.csv")) == 3
    with pytest.raises(Unclear, match=r"has no west\.csv"):
        table(zipped({"north.csv": PLAIN}), "a.zip#west.csv")
    with pytest.raises(Unclear, match="if these are pictures"):
        table(zipped({"a.png": "", "b.png": ""}), "a.zip")
    with pytest.raises(Unclear, match="unusual way; unpack it"):
        table(zipped({"a.csv": PLAIN}, zipfile.ZIP_BZIP2), "a.zip")


def test_the_name_of_a_file_may_have_a_hash(tmp_path):
    (path := tmp_path / "ward #2.zip").write_bytes(zipped({"a.csv": PLAIN}))
    assert path_of(source_of(f"{path}#a.csv")) == path_of(source_of(str(path))) == str(path)
    assert cells(read(f"{path}#a.csv")) == RIGHT


@pytest.mark.parametrize(
    "ids", [["000071", "000072"], ["7.1", "7.10"], [*map(str, LONG)], ["1.234,5", "21.03.2024"]]
)
def test_texts_are_kept_as_they_are_written(table, ids):
    text = f"id;weight\n{ids[0]};70.5\n;\n{ids[1]};80.5\n"
    records = as_json(*({"id": one, "b": 1} for one in ids))
    for raw in (text.encode(), records, as_parquet(id=ids, b=[1, 2])):
        column = table(raw).columns["id"]
        assert list(column.written) == ids
        assert len(set(ids_in(column)[0])) == 2 or (ids[0] == "7.1" and raw != text.encode())


def test_long_typed_numbers_keep_their_digits(table):
    exact = [decimal.Decimal(one) for one in LONG]
    records = as_json(*({"id": one, "b": 1} for one in LONG))
    for raw in (as_parquet(id=LONG, b=[1, 2]), as_parquet(id=exact, b=[1, 2]), records):
        column = table(raw).columns["id"]
        assert column.are_codes
        assert list(column.written) == [*map(str, LONG)]
        assert ids_in(column)[0].tolist() == digests.of_ids([*map(str, LONG)])[0].tolist()


def test_ids_that_a_float_holds_keep_their_digests(table):
    found = table(b"id,b\n007,0.5\n7,1\n2.50,1\n1234567890123456,1\n")
    right = digests.of_numbers([7, 7, 2.5, 1234567890123456])
    assert ids_in(found.columns["id"])[0].tolist() == right.tolist()


def test_a_file_that_changes_while_it_is_read_is_refused(table, tmp_path):
    found = table(PLAIN)
    (tmp_path / "a.csv").write_bytes(PLAIN + b"1,f\n")
    with pytest.raises(LearnerError, match="has changed"):
        list(found.columns["age"].written)


MIXED = [[0.669, "60,5 kg"], [1.234, "61,5 kg"], ["<0,1", "1.200,5 kg"]]


def test_a_typed_number_is_not_read_like_the_texts_beside_it(table):
    found = table(as_json(*({"value": a, "weight": b} for a, b in MIXED)))
    assert cells(found)["value"] == ["0.669", "1.234", "<0.1"]
    assert cells(found)["weight"][2] == "1200.5 kg"
    with pytest.raises(Unclear, match="is 1,234 a fraction or a thousand"):
        table(as_json({"a": 0.669, "b": 1}, {"a": "1,234", "b": 2}))


def test_the_numbers_of_a_workbook_keep_their_type_also_in_an_archive(table):
    raw = zipped({"a.xlsx": workbook([["value", "weight"], *MIXED]), "b.csv": PLAIN})
    assert cells(table(raw, "a.zip#a.xlsx"))["value"] == ["0.669", "1.234", "<0.1"]


def test_a_column_with_points_among_columns_with_commas(table):
    found = table(b"a;b;c;d\n1.234;1,5;2,5;0.669\n1.5;3,5;4,5;1,5\n")
    assert (cells(found)["a"], cells(found)["d"]) == (["1.234", "1.5"], ["0.669", "1.5"])
    assert "a has decimal points" in found.notes


def test_json_records_may_differ(table):
    records = [{"a": 1, "b": True, "c": [1]}, {"b": None, "d": "21.03.2024"}, {"a": 2.5}]
    right = {"a": ["1", "", "2.5"], "b": ["true", "", ""], "d": ["", "2024-03-21", ""]}
    found = table(b"\xef\xbb\xbf\n" + as_json(*records).replace(b"\n", b"\r\n"))
    assert (cells(found), found.lines) == (right, [2, 3, 4])
    assert found.notes == ["c: lists and objects are no single values: left out"]
    assert cells(table(json.dumps(records, indent=2).encode())) == right


@pytest.mark.parametrize(
    ("line", "said"),
    [
        (b'{"a": 1, "b":', "line 2 is no JSON"),
        (b"[1, 2]", "line 2 is no object"),
        (b'{"a": 1, "a": 2}', "line 2 has the key 'a' twice"),
        (b'{"a": ' + b"[" * 9000, "line 2 has too many levels"),
        (b'{"a": "\xe4"}', "is not UTF-8"),
        (b'{"a": "' + b"x" * 20_000, "line 2 has more than"),
        (as_json(*({str(n): 1} for n in range(3000))), "different keys need more than 256 MiB"),
    ],
    ids=range(7),
)
def test_wrong_json_is_refused(table, monkeypatch, line, said):
    monkeypatch.setattr(text_form, "MAX_LINE_BYTES", 10_000)
    with pytest.raises(Unclear, match=said):
        table(b'{"a": 1, "b": 2}\n' + line)


def test_a_file_of_spss_names_the_library_that_it_needs(table, monkeypatch):
    monkeypatch.setitem(sys.modules, "pyreadstat", None)
    assert importlib.util.find_spec("pyreadstat") is None
    with pytest.raises(Unclear, match=r"file of SPSS.*install .*(statistics|pyreadstat)"):
        table(b"$FL2@(#) SPSS DATA FILE", "a.sav")


@pytest.fixture
def saved(tmp_path):
    """The bytes of a table as a statistics program saves it."""
    library, pandas = pytest.importorskip("pyreadstat"), pytest.importorskip("pandas")

    def made(form, columns, **more):
        getattr(library, f"write_{form}")(pandas.DataFrame(columns), tmp_path / "saved", **more)
        return (tmp_path / "saved").read_bytes()

    return made


@pytest.mark.parametrize(
    ("form", "more"),
    [
        ("sav", {"missing_ranges": {"age": [999]}, "compress": True}),
        ("dta", {"missing_user_values": {"age": ["a"]}}),
    ],
)
def test_labels_missing_values_and_dates_of_spss_and_stata(table, saved, form, more):
    columns = {
        "id": ["000071", "000072", "Jörg"],
        "age": [54, 999 if form == "sav" else "a", 31],
        "smoker": [1, 2, 1],
        "pain": [0, 4, 7],
        "seen": [datetime.date(2023, 11, 12), None, datetime.date(1950, 1, 2)],
    }
    labels = {"smoker": {1: "no", 2: "yes"}, "pain": {0: "none", 10: "worst"}}
    found = table(gzip.compress(saved(form, columns, variable_value_labels=labels, **more)))
    assert cells(found) == {
        "id": columns["id"],
        "age": ["54", "", "31"],
        "smoker": ["no", "yes", "no"],
        "pain": ["0", "4", "7"],
        "seen": ["2023-11-12", "", "1950-01-02"],
    }
    assert found.columns["smoker"].coded.numbers.tolist() == [1, 2, 1]
    assert "pain (0 = none)" in found.notes[0]


def test_sas_counts_its_days_and_seconds_from_1960(table, saved):
    columns = {"day": [23326.0, numpy.nan], "time": [23326 * 86400.0 + 80_000, -1], "id": [71, 72]}
    raw = saved("xport", columns, variable_format={"day": "MMDDYY8", "time": "E8601DT", "id": "Z6"})
    found = table(raw, "a.xpt")
    assert cells(found)["day"] == ["2023-11-12", ""]
    assert cells(found)["time"] == ["2023-11-12", "1959-12-31"]
    assert list(found.columns["id"].written) == ["000071", "000072"]
    with pytest.raises(Unclear, match="has 2 tables"):
        table(raw + raw[240:], "a.xpt")


@pytest.mark.skipif(sys.platform != "linux", reason="needs Landlock")
def test_a_confined_process_reads_a_packed_file_of_stata(saved, tmp_path):
    (path := tmp_path / "a.zip").write_bytes(zipped({"a.dta": saved("dta", RIGHT)}))
    (tmp_path / "home").mkdir()
    reach = Reach(read=(str(path),), write=(str(tmp_path / "home"),))
    assert "2 rows" in "\n".join(ask(CheckData(f"csv:{path}"), reach=reach).lines)


def test_a_file_of_spss_that_is_damaged_or_claims_too_much_is_refused(table, saved):
    raw = saved("sav", {"a": range(100), "b": range(100)})
    with pytest.raises(Unclear, match="is no readable file of SPSS"):
        table(raw[:-300])
    with pytest.raises(Unclear, match="needs more than 256 MiB"):
        table(raw[:80] + (10**8).to_bytes(4, "little") + raw[84:])
