"""The copy that an update leaves for the version before, and the way back to it."""

import os
import shutil
import sqlite3
import tarfile
import time

import pytest

import daemon.migration as migration
from cli.gossipd import main
from daemon.migration import open_store
from daemon.storage import kept
from daemon.storage.backup import back_up
from daemon.storage.kept import go_back, kept_copies
from daemon.storage.stale_state import EPSILON_UNKNOWN
from daemon.storage.store import Round


@pytest.fixture
def folder(tmp_path):
    """A data directory with two runs."""
    store = open_store(tmp_path)
    store.put({"name": "before"})
    store.add_rounds([Round(time.time(), "1-a", 1, {"loss": 1.0})])
    store.close()
    for run in ("1-a", "2-b"):
        (tmp_path / "checkpoints" / run).mkdir(parents=True)
        checkpoint(tmp_path, run, 1).write_bytes(bytes(10_000))
    return tmp_path


def checkpoint(folder, run, number):
    return folder / "checkpoints" / run / f"checkpoint-{number:08d}.safetensors"


def tree(folder):
    """The checkpoints' paths and contents, and the stored name."""
    files = (path for path in (folder / "checkpoints").rglob("*") if path.is_file())
    db = sqlite3.connect(folder / "state.db")
    (name,) = db.execute("SELECT value FROM meta WHERE key = 'name'").fetchone()
    db.close()
    return {str(path.relative_to(folder)): path.read_bytes() for path in files}, name


@pytest.fixture
def update(monkeypatch):
    """Install the next version, whose conversion renames a run."""

    def convert(store, data_dir):
        store.put({"name": "converted"})
        if (data_dir / "checkpoints" / "1-a").exists():
            (data_dir / "checkpoints" / "1-a").rename(data_dir / "checkpoints" / "1-new")

    monkeypatch.setattr(migration, "_approve_current_run", lambda store: None)
    monkeypatch.setattr(migration, "VERSION", migration.VERSION + 1)
    set_version = migration.Store.set_version

    def last_step(store, version):
        convert(store, store._db._path.parent)
        set_version(store, version)

    monkeypatch.setattr(migration.Store, "set_version", last_step)
    return monkeypatch


def train(folder):
    """What the new version does with the directory."""
    store = open_store(folder)
    store.put({"name": "trained"})
    store.close()
    checkpoint(folder, "1-new", 2).write_bytes(b"new")
    checkpoint(folder, "1-new", 1).unlink()


def test_a_conversion_leaves_a_copy_that_shares_the_checkpoints(folder, update):
    before = tree(folder)
    open_store(folder).close()
    (copy,) = kept_copies(folder)
    assert (copy.version, tree(copy.folder)) == (migration.VERSION - 1, before)
    assert tree(folder) != before
    database = (copy.folder / "state.db").stat().st_size
    assert copy.size_bytes() == database
    checkpoint(folder, "1-new", 1).unlink()
    assert copy.size_bytes() == database + 10_000
    open_store(folder).close()
    assert kept_copies(folder) == [copy]


def test_a_new_directory_leaves_no_copy(tmp_path):
    open_store(tmp_path).close()
    assert kept_copies(tmp_path) == []


def test_after_going_back_all_is_as_before_the_update(folder, update, capsys):
    before = tree(folder)
    train(folder)
    converted = tree(folder)
    assert main(["downgrade", "--data-dir", str(folder)]) == 0
    assert f"state.db.version-{migration.VERSION}" in capsys.readouterr().out
    assert tree(folder) == before
    update.undo()
    store = open_store(folder)
    assert store.get("name") == "before"
    assert [row["loss"] for row in store.rounds("1-a", since=0, limit=9)] == [1.0]
    assert store.get(EPSILON_UNKNOWN) == "yes"  # private steps since the update are not known
    store.close()
    (copy,) = kept_copies(folder)
    assert tree(copy.folder) == converted
    assert main(["downgrade", "--data-dir", str(folder)]) == 1
    assert "no update has converted it" in capsys.readouterr().err


def test_a_second_update_keeps_the_newest_data(folder, update):
    open_store(folder).close()
    go_back(folder)
    db = sqlite3.connect(folder / "state.db")
    db.execute("UPDATE meta SET value = 'later' WHERE key = 'name'")
    db.commit()
    db.close()
    open_store(folder).close()
    assert tree(kept_copies(folder)[-1].folder)[1] == "later"


@pytest.mark.parametrize("is_in_copy", [True, False], ids=["a copy of today", "one of 0.5.0"])
def test_added_jobs_go_back_too(folder, update, is_in_copy):
    before = checkpoint(folder / "jobs" / "old", "1-c", 1)
    later = {checkpoint(folder / "jobs" / job, "1-c", 2) for job in ("old", "new")}
    before.parent.mkdir(parents=True)
    before.touch()
    train(folder)
    before.unlink()
    for file in later:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch()
    if not is_in_copy:
        shutil.rmtree(kept_copies(folder)[0].folder / "jobs")
    go_back(folder)
    assert set(folder.glob("jobs/**/*.safetensors")) == ({before} if is_in_copy else later)
    assert all((kept_copies(folder)[0].folder / f.relative_to(folder)).exists() for f in later)


class Killed(BaseException):
    pass


CALLS = (
    (os, "link"),
    (kept.shutil, "rmtree"),
    (kept.shutil, "copyfile"),
    (kept.Path, "rename"),
    (kept.Path, "replace"),
    (kept.Path, "unlink"),
    (kept.files, "sync_folder"),
    (migration.Store, "put"),
)


def killed_at(patch, step):
    """End the process before its `step`-th change of the disk."""
    left = iter(range(step))

    def wrap(call):
        def wrapped(*arguments, **options):
            if next(left, None) is None:
                raise Killed
            return call(*arguments, **options)

        return wrapped

    for place, name in CALLS:
        patch.setattr(place, name, wrap(getattr(place, name)))


def test_a_conversion_that_is_killed_at_any_step_loses_nothing(folder, update):
    before = tree(folder)
    for step in range(100):
        with update.context() as patch:
            killed_at(patch, step)
            try:
                open_store(folder).close()
            except Killed:
                continue
        break
    assert 5 < step < 100
    (copy,) = kept_copies(folder)
    assert tree(copy.folder) == before
    assert tree(folder)[1] == "converted"


@pytest.mark.parametrize("step", range(20))
def test_going_back_can_be_killed_and_repeated(folder, update, step):
    before = tree(folder)
    train(folder)
    with update.context() as patch:
        killed_at(patch, step)
        try:
            go_back(folder)
        except Killed:
            found = tree(folder)  # of one version or the other, with all its checkpoints
            assert found[1] in ("trained", "before")
            assert (before if found[1] == "before" else ({}, ""))[0].items() <= found[0].items()
    go_back(folder)
    assert tree(folder) == before


def test_without_hard_links_checkpoints_are_copied(folder, update, monkeypatch):
    def refused(*arguments):
        raise OSError(1, "Operation not permitted")

    monkeypatch.setattr(os, "link", refused)
    before = tree(folder)
    open_store(folder).close()
    assert tree(kept_copies(folder)[0].folder) == before


def test_a_directory_that_cannot_be_copied_is_not_converted(folder, update, monkeypatch):
    def full(*arguments, **options):
        raise OSError(28, "No space left on device")

    before = tree(folder)
    with monkeypatch.context() as patch:
        patch.setattr(kept.Path, "mkdir", full)
        with pytest.raises(migration.StoreFull, match="free some space"):
            open_store(folder)
    assert tree(folder) == before
    open_store(folder).close()


def test_a_backup_leaves_kept_copies_out(folder, update, tmp_path_factory):
    open_store(folder).close()
    file = tmp_path_factory.mktemp("backup") / "a.tar"
    back_up(folder, file)
    with tarfile.open(file) as tar:
        assert not [name for name in tar.getnames() if "version" in name]
