"""Copies of a data directory."""

import gzip
import io
import os
import tarfile
from types import SimpleNamespace

import pytest

from cli.gossipd import main
from daemon.storage.backup import BackupFailed, back_up, restore
from daemon.storage.stale_state import EPSILON_UNKNOWN
from daemon.storage.store import Store
from gossipd.system.private import is_private

CHECKPOINT = "checkpoints/1-0123456789abcdef/7.safetensors"


@pytest.fixture
def data_dir(tmp_path):
    """A directory whose daemon runs: its database has changes that are only in the WAL."""
    folder = tmp_path / "alice"
    (folder / CHECKPOINT).parent.mkdir(parents=True)
    (folder / CHECKPOINT).write_bytes(b"weights")
    (folder / "identity.pem").write_text("secret")
    (folder / "identity.pem").chmod(0o600)
    for left_out in (
        "lock",
        "learner.log",
        "learner.log.1",
        "datasets/MNIST/raw/images",
        "features/a/b.db",
    ):
        (folder / left_out).parent.mkdir(parents=True, exist_ok=True)
        (folder / left_out).write_text("123")
    store = Store(folder / "state.db")
    store.put({"name": "alice"})
    yield folder
    store.close()


def test_a_copy_has_whole_bases_and_no_unfinished_ones(data_dir, tmp_path):
    for folder in ("ab", "cd.partial", "cd.hub/hub", ".taking-1/base"):
        (data_dir / "bases" / folder).mkdir(parents=True)
        (data_dir / "bases" / folder / "config.json").write_text("{}")
    back_up(data_dir, tmp_path / "copy.tar")
    restore(tmp_path / "copy.tar", tmp_path / "new")
    assert [path.name for path in (tmp_path / "new" / "bases").iterdir()] == ["ab"]
    assert (tmp_path / "new" / "bases" / "ab" / "config.json").read_text() == "{}"


@pytest.mark.parametrize("job", ["", "jobs/0123"])
def test_a_copy_has_personal_tensors_and_says_so(data_dir, tmp_path, capsys, job):
    def output_of_backup(name):
        assert main(["backup", str(tmp_path / name), "--data-dir", str(data_dir)]) == 0
        return capsys.readouterr().out

    assert "personal" not in output_of_backup("before.tar").partition("It contains")[2]
    head = (data_dir / job / CHECKPOINT).with_name("personal") / "last.safetensors"
    head.parent.mkdir(parents=True)
    head.write_bytes(b"head")
    assert "contains your script's personal tensors" in output_of_backup("copy.tar")
    restore(tmp_path / "copy.tar", tmp_path / "new")
    assert (tmp_path / "new" / head.relative_to(data_dir)).read_bytes() == b"head"


def test_a_copy_has_all_that_makes_the_peer(data_dir, tmp_path):
    size = back_up(data_dir, tmp_path / "copy.tar")
    assert size == (tmp_path / "copy.tar").stat().st_size
    assert is_private(tmp_path / "copy.tar")
    restore(tmp_path / "copy.tar", tmp_path / "new" / "alice")
    copy = tmp_path / "new" / "alice"
    assert (copy / CHECKPOINT).read_bytes() == b"weights"
    assert (copy / "identity.pem").read_text() == "secret"
    assert is_private(copy)
    assert is_private(copy / "identity.pem")
    kept = {path.relative_to(copy).as_posix() for path in copy.rglob("*") if path.is_file()}
    assert kept == {CHECKPOINT, "identity.pem", "state.db", "audit.jsonl", "audit.head"}
    store = Store(copy / "state.db")
    assert store.get("name") == "alice"
    assert store.get(EPSILON_UNKNOWN) == "yes"  # private training asks what was spent since
    store.close()


def test_nothing_is_overwritten(data_dir, tmp_path):
    back_up(data_dir, tmp_path / "copy.tar")
    with pytest.raises(BackupFailed, match="exists already"):
        back_up(data_dir, tmp_path / "copy.tar")
    with pytest.raises(BackupFailed, match="is not empty"):
        restore(tmp_path / "copy.tar", data_dir)


def test_a_failed_copy_leaves_nothing(data_dir, tmp_path, monkeypatch):
    monkeypatch.setattr(tarfile.TarFile, "add", lambda *_: (_ for _ in ()).throw(OSError("full")))
    with pytest.raises(OSError, match="full"):
        back_up(data_dir, tmp_path / "copy.tar")
    assert not list(tmp_path.glob("copy.tar*"))


def test_other_directories_and_files_are_refused(tmp_path):
    (tmp_path / "notes").mkdir()
    with pytest.raises(BackupFailed, match="no data directory"):
        back_up(tmp_path / "notes", tmp_path / "copy.tar")
    (tmp_path / "text.tar").write_text("a letter")
    with pytest.raises(BackupFailed, match="cannot be unpacked"):
        restore(tmp_path / "text.tar", tmp_path / "new")


@pytest.fixture
def added(data_dir, tmp_path):
    """added(name, kind) makes a copy with one more member."""

    def add(name, kind=tarfile.REGTYPE):
        back_up(data_dir, tmp_path / "copy.tar")
        with tarfile.open(tmp_path / "copy.tar", "a") as tar:
            member = tarfile.TarInfo(name)
            member.type, member.linkname = kind, "state.db"
            member.size = 1 if kind == tarfile.REGTYPE else 0
            tar.addfile(member, io.BytesIO(b"x"))
        return tmp_path / "copy.tar"

    return add


@pytest.mark.parametrize("name", ["../evil", "a/../../evil", "{0}/evil"])
def test_a_copy_from_elsewhere_writes_nothing_outside(added, tmp_path, name):
    copy = added(name.format(tmp_path))
    with pytest.raises(BackupFailed, match="outside the directory"):
        restore(copy, tmp_path / "new")
    assert not (tmp_path / "evil").exists()


@pytest.mark.parametrize(
    "kind", [tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.FIFOTYPE, tarfile.CHRTYPE]
)
def test_a_copy_from_elsewhere_makes_no_links_and_devices(added, tmp_path, kind):
    copy = added("odd", kind)
    with pytest.raises(BackupFailed, match="'odd' is a link, a device"):
        restore(copy, tmp_path / "new")
    assert not os.path.lexists(tmp_path / "new" / "odd")


def test_a_copy_is_unpacked_without_extraction_filters(data_dir, tmp_path, monkeypatch):
    """Python 3.11.0 to 3.11.3, which Debian 12 has, know none."""
    extract_all = tarfile.TarFile.extractall

    def older(self, path=".", members=None, *, numeric_owner=False):
        extract_all(self, path, members, numeric_owner=numeric_owner)

    monkeypatch.setattr(tarfile.TarFile, "extractall", older)
    back_up(data_dir, tmp_path / "copy.tar")
    restore(tmp_path / "copy.tar", tmp_path / "new")
    assert (tmp_path / "new" / CHECKPOINT).read_bytes() == b"weights"


def test_half_a_copy_is_refused_also_if_it_was_compressed(data_dir, tmp_path):
    back_up(data_dir, tmp_path / "copy.tar")
    copy = (tmp_path / "copy.tar").read_bytes()
    for number, data in enumerate((copy, gzip.compress(copy))):
        (tmp_path / "half").write_bytes(data[: len(data) // 2])
        with pytest.raises(BackupFailed, match="half cannot be unpacked"):
            restore(tmp_path / "half", tmp_path / str(number))


@pytest.mark.posix("links need special rights on Windows")
def test_a_linked_file_is_copied_as_a_file(data_dir, tmp_path):
    (data_dir / "identity.pem").rename(tmp_path / "identity.pem")
    (data_dir / "identity.pem").symlink_to(tmp_path / "identity.pem")
    back_up(data_dir, tmp_path / "copy.tar")
    restore(tmp_path / "copy.tar", tmp_path / "new")
    assert not (tmp_path / "new" / "identity.pem").is_symlink()
    assert (tmp_path / "new" / "identity.pem").read_text() == "secret"


def test_a_damaged_database_is_named(tmp_path):
    (tmp_path / "alice").mkdir()
    (tmp_path / "alice" / "state.db").write_bytes(b"nonsense" * 1000)
    with pytest.raises(BackupFailed, match=r"cannot copy .*state\.db: file is not a database"):
        back_up(tmp_path / "alice", tmp_path / "copy.tar")
    with tarfile.open(tmp_path / "copy.tar", "w") as tar:
        tar.add(tmp_path / "alice" / "state.db", "state.db")
    with pytest.raises(BackupFailed, match="cannot be unpacked: file is not a database"):
        restore(tmp_path / "copy.tar", tmp_path / "new")


def test_another_archive_is_not_unpacked(data_dir, tmp_path):
    with tarfile.open(tmp_path / "other.tar", "w") as tar:
        tar.add(data_dir / CHECKPOINT, "weights")
    with pytest.raises(BackupFailed, match="is no copy of a data directory"):
        restore(tmp_path / "other.tar", tmp_path / "new")
    assert not any((tmp_path / "new").iterdir())


def test_a_copy_that_would_fill_the_disk_is_not_unpacked(data_dir, tmp_path, monkeypatch):
    back_up(data_dir, tmp_path / "copy.tar")
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=100))
    with pytest.raises(BackupFailed, match="make room"):
        restore(tmp_path / "copy.tar", tmp_path / "new")
    assert not any((tmp_path / "new").iterdir())


def test_a_copy_has_the_owners_script_but_no_address_for_scripts(data_dir, tmp_path):
    for name in ("slurm.script", "control.script", "control.0123abcd.script"):
        (data_dir / name).touch()
    back_up(data_dir, tmp_path / "copy.tar")
    restore(tmp_path / "copy.tar", tmp_path / "new")
    assert [path.name for path in (tmp_path / "new").glob("*.script")] == ["slurm.script"]
