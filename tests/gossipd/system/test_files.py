"""A file is written whole or not at all, with the same bytes on every system."""

import errno
import os
import sqlite3
import stat
import sys
from contextlib import closing
from pathlib import Path

import pytest

from gossipd.system import files
from gossipd.system.private import is_private

BYTES = b"a\nb\r\n\x1a\0"  # Windows' text mode changes newlines, and ends at Ctrl-Z
only_windows = pytest.mark.skipif(sys.platform != "win32", reason="only Windows holds open files")


@pytest.fixture
def path(tmp_path):
    path = tmp_path / "Größe"
    path.write_bytes(b"old")
    return path


@pytest.mark.parametrize("private", [False, True])
def test_a_whole_write_replaces_the_file_and_what_a_crash_left(path, private):
    path.with_name(f".{path.name}.new").write_bytes(b"torn")
    files.write_whole(path, BYTES, private=private)
    assert path.read_bytes() == BYTES
    assert list(path.parent.iterdir()) == [path]
    assert is_private(path) or not private


def test_a_library_can_write_the_file(path):
    with files.whole_path(path) as unfinished:
        unfinished.write_bytes(BYTES)
        assert path.read_bytes() == b"old"
    assert path.read_bytes() == BYTES


def test_a_failed_write_changes_nothing(path):
    with pytest.raises(TypeError):
        files.write_whole(path, "no bytes")
    assert path.read_bytes() == b"old"
    assert list(path.parent.iterdir()) == [path]


@pytest.mark.parametrize(
    ("sync", "expected"),
    [
        ("nothing", []),
        ("contents", [("file", b"old")]),
        ("name", [("file", b"old"), ("folder", BYTES)]),
    ],
)
def test_contents_are_synced_before_the_rename_and_names_after(path, monkeypatch, sync, expected):
    synced = []
    monkeypatch.setattr(files, "sync_file", lambda _: synced.append(("file", path.read_bytes())))
    monkeypatch.setattr(
        files, "sync_folder", lambda _: synced.append(("folder", path.read_bytes()))
    )
    files.write_whole(path, BYTES, sync=sync)
    assert synced == expected


@pytest.mark.parametrize("is_offered", [True, False])
def test_macos_empties_the_drives_cache_where_it_can(monkeypatch, is_offered):
    fcntl = pytest.importorskip("fcntl")
    calls = []

    def control(descriptor, request):
        calls.append(request)
        if not is_offered:
            raise OSError(errno.ENOTSUP, "not supported")

    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "darwin")
        patch.setattr(fcntl, "F_FULLFSYNC", "full", raising=False)
        patch.setattr(fcntl, "fcntl", control)
        patch.setattr(os, "fsync", lambda _: calls.append("plain"))
        files.sync_file(0)
    assert calls == (["full"] if is_offered else ["full", "plain"])


@pytest.mark.parametrize(
    "change",
    [
        files.remove,
        lambda path: files.remove_tree(path.parent),
        lambda path: files.write_whole(path, BYTES),
    ],
)
def test_a_short_reader_does_not_prevent_a_change(path, monkeypatch, change):
    with path.open("rb") as reader:
        monkeypatch.setattr(files.time, "sleep", lambda _: reader.close())
        change(path)
    assert not path.exists() or path.read_bytes() == BYTES


@only_windows
def test_a_file_that_stays_open_gives_an_error(path, monkeypatch):
    monkeypatch.setattr(files, "RETRY_DELAYS_S", (0, 0))
    with path.open("rb"), pytest.raises(PermissionError):
        files.write_whole(path, BYTES)
    assert list(path.parent.iterdir()) == [path]


def test_a_tree_goes_with_its_read_only_files(tmp_path):
    for number in range(len(files.RETRY_DELAYS_S) + 2):
        (tmp_path / str(number)).touch(stat.S_IREAD)
    files.remove_tree(tmp_path)
    assert not tmp_path.exists()
    files.remove_tree(tmp_path, ignore_errors=True)
    with pytest.raises(FileNotFoundError):
        files.remove_tree(tmp_path)


def test_a_second_name_outlives_the_first(path):
    files.link_or_copy(path, path.with_name("second"))
    files.remove(path)
    assert path.with_name("second").read_bytes() == b"old"


def test_bytes_are_read_and_written_at_offsets(tmp_path):
    descriptor = files.open_no_link(tmp_path / "rows", os.O_RDWR | os.O_CREAT)
    try:
        assert files.write_at(descriptor, BYTES, 4) == len(BYTES)
        assert files.read_at(descriptor, 100, 2) == bytes(2) + BYTES
    finally:
        os.close(descriptor)


def test_trying_a_folder_leaves_nothing(tmp_path):
    files.check_writable(tmp_path)
    assert list(tmp_path.iterdir()) == []
    with pytest.raises(FileNotFoundError):
        files.check_writable(tmp_path / "missing")


def test_a_change_shows_although_the_mtime_was_set_back(path):
    written_ns = path.stat().st_mtime_ns
    os.utime(path, (1e9, 1e9))
    assert files.changed_ns(path, path.stat()) > written_ns - 1e9


def test_a_database_with_any_name_opens_read_only(tmp_path):
    database = tmp_path / "Größe #1 100%.db"
    with closing(sqlite3.connect(database)) as db:
        db.execute("PRAGMA user_version = 7")
    with closing(sqlite3.connect(files.read_only_uri(database), uri=True)) as db:
        assert db.execute("PRAGMA user_version").fetchone() == (7,)
        with pytest.raises(sqlite3.OperationalError, match="readonly"):
            db.execute("PRAGMA user_version = 8")


@pytest.mark.skipif(sys.platform != "win32", reason="only Windows' paths name servers")
def test_a_server_is_part_of_the_uris_path():
    assert files.read_only_uri(Path(r"\\host\share\a.db")) == "file:////host/share/a.db?mode=ro"


@pytest.mark.skipif(sys.platform != "linux", reason="other systems flush in other ways")
def test_a_folder_that_cannot_be_flushed_is_named(tmp_path, monkeypatch, caplog):
    errors = [errno.EIO, errno.EINVAL, errno.EINVAL]

    def refuse(descriptor):
        raise OSError(errors.pop(), "refused")

    monkeypatch.setattr(os, "fsync", refuse)
    monkeypatch.setattr(files, "_unsynced_devices", set())
    files.sync_folder(tmp_path)
    files.sync_folder(tmp_path)
    assert caplog.text.count(f"{tmp_path} refuses to flush a folder") == 1
    with pytest.raises(OSError, match=f"while flushing to the disk.*{tmp_path.name}"):
        files.sync_folder(tmp_path)


def test_a_file_with_gaps_is_written_in_any_order(tmp_path):
    with (tmp_path / "file").open("xb") as file:
        files.allow_gaps(file.fileno())
        file.seek(1 << 20)
        file.write(b"end")
        file.seek(0)
        file.write(b"begin")
    assert (tmp_path / "file").read_bytes() == b"begin".ljust(1 << 20, b"\0") + b"end"
