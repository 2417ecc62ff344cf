"""Inputs beyond their limits are refused with the next step, and those within them are read."""

import gzip
import io
import json
import sys
import tarfile
import tomllib
import zipfile
from types import SimpleNamespace

import numpy
import pyarrow
import pytest
from pyarrow import parquet

from cli.arguments import MAX_INPUT_BYTES, standard_input
from daemon.storage import backup
from gossipd.client import ControlError
from gossipd.inputs import limits, networks
from gossipd_study.questions import CheckData
from learner import imports
from learner.data import dataset
from learner.data.disk import archives, array_headers
from learner.data.tables.files import packing, sizes, text_form
from learner.data.tables.files.notation import Unclear
from learner.data.tables.files.parquet import stored_columns
from learner.data.tables.files.reading import read
from learner.errors import LearnerError
from learner.job import toml_files
from learner.job.edges import edges_of
from learner.job.reading import job_from_file, job_from_table, job_from_toml
from learner.lab import experiment
from learner.lab.run import build
from learner.lab.weights import Weights
from learner.model import networks as models
from learner.programs import ask
from learner.sandbox.confinement import Reach
from learner.schema import MAX_PROBLEMS, SchemaError
from tests.table_variants import workbook

ROWS = [["age", "y"], [54, 1], [31, 0]]


@pytest.fixture
def memory(monkeypatch):
    """Sets the memory of this machine."""
    return lambda size_bytes: monkeypatch.setattr(limits, "memory_bytes", lambda: size_bytes)


@pytest.fixture
def small_floor(monkeypatch):
    """Any file may unpack to 2 MiB only, so that the tests' files are small."""
    monkeypatch.setattr(limits, "UNPACKED_BYTES", 2 << 20)


def job(**table):
    return job_from_table(table, source="job")


@pytest.mark.posix("imitates control groups")
def test_the_memory_is_the_lowest_limit_of_the_control_groups(tmp_path, monkeypatch):
    (tmp_path / "memory.max").write_text("123456789\n")
    (tmp_path / "other").write_text("max\n")
    monkeypatch.setattr("gossipd.system.machine.CGROUPS", ((tmp_path, "other"),))
    assert limits.memory_bytes.__wrapped__() > 123456789
    monkeypatch.setattr(
        "gossipd.system.machine.CGROUPS", ((tmp_path, "other"), (tmp_path, "memory.max"))
    )
    assert limits.memory_bytes.__wrapped__() == 123456789


BEYOND_TOML = {
    "lists": ("a = " + "[" * 5000 + "]" * 5000, "32 levels"),
    "tables": ("a = " + "{a = " * 3000, "32 levels"),
    "key": ("a" + ".a" * 8000 + " = 1", "32 levels"),
    "quoted key": ('"a"' + " . 'é'" * 8000 + " = 1", "32 levels"),
    "header": ("[a" + ".a" * 8000 + "]", "32 levels"),
    "all together": (f"[a{'.a' * 15}]\nb{'.b' * 15} = [[[[1]]]]", "32 levels"),
    "after a string": ('a = """x""""\nb = ' + "[" * 5000, "32 levels"),
    "many tables": ("[[a]]\n" * 100_001, "200,000 tables"),
    "many values": ("a = [" + "1," * 1_000_000 + "]", "1,000,000 values"),
    "digits": ("seed = " + "9" * 5000, "500 characters"),
}


@pytest.mark.parametrize(("text", "said"), BEYOND_TOML.values(), ids=BEYOND_TOML)
def test_toml_beyond_a_limit_is_refused_with_a_hint(text, said):
    with pytest.raises(SchemaError, match=said) as caught:
        toml_files.parse_toml(text, source="a.toml")
    assert caught.value.problems[0].hint


@pytest.mark.parametrize(
    "form", ['a = "\\"{}"', "a = '{}'", 'a = """\n""{}\\\n"""', "a = '''it's\n{}'''", "a = 1 # {}"]
)
def test_texts_and_comments_do_not_count_as_nesting(form):
    text = form.format("[{." * 100 + "x" * 600) + "\nb = [" + "0.5, " * 100 + "]"
    assert toml_files.parse_toml(text, source="a.toml") == tomllib.loads(text)


def test_the_job_with_the_most_columns_is_within_the_limits_of_toml():
    line = '"g{}" = {{kind = "number", typical = 0.5, spread = 1.5}}\n'
    assert toml_files._excess("".join(map(line.format, range(80_000)))) is None


@pytest.mark.posix("Windows has no /dev/zero")
def test_an_endless_file_is_not_read_to_its_end(tmp_path):
    (tmp_path / "job.toml").symlink_to("/dev/zero")
    with pytest.raises(SchemaError, match="larger than 8 MiB"):
        job_from_file(tmp_path / "job.toml")
    (tmp_path / "net.py").symlink_to("/dev/zero")
    (tmp_path / "code.toml").write_text('model.name = "net.py:build"')
    with pytest.raises(SchemaError, match="more than 200,000 characters"):
        job_from_file(tmp_path / "code.toml")


def test_a_wrong_file_gets_a_short_answer():
    with pytest.raises(SchemaError, match="has more mistakes") as caught:
        job(**{f"key{number}": 1 for number in range(50_000)})
    assert len(caught.value.problems) == MAX_PROBLEMS + 1
    with pytest.raises(SchemaError, match="has more mistakes"):
        job(data={"columns": {f"g{number}": {"kin": 1} for number in range(50_000)}})
    with pytest.raises(SchemaError, match="must be at most 1000"):
        job_from_toml("optimizer.lr = " + "9" * 400, source="job")


def test_a_network_file_has_a_limit():
    with pytest.raises(SchemaError, match="larger than 1 MiB"):
        edges_of(json.dumps({"nodes": [[]] * 300_000}), source="net.json")


def test_standard_input_has_a_limit(monkeypatch):
    monkeypatch.setattr(sys, "stdin", io.StringIO("y" * 2 * MAX_INPUT_BYTES))
    with pytest.raises(ControlError, match=r"more than 8 MiB.*; send less"):
        standard_input("send less")
    assert sys.stdin.tell() == MAX_INPUT_BYTES + 1


def book(path, more):
    """A workbook of ROWS, with more XML below them."""
    with (
        zipfile.ZipFile(io.BytesIO(workbook(ROWS))) as plain,
        zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as made,
    ):
        for name in plain.namelist():
            made.writestr(name, plain.read(name).decode().replace("</sheetD", f"{more}</sheetD"))
    return str(path)


def far_cell(column, row):
    return f'<row r="{row}"><c r="{column}{row}"><v>1</v></c></row>'


@pytest.mark.parametrize("cell", [("AZ", 1_000_000), ("XFD", 1_048_576)])
def test_a_workbook_with_a_far_cell_says_how_to_find_it(tmp_path, cell):
    with pytest.raises(Unclear, match=r"more than 256 MiB.*Ctrl\+End"):
        read(book(tmp_path / "a.xlsx", far_cell(*cell)))


def test_a_cell_far_below_a_table_keeps_its_line(tmp_path):
    assert read(book(tmp_path / "a.xlsx", far_cell("B", 100_000))).lines == [2, 3, 100_000]


def test_a_workbook_that_unpacks_to_too_much_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "UNPACKED_BYTES", 100 << 20)
    path = book(tmp_path / "a.xlsx", "")
    with zipfile.ZipFile(path, "a") as file:
        file.writestr("xl/sharedStrings.xml", "")
        file.getinfo("xl/sharedStrings.xml").file_size = 1 << 30
    with pytest.raises(Unclear, match=r"unpacks to 1 GiB.* is 100 MiB; save it as \.csv"):
        read(path)


@pytest.mark.skipif(sys.platform != "linux", reason="needs Landlock")
def test_a_confined_process_reads_a_workbook(tmp_path):
    path = book(tmp_path / "a.xlsx", "")
    (tmp_path / "home").mkdir()
    reach = Reach(read=(path,), write=(str(tmp_path / "home"),))
    assert "2 rows" in "\n".join(ask(CheckData(f"csv:{path}"), reach=reach).lines)


@pytest.mark.parametrize("ending", ["gz", "bz2", "zst", "lz4"])
def test_a_compressed_table_is_read_until_it_unpacks_to_too_much(tmp_path, small_floor, ending):
    path = str(tmp_path / f"a.csv.{ending}")
    for rows in (10, 5000):
        with pyarrow.output_stream(path) as file:
            file.write(b"a,b\n" + (b"1," + b"x" * 500 + b"\n") * rows)
        if rows == 10:
            assert len(read(path)) == 10
    with pytest.raises(Unclear, match=r"200 times its size.*unpack it"):
        read(path)


def test_a_harmless_beginning_does_not_hide_the_rest(tmp_path, small_floor, monkeypatch):
    monkeypatch.setattr(packing, "UNPACKED_BYTES", -1)  # the beginning is over at once
    text = b"a,b\n" + (b"1," + b"x" * 500 + b"\n") * 20_000
    (tmp_path / "a.csv.gz").write_bytes(gzip.compress(text))
    with pytest.raises(Unclear, match="200 times its size"):
        read(str(tmp_path / "a.csv.gz"))


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (lambda: "a;" * 1_000_000 + "b\n", "more than 1,000,000 columns"),
        (lambda: "a,b\n1," + "x" * (4 << 20), "has a line of more than"),
        (lambda: "a,b\n" + f"1,{'x' * 999}\n" * 300 + "2," + "x" * (3 << 20), "quote that is not"),
        (lambda: "a,b\n" + f"1,{'x' * 999}\n" * 300 + "1,2,3\n" * 50_000, "1000 or more lines"),
    ],
)
def test_text_that_is_no_table_is_refused_early(tmp_path, monkeypatch, text, said):
    monkeypatch.setattr(text_form, "MAX_LINE_BYTES", 3 << 20)
    (tmp_path / "a.csv").write_text(text())
    with pytest.raises(Unclear, match=said):
        read(str(tmp_path / "a.csv"))


@pytest.mark.parametrize("preparation", [1, 2])
def test_no_reader_takes_a_table_that_is_larger_than_the_memory(tmp_path, memory, preparation):
    (tmp_path / "a.csv").write_text("a,b,y\n" + "1,2,0\n3,4,1\n" * 500)
    data = job(data={"options": {"target": "y"}, "preparation": preparation}).data
    memory(30_000)
    assert len(dataset.load(data, f"csv:{tmp_path}/a.csv", "", 1).y_train) == 800
    memory(10_000)
    with pytest.raises(LearnerError, match=r"cells need at least 23.4 KiB.*leave out rows"):
        dataset.load(data, f"csv:{tmp_path}/a.csv", "", 1)


def test_the_values_of_categories_count_as_inputs(tmp_path, memory):
    (tmp_path / "a.csv").write_text("a,y\n" + "v1,yes\nv2,no\n" * 500)
    values = [f"v{number}" for number in range(1000)]
    columns = {"a": {"kind": "category", "values": values}, "y": {"kind": "yes/no"}}
    columns["y"]["predict"] = True
    memory(1 << 20)
    with pytest.raises(LearnerError, match="1,000 rows of 1,000 inputs need"):
        dataset.load(job(data={"columns": columns}).data, f"csv:{tmp_path}/a.csv", "", 1)


def test_parquet_is_refused_by_its_footer(tmp_path, monkeypatch, memory):
    path = tmp_path / "a.parquet"
    parquet.write_table(pyarrow.table({"a": numpy.zeros(100_000), "b": numpy.ones(100_000)}), path)
    assert len(read(str(path))) == 100_000
    memory(1 << 20)
    with pytest.raises(Unclear, match=r"cells need at least 1\.5 MiB"):
        read(str(path))
    monkeypatch.setattr(sizes, "PARQUET_CELLS", 1000)
    with pytest.raises(Unclear, match="has 200,000 cells, and the limit"):
        read(str(path))
    monkeypatch.setattr(sizes, "MAX_FOOTER_BYTES", 100)
    with pytest.raises(Unclear, match="larger row groups"):
        read(str(path))


def test_a_text_that_all_rows_of_parquet_have_is_in_memory_once(tmp_path):
    texts = pyarrow.DictionaryArray.from_arrays(numpy.zeros(10_000, numpy.int32), ["x" * 20_000])
    table = pyarrow.table({"a": texts, "b": numpy.ones(10_000)})
    parquet.write_table(table, tmp_path / "a.parquet", store_schema=False)
    _, columns = stored_columns(packing.located(str(tmp_path / "a.parquet")))
    assert sum(column.nbytes for column in columns) < 1 << 20
    assert read(str(tmp_path / "a.parquet")).columns["a"].counts == {"x" * 20_000: 10_000}


def claiming(path, shape, kind="<f8", compression=zipfile.ZIP_STORED, name="x"):
    header = io.BytesIO()
    facts = {"descr": kind, "fortran_order": False, "shape": shape}
    numpy.lib.format.write_array_header_1_0(header, facts)
    with zipfile.ZipFile(path, "w", compression) as file:
        file.writestr(f"{name}.npy", header.getvalue())
    return path


@pytest.mark.parametrize(
    ("facts", "said"),
    [
        ({"shape": (561 << 27,)}, "claims 561 GiB and has 0 bytes"),
        ({"shape": (561 << 27,), "compression": zipfile.ZIP_DEFLATED}, "claims 561 GiB"),
        ({"shape": (10**300, 10**300), "name": "y"}, "claims"),
        ({"shape": (-1, 5)}, "has the shape"),
        ({"shape": (10**12, 0)}, "the limit for a file of"),
        ({"shape": (10**12,), "kind": "<U0", "name": "columns"}, "the limit for a file of"),
        ({"shape": (0,), "compression": zipfile.ZIP_BZIP2}, "compressed in another way"),
    ],
)
def test_an_array_is_refused_by_its_header(tmp_path, facts, said):
    with pytest.raises(LearnerError, match=rf"{said}.*numpy\.savez"):
        archives.read(claiming(tmp_path / "a.npz", **facts))


def test_the_advice_for_large_arrays_works(tmp_path, monkeypatch):
    monkeypatch.setattr(array_headers, "ARRAY_BYTES", 1 << 20)
    arrays = {"x": numpy.zeros((100, 200, 200), numpy.uint8), "y": numpy.arange(100)}
    numpy.savez_compressed(tmp_path / "a.npz", **arrays)
    with pytest.raises(LearnerError, match=r"numpy\.savez instead of savez_compressed"):
        archives.read(tmp_path / "a.npz")
    numpy.savez(tmp_path / "a.npz", **arrays)
    assert archives.read(tmp_path / "a.npz")["x"].shape == (100, 200, 200)


def test_an_archive_with_too_many_parts_is_not_listed(tmp_path):
    with zipfile.ZipFile(tmp_path / "a.npz", "w") as file:
        for number in range(20):
            file.writestr(f"{number:060000}", "")
    with pytest.raises(LearnerError, match="so many parts"):
        archives.read(tmp_path / "a.npz")


@pytest.mark.parametrize(
    ("name", "shape", "options"),
    [
        ("linear", (3, 4, 5), {}),
        ("mlp", (7,), {}),
        ("mlp", (7,), {"hidden": [5, 9]}),
        ("cnn", (3, 11, 8), {}),
        ("convnet", (3, 11, 8), {}),
        ("convnet", (1, 2, 2), {"channels": [5]}),
        ("cnn", (1, 5, 8), {"channels": [2, 3], "hidden": 4}),
    ],
)
def test_the_weights_are_counted_without_making_them(name, shape, options):
    made = networks.BUILT_IN[name](shape, 3, **options)
    assert networks.count_weights(name, shape, 3, options) == sum(
        weight.numel() for weight in made.parameters()
    )


@pytest.mark.parametrize(
    "model",
    [
        {"name": "mlp", "options": {"hidden": [5000] * 1000}},
        {"name": "cnn", "options": {"channels": [10**6, 10**6]}},
    ],
)
def test_a_network_that_is_larger_than_the_memory_is_not_made(memory, model):
    memory(16 << 30)
    with pytest.raises(LearnerError, match=r"weights need at least.*take smaller layers"):
        models.build(job(model=model).model, (1, 8, 8), 10, seed=1)


def test_a_network_of_torchvision_stops_at_the_memory(memory):
    imports.torchvision()
    memory(1 << 20)
    with pytest.raises(LearnerError, match="weights need at least"):
        models.build(job(model={"name": "torchvision:resnet18"}).model, (3, 32, 32), 10, seed=1)
    models.build(job().model, (8,), 10, seed=1)  # the count has ended


@pytest.mark.parametrize(
    "options", [{"peers": 10**9}, {"samples": 10**30}, {"test_samples": [10**9, 1]}]
)
def test_two_moons_have_a_limit(options):
    with pytest.raises(LearnerError, match="20,000,000 samples in all; ask for fewer"):
        dataset.load(job(data={"source": "two-moons", "options": options}).data, "", "", 1)


def test_the_laboratory_refuses_what_its_memory_cannot_hold(memory):
    memory(1 << 20)
    with pytest.raises(LearnerError, match=r"50 peers with 9,610 weights.*partition\.parts"):
        build(job(partition={"parts": 50}))
    with pytest.raises(LearnerError, match="edges of complete with 1,000 peers"):
        Weights(job(gossip={"topology": "complete"}), 1000)
    memory(100_000)
    with pytest.raises(LearnerError, match=r"a batch of 1,437 samples.*training\.batch_size"):
        build(job(partition={"parts": 1}, training={"batch_size": 10_000}))


@pytest.mark.parametrize(
    ("grid", "said"),
    [
        ({f"optimizer.a{n}": [*range(10)] for n in range(30)}, "more than 100,000 runs"),
        ({"a" + ".a" * 5000: [1]}, "32 levels"),
    ],
)
def test_a_grid_has_limits(grid, said):
    with pytest.raises(SchemaError, match=said):
        experiment.specs(experiment.Experiment(grid=grid))


def test_the_header_of_a_model_file_has_a_limit(tmp_path):
    with (tmp_path / "a.safetensors").open("wb") as file:
        file.write((90 << 20).to_bytes(8, "little"))
        file.truncate(100 << 20)
    with pytest.raises(ValueError, match="header of 90 MiB, and the limit is 32 MiB; export"):
        limits.check_model_header(tmp_path / "a.safetensors")


def header(size=0, kind=tarfile.REGTYPE):
    member = tarfile.TarInfo("state.db")
    member.size, member.type = size, kind
    return member.tobuf(tarfile.GNU_FORMAT)


@pytest.mark.parametrize(
    ("contents", "said"),
    [
        (header(1 << 40), "200 times its size"),
        (header() * 1000, "200 times its size"),
        (header(1 << 33, tarfile.GNUTYPE_LONGNAME), "a header has 8 GiB"),
        (header(1 << 33, tarfile.XHDTYPE), "a header has 8 GiB"),
        (header(0, tarfile.GNUTYPE_LONGNAME) * 2000, "cannot be unpacked"),
        (header(1 << 20), "make room"),
    ],
    ids=["large", "many", "name", "attributes", "nested", "disk"],
)
def test_a_backup_is_refused_before_it_writes(tmp_path, small_floor, monkeypatch, contents, said):
    monkeypatch.setattr(backup.shutil, "disk_usage", lambda path: SimpleNamespace(free=1000))
    (tmp_path / "a.tar.gz").write_bytes(gzip.compress(contents))
    with pytest.raises(backup.BackupFailed, match=said):
        backup.restore(tmp_path / "a.tar.gz", tmp_path / "new")
    assert not any((tmp_path / "new").iterdir())
