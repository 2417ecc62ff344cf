"""A data directory that another version wrote. `written_by_0410fba` is the database (as SQL) and
the newest checkpoint of a daemon of that commit, killed after three rounds of a job that a still
earlier version, which knew fewer settings, had posted. `written_by_49cf045` is the database of a
daemon that trained another peer's job before jobs needed an approval. `written_by_10f101a` is the
directory of a founder, killed in round 8 of a job that it trained with another peer; its keys were
made for this."""

import dataclasses
import shutil
import sqlite3
from pathlib import Path

import pytest

from daemon.identity.credentials import Credentials
from daemon.job.posting.posted_job import run_name
from daemon.job.posting.spreading import read_offer
from daemon.migration import VERSION, DirectoryTooNew, open_store
from daemon.storage.members import MemberKeeper
from daemon.storage.store import Store
from gossipd.system.private import make_private

pytestmark = pytest.mark.gate

WRITTEN = Path(__file__).parent / "written_by_0410fba"
OLD_RUN = "3-e7337bbbc7ac5c08"
RUN_OF_10F101A = "1-3dc7fe31ed30840d"


@pytest.fixture
def old(tmp_path):
    """A data directory of the old daemon."""
    folder = tmp_path / "a"
    folder.mkdir()
    db = sqlite3.connect(folder / "state.db")
    db.executescript((WRITTEN / "state.sql").read_text())
    db.close()
    shutil.copytree(WRITTEN / "checkpoints", folder / "checkpoints")
    return folder


def with_short_rounds(peer):
    """Rounds of 25 steps instead of the 2,500 of the stored job."""

    def shorten(learner):
        trainer = learner._session._trainer
        trainer._training = dataclasses.replace(trainer._training, local_steps=25)

    peer.on_configured = shorten


async def test_after_an_upgrade_the_job_its_metrics_and_its_checkpoint_are_found(old, peers):
    open_store(old).close()
    async with peers() as start:
        one = await start("a", prepare=with_short_rounds)
        posted = one.job.board.posted
        assert (posted.version, posted.job.name) == (3, "moons")
        await one.until(lambda: one.saw("train.resumed"))
        assert one.saw("train.resumed") == [{"round": 3}]
        assert posted.run != OLD_RUN
        rows = one.store.rounds(posted.run, since=0, limit=99)
        assert [row["round"] for row in rows] == [1, 2, 3]
        await one.until(lambda: (one.progress.checkpoint.round or 0) >= 4)
        assert [path.name for path in (old / "checkpoints").iterdir()] == [posted.run]


async def test_a_directory_of_the_release_before_opens_whole(tmp_path, peers):
    folder = tmp_path / "a"
    shutil.copytree(WRITTEN.parent / "written_by_10f101a", folder)
    for key in (folder / "authority.key", folder / "identity.pem"):
        make_private(key)  # git does not keep this
    db = sqlite3.connect(folder / "state.db")
    db.executescript((folder / "state.sql").read_text())
    db.close()
    store = open_store(folder)
    credentials = Credentials(folder)
    assert credentials.is_founder
    assert credentials.peer_id == store.get("peer")
    assert credentials.network == store.get("network")
    assert [member.entry.name for member in MemberKeeper(store).remembered(None)] == ["bob"]
    assert [(one.first_round, one.last_round) for one in store.sent(0, 9)] == [(1, 8)]
    store.close()
    async with peers() as start:
        one = await start("a")
        posted = one.job.board.posted
        assert (posted.run, one.job.board.approval.run) == (RUN_OF_10F101A,) * 2
        await one.until(lambda: one.saw("train.resumed"))
        assert one.saw("train.resumed") == [{"round": 6}]
        rows = one.store.rounds(posted.run, since=0, limit=99)
        assert [row["round"] for row in rows] == list(range(1, 9))
        assert all(row["mixed"] == 1 for row in rows[1:])


def test_a_job_that_was_trained_before_there_were_approvals_has_one(tmp_path):
    db = sqlite3.connect(tmp_path / "state.db")
    db.executescript((WRITTEN.parent / "written_by_49cf045" / "state.sql").read_text())
    db.close()
    store = open_store(tmp_path)
    offer = read_offer(store.get("job_offer"))
    assert store.get("job_own") == ""
    assert store.get("job_approved") == run_name(offer.version, offer.text)
    assert store.private_steps() == store.sent(0, 10) == []
    store.close()


def contents(folder):
    """The runs' names in the database and on disk, and the version."""
    db = sqlite3.connect(folder / "state.db")
    runs = {row[0] for row in db.execute("SELECT job FROM rounds")}
    (version,) = db.execute("PRAGMA user_version").fetchone()
    db.close()
    return runs, {path.name for path in (folder / "checkpoints").iterdir()}, version


@pytest.mark.parametrize("step", ["rename_run", "set_version"])
def test_a_killed_migration_is_completed_at_the_next_start(old, monkeypatch, step):
    def killed(*arguments):
        raise KeyboardInterrupt

    with monkeypatch.context() as patched:
        patched.setattr(Store, step, killed)
        with pytest.raises(KeyboardInterrupt):
            open_store(old)
    assert contents(old)[2] == 0
    for _ in range(2):
        open_store(old).close()
        runs, folders, version = contents(old)
        assert (len(runs), runs, version) == (1, folders, VERSION)
        assert OLD_RUN not in runs


def test_a_new_directory_has_the_current_version(tmp_path):
    open_store(tmp_path).close()
    assert sqlite3.connect(tmp_path / "state.db").execute("PRAGMA user_version").fetchone() == (
        VERSION,
    )


def test_a_run_that_has_the_right_name_is_not_renamed(old):
    open_store(old).close()
    before = contents(old)
    db = sqlite3.connect(old / "state.db")
    db.execute("INSERT INTO rounds (at, job, round, data) VALUES (0, '3-another', 1, '{}')")
    db.execute("PRAGMA user_version = 0")
    db.commit()
    db.close()
    open_store(old).close()
    assert contents(old) == (before[0] | {"3-another"}, *before[1:])


@pytest.mark.parametrize("killed", [False, True])
def test_a_directory_of_a_later_version_is_refused_and_not_changed(old, killed, tmp_path):
    db = sqlite3.connect(old / "state.db")
    db.execute("PRAGMA journal_mode = WAL")
    db.execute(f"PRAGMA user_version = {VERSION + 1}")
    db.commit()
    if killed:  # what was written last is in the write-ahead log only
        shutil.copytree(old, tmp_path / "b")
        old = tmp_path / "b"
        (old / "state.db-shm").unlink()
    else:
        db.close()
    before = {path: path.read_bytes() for path in old.rglob("*") if path.is_file()}
    with pytest.raises(DirectoryTooNew, match="later version of gossipd"):
        open_store(old)
    after = {path: path.read_bytes() for path in old.rglob("*") if path.is_file()}
    assert {path: after.get(path) for path in before} == before
    db.close()
