"""A comparison leaves the user's files alone, also if compiled code or another program writes."""

import errno
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from cli import gossipd
from cli.local import comparison
from gossipd.trial import changes, folders
from gossipd.trial.changes import Change
from gossipd.trial.folders import ComparisonFiles, Mirrors
from gossipd.trial.mirror import MAX_COPIED_BYTES, SMALL_BYTES, Mirror, files_in
from learner.sandbox import file_changes
from learner.sandbox.file_changes import CannotWatch, watched
from tests.learner.lab_scripts.test_files import TRAIN, compare

pytestmark = [pytest.mark.cold, pytest.mark.posix("links need a privilege")]
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux can hold a call")

MINE = b"mine" * SMALL_BYTES


@pytest.fixture
def project(tmp_path, monkeypatch):
    for folder in ("home/project", "home/beside", "temporary"):
        (tmp_path / folder).mkdir(parents=True)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "temporary"))
    monkeypatch.chdir(tmp_path / "home/project")
    return Path.cwd()


def mirrors_of(files, project, count):
    mirrors = Mirrors(files.root, project, project / "train.py")
    mirrors.begin_run("alone")
    return [mirrors.add(owner).place_of(project) for owner in range(count)]


def run_watched(command, folder, prepare):
    def start():
        return subprocess.Popen(command, shell=True, cwd=folder, stderr=subprocess.PIPE, text=True)

    with watched(start, prepare) as process, process:
        return process.stderr.read()


def snapshot(folder):
    return {
        path: (path.lstat().st_mode, path.lstat().st_mtime_ns, path.is_file() and path.read_bytes())
        for path in folder.rglob("*")
    }


@on_linux
@pytest.mark.parametrize(
    "command",
    [
        "echo new > large && test $(cat large) = new",
        "echo new >> large && test $(head -c 4 large) = mine",
        "echo new 1<> large",
        "truncate -s 1 large",
        "touch large; chmod 600 large",
        "ln large second && echo new > second",
        "sed -i s/mine/new/ ../beside/large",
        "echo new > ../beside/new; mkdir ../beside/folder; ln -s new ../beside/link",
        "mv ../beside/large ../beside/moved",
        "rm ../beside/large && rmdir ../beside",
        "cp large ../beside/large",
    ],
)
def test_another_program_changes_only_its_mirror(project, command):
    for name in ("large", "../beside/large"):
        Path(name).write_bytes(MINE)
    before = snapshot(project.parent)
    files = ComparisonFiles()
    (own,) = mirrors_of(files, project, 1)
    assert run_watched(f"({command}) || echo failed >&2", own, files.before_change) == ""
    assert snapshot(project.parent) == before


@on_linux
def test_a_change_that_cannot_be_prepared_fails_and_this_process_is_not_watched(project):
    def refuse(path, change):
        raise OSError(errno.ENOSPC, "full")

    Path("file").write_text("mine")
    assert "No space left" in run_watched("cat file >&2; echo new > file", project, refuse)
    assert Path("file").read_text() == "mine"
    Path("file").write_text("changed here")


@on_linux
def test_a_system_that_hides_the_paths_is_not_trusted_to_watch(project, monkeypatch):
    read = file_changes._read

    def read_only_own(thread, address, size):
        if not Path(f"/proc/self/task/{thread}").exists():
            raise PermissionError(errno.EACCES, "Permission denied")
        return read(thread, address, size)

    monkeypatch.setattr(file_changes, "_read", read_only_own)
    with pytest.raises(CannotWatch):
        run_watched("touch started", project, print)
    assert not Path("started").exists()


@on_linux
def test_cuda_keeps_the_right_to_create_its_device(project, monkeypatch):
    monkeypatch.setattr(file_changes, "NVIDIA_DRIVER", project)
    monkeypatch.setattr(file_changes, "CUDA_DEVICE", project / "device")
    with pytest.raises(CannotWatch):
        run_watched("true", project, print)
    Path("device").touch()
    assert run_watched("true", project, print) == ""


LIBRARIES = """
import os, pyarrow, pyarrow.parquet, tokenizers, torch
torch.export.save(torch.export.export(torch.nn.Linear(2, 1), (torch.ones(2),)), "model.pt2")
tokenizers.Tokenizer(tokenizers.models.BPE()).save("tokenizer.json")
def save():
    table = pyarrow.table({"a": [1]})
    pyarrow.parquet.write_table(table, "../beside/table")
    assert pyarrow.parquet.read_table("../beside/table") == table
    pyarrow.parquet.write_table(table, os.environ["ABSOLUTE"])
"""


@on_linux
def test_libraries_write_into_the_mirror_and_an_absolute_path_gets_a_copy(
    project, capsys, monkeypatch
):
    pytest.importorskip("tokenizers")
    safe = ["model.pt2", "tokenizer.json", "../beside/table"]
    for name in [*safe, "absolute"]:
        Path(name).write_bytes(MINE)
    monkeypatch.setenv("ABSOLUTE", str(project / "absolute"))
    notes = compare(LIBRARIES + TRAIN, capsys)["notes"]
    assert [name for name in safe if Path(name).read_bytes() != MINE] == []
    assert_only_copy_is_of("absolute", project, notes)


def assert_only_copy_is_of(name, project, notes):
    (kept,) = Path(tempfile.gettempdir()).glob("gossipd-compare-*/originals")
    (copy,) = files_in(kept)
    assert (copy, copy.read_bytes() == MINE) == (Mirror(kept).place_of(project / name), True)
    assert [note for note in notes if f"changed or deleted {name}," in note and str(copy) in note]


def test_a_system_that_cannot_watch_keeps_copies_beforehand(project, capsys, monkeypatch):
    def cannot_watch(start, prepare):
        raise CannotWatch

    monkeypatch.setattr(comparison, "watched", cannot_watch)
    for name in ("written", "untouched"):
        Path(name).write_bytes(MINE)
    os.utime("written", (1, 1))
    script = "import os\ndef save():\n    os.system('echo new > written')\n"
    assert_only_copy_is_of("written", project, compare(script + TRAIN, capsys)["notes"])


def test_files_that_are_too_large_for_a_copy_are_named(project, monkeypatch):
    monkeypatch.setattr(folders, "MAX_PRECAUTION_BYTES", 10)
    Path("small").write_text("mine")
    Path("huge").write_bytes(MINE)
    files = ComparisonFiles()
    assert "no copy of huge." in files.keep_copies()
    assert files.end() == []
    assert not files.root.exists()


def test_all_owners_read_a_memory_map_from_one_copy(project, capsys):
    with open("tokens.bin", "wb") as file:
        file.truncate(MAX_COPIED_BYTES + 1)
    script = """
import numpy, os, sys
tokens = numpy.memmap("tokens.bin")
def save():
    assert not tokens.any()
    print(os.stat("tokens.bin").st_ino, os.path.realpath("tokens.bin"), file=open(sys.argv[1], "a"))
"""
    log = project.parent / "log"
    notes = compare(script + TRAIN, capsys, str(log))["notes"]
    lines = log.read_text().splitlines()
    assert (len(lines), len(set(lines))) == (8, 1)
    assert not [note for note in notes if "tokens.bin" in note]
    assert not list(Path(tempfile.gettempdir()).glob("gossipd-compare-*"))


def test_after_a_write_into_a_shared_copy_later_owners_get_their_own(project, monkeypatch):
    monkeypatch.setattr(changes, "MAX_COPIED_BYTES", 1)
    Path("map").write_bytes(MINE)
    os.utime("map", (1, 1))
    Path("last").symlink_to("map")
    files = ComparisonFiles()
    first, second = mirrors_of(files, project, 2)
    files.before_change(first / "last", Change.UPDATE)
    with open(first / "last", "r+b") as file:
        file.write(b"new!")
    for own in (first, second):
        files.before_change(own / "map", Change.UPDATE)
    starts = [(folder / "map").read_bytes()[:4] for folder in (first, second, project)]
    assert starts == [b"new!", b"mine", b"mine"]
    assert files.end()[0].startswith("a script has written into a copy of map that")


@pytest.mark.parametrize("name", [".ckpt/best.pt", ".cache/best.pt", "../beside/.ckpt/best.pt"])
def test_a_file_in_a_hidden_folder_gets_a_copy(project, name):
    file = (project / name).resolve()
    file.parent.mkdir()
    file.write_bytes(MINE)
    os.utime(file, (1, 1))
    files = ComparisonFiles()
    files.before_change(file, Change.OVERWRITE)
    file.write_text("new")
    notes = files.end()
    (copy,) = files_in(files.root)
    assert copy.read_bytes() == MINE
    assert str(copy) in notes[0]
    assert (f"changed meanwhile: {name}" in notes[-1]) == file.is_relative_to(project)


def test_copies_beforehand_include_hidden_folders_but_not_version_control(project):
    for name in (".ckpt", ".git"):
        Path(name).mkdir()
        Path(name, "file").write_bytes(MINE)
        os.utime(Path(name, "file"), (1, 1))
    files = ComparisonFiles()
    files.keep_copies()
    assert [copy.parent.name for copy in files_in(files.root)] == [".ckpt"]


@pytest.mark.parametrize("is_too_large", [False, True])
def test_a_memory_map_outside_the_mirror_gets_a_copy_or_a_note(project, monkeypatch, is_too_large):
    if is_too_large:
        monkeypatch.setattr(changes, "MAX_UNSURE_BYTES", 3)
    file = project.parent / "beside/map"
    file.write_text("mine")
    os.utime(file, (1, 1))
    files = ComparisonFiles()
    files.before_change(file, Change.UPDATE)
    file.write_text("new!")
    os.utime(file, (1, 1))  # a write to a map may leave the time as it is
    (note,) = files.end()
    assert str(file) in note
    assert ("too large to keep a copy" in note) == is_too_large
    assert [copy.read_text() for copy in files_in(files.root)] == ([] if is_too_large else ["mine"])


def test_a_changed_file_without_a_copy_is_named_as_such(project):
    Path("file").write_text("mine")
    files = ComparisonFiles()
    Path("file").write_text("changed")
    assert files.end()[0].endswith("; gossipd has no earlier copy of file")


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        (["train.py"], "name its python before the script"),
        ([sys.executable, "-u", "train.py"], "cannot pass options to Python"),
    ],
)
def test_a_comparison_that_cannot_start_gives_the_next_step(project, capsys, words, advice):
    Path("train.py").write_text("import not_installed_here")
    assert gossipd.main(["local", "--compare", *words]) != 0
    assert advice in capsys.readouterr().err
