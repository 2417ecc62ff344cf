"""Folders of Parquet parts, and durations."""

from datetime import timedelta

import numpy
import pyarrow
import pytest
from pyarrow import parquet

from gossipd.inputs.columns import row_inputs
from learner.data.tables.files.notation import Unclear
from learner.data.tables.files.reading import read
from learner.data.tables.source import by_columns, of_numbers
from learner.job.columns import OwnTable
from learner.job.data_sources import source_of
from learner.job.settings import Data


def write(path, **columns):
    path.parent.mkdir(parents=True, exist_ok=True)
    parquet.write_table(pyarrow.table(columns), path)
    return str(path)


def test_partitions_become_columns(tmp_path):
    columns = {
        "age": [61, 45, 70],
        "ward": ["St. Mary/ICU", None, "Süd"],
        "year": [2023, 2024, 2023],
    }
    parquet.write_to_dataset(pyarrow.table(columns), tmp_path, partition_cols=["year", "ward"])
    assert source_of(str(tmp_path)) == f"csv:{tmp_path}"
    table = read(str(tmp_path))
    rows = zip(*(table.columns[name] for name in columns), strict=True)
    assert sorted(rows) == [
        ("45", "", "2024"),
        ("61", "St. Mary/ICU", "2023"),
        ("70", "Süd", "2023"),
    ]
    assert table.columns["year"].numbers is not None


def test_parts_of_spark_are_one_table(tmp_path):
    write(tmp_path / "part-00000.snappy.parquet", dose=[1, 2], note=[None, None], tags=[[1], [2]])
    write(tmp_path / "part-00001.snappy.parquet", note=["late"], dose=[2.5], tags=[[3]])
    for name in ("_SUCCESS", ".part-00000.snappy.parquet.crc", "README.txt", "job.toml"):
        (tmp_path / name).touch()
    table = read(str(tmp_path), in_chunks=True)
    assert table.columns["dose"].numbers.tolist() == [1, 2, 2.5]
    assert list(table.columns["note"]) == ["", "", "late"]
    assert table.notes[0].startswith("one table from 2 Parquet files: part-00000")
    assert "tags" in table.notes[1]


@pytest.mark.parametrize(
    ("name", "columns", "reason"),
    [
        ("visits.parquet", {"age": [1], "day": [2]}, "only one of a.parquet and visits.parquet"),
        ("b.parquet", {"age": ["old"], "ill": [0]}, "do not fit together"),
        ("_delta_log/0.parquet", {"age": [1]}, "Delta Lake"),
        ("_temporary/0.parquet", {"age": [1]}, "not completely written"),
    ],
)
def test_a_folder_that_is_not_one_table_is_refused(tmp_path, name, columns, reason):
    write(tmp_path / "a.parquet", age=[61], ill=[1])
    write(tmp_path / name, **columns)
    with pytest.raises(Unclear, match=reason):
        read(str(tmp_path))


def test_a_table_that_was_written_twice_is_noted(tmp_path):
    table = pyarrow.table({"age": [61, 61], "ward": ["a", "b"]})
    for is_twice in (False, True):
        parquet.write_to_dataset(table, tmp_path, partition_cols=["ward"])
        assert ("written twice" in read(str(tmp_path)).notes[-1]) == is_twice


def test_a_damaged_part_is_named(tmp_path):
    write(tmp_path / "a.parquet", age=[61], ill=[1])
    (tmp_path / "b.parquet").write_bytes(b"PAR1 cut off")
    with pytest.raises(Unclear, match=r"b\.parquet: is no readable Parquet"):
        read(str(tmp_path))


@pytest.mark.parametrize("picture", ["cats/1.png", "1.png"])
def test_pictures_beside_a_parquet_file_stay_pictures(tmp_path, picture):
    write(tmp_path / "labels.parquet", age=[61], ill=[1])
    (tmp_path / picture).parent.mkdir(exist_ok=True)
    (tmp_path / picture).touch()
    assert source_of(str(tmp_path)) == f"folder:{tmp_path}"


@pytest.mark.parametrize("unit", ["s", "ms", "us", "ns"])
def test_a_duration_is_days_in_files_and_in_programs(tmp_path, unit):
    stays = [timedelta(hours=36), None, timedelta(days=400)]
    file = write(
        tmp_path / "a.parquet", stay=pyarrow.array(stays, pyarrow.duration(unit)), ill=[0, 1, 0]
    )
    numpy.testing.assert_array_equal(read(file).columns["stay"].numbers, [1.5, numpy.nan, 400])
    columns = {
        "stay": {"kind": "number", "typical": 200, "spread": 200},
        "ill": {"kind": "yes/no", "predict": True},
    }
    trained_on = by_columns(file, columns, OwnTable()).x
    for stay in (stays[0], numpy.timedelta64(stays[0], unit)):
        assert trained_on[0].tolist() == pytest.approx(row_inputs(columns, {"stay": stay}))


def test_a_job_without_columns_keeps_its_inputs(tmp_path):
    file = write(tmp_path / "a.parquet", age=[61, 45], stay=[timedelta(1), None], ill=[0, 1])
    samples = of_numbers(file, Data(options={"target": "ill"}), OwnTable())
    assert samples.inputs == ("age",)
    assert "stay: durations are no inputs" in str(samples.notes[0])
