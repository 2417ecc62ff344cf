"""State that comes back from a backup, a kept copy or a damaged database is not trusted."""

import json
import sqlite3
import tarfile
import time
from contextlib import closing

import pytest

from cli.gossipd import main
from daemon import catalogue, migration
from daemon.job.posting.spreading import APPROVAL_KEYS, PERMITTED
from daemon.job.state.trust import BLOCKED
from daemon.storage import backup, stale_state
from daemon.storage.job_store import PrefixedStore
from daemon.storage.kept import keep
from daemon.storage.stale_state import EPSILON_UNKNOWN, WITHDRAWAL_UNKNOWN, are_totals_unknown
from daemon.storage.store import Store, StoredTicket
from gossipd_study.totals.approved_records import APPROVED_KEY

TICKET = "a" * 64
JOINED, OTHER = "1" * 16, "2" * 16
GRANTS = (*APPROVAL_KEYS, APPROVED_KEY)
ITEMS = {item.name for item in stale_state.ITEMS}


@pytest.fixture
def folder(tmp_path):
    """A data directory with a ticket, approvals of two jobs, an allowed file and a block."""
    folder = tmp_path / "old"
    folder.mkdir()
    with closing(Store(folder / "state.db", version=migration.VERSION)) as store:
        store.add_invitation(StoredTicket(TICKET, "member", 1, int(time.time()) + 1000))
        for job_store in (store, PrefixedStore(store, JOINED, ())):
            job_store.put(dict.fromkeys(GRANTS, "1-run"))
        terms = {JOINED: {"joined": True}, OTHER: {"joined": False}}
        store.put({catalogue.STORED: json.dumps(terms)})
        store.put({PERMITTED: '["csv:ward.csv"]', BLOCKED: '["mallory"]'})
    return folder


def distrusted_in(folder):
    """Return the items that a daemon in this folder would not trust."""
    with closing(Store(folder / "state.db")) as store:
        stores = (store, PrefixedStore(store, JOINED, (stale_state.STALE_AT,)))
        assert store.get(BLOCKED) == '["mallory"]'
        items = {
            "tickets": not store.invitations(time.time()),
            "approvals": not any(job.get(key) for job in stores for key in GRANTS),
            "code and files": not store.get(PERMITTED),
            "withdrawals": all(job.get(WITHDRAWAL_UNKNOWN) for job in stores),
            "totals": all(map(are_totals_unknown, stores)),
            "ε": store.get(EPSILON_UNKNOWN),
        }
    return {name for name, is_distrusted in items.items() if is_distrusted}


def named_in(output):
    return {line.partition("  ")[0] for line in output.splitlines()} & ITEMS


def archive(folder):
    """Pack every file, tokens and totals too, as earlier releases have packed some of them."""
    file = folder.with_suffix(".tar")
    with tarfile.open(file, "w") as tar:
        for path in sorted(folder.iterdir()):
            tar.add(path, path.name)
    return file


def test_a_restore_distrusts_every_item_and_names_it(folder, tmp_path, capsys):
    assert distrusted_in(folder) == set()
    secrets = ("control.token", "read.token", "tokens.json", f"jobs/{JOINED}/totals/1-run/secret")
    for name in (*secrets, "withdrawal"):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text("text")
    new = tmp_path / "new"
    assert main(["restore", str(archive(folder)), "--data-dir", str(new)]) == 0
    output = capsys.readouterr().out
    assert named_in(output) == ITEMS
    assert "csv:ward.csv" in output
    assert "1 further job" in output
    words = " ".join(output.split())
    assert "Check gossipctl members, and revoke again before you approve" in words
    assert "gossipctl privacy confirm EPSILON" in words
    assert distrusted_in(new) == ITEMS - {"tokens"}
    assert not [name for name in secrets if (new / name).exists()]
    assert (new / "withdrawal").exists()


def test_a_downgrade_distrusts_what_is_in_the_database(folder, capsys):
    keep(folder, migration.VERSION)
    with closing(Store(folder / "state.db")) as store:
        store.set_version(migration.VERSION + 1)
    assert main(["downgrade", "--data-dir", str(folder)]) == 0
    expected = ITEMS - {"withdrawals", "tokens"}  # their files are still the newest ones
    assert named_in(capsys.readouterr().out) == expected
    assert distrusted_in(folder) == expected


@pytest.mark.parametrize(
    ("table", "expected"),
    [("members", set()), ("redeemed", {"tickets"}), ("private_steps", {"ε"})],
)
def test_a_rescue_distrusts_only_what_was_damaged(folder, table, expected):
    with closing(sqlite3.connect(folder / "state.db")) as db:
        (page,) = db.execute(
            "SELECT rootpage FROM sqlite_master WHERE name = ?", [table]
        ).fetchone()
    with (folder / "state.db").open("r+b") as file:
        file.seek((page - 1) * 4096)
        file.write(bytes(4096))
    assert distrusted_in(folder) == expected


def test_a_second_restore_ends_the_approvals_given_after_the_first(folder):
    with closing(sqlite3.connect(folder / "state.db")) as db, db:
        db.executemany(
            "INSERT INTO meta VALUES (?, '100.0')",
            [(stale_state.STALE_AT,), (stale_state.TOTALS_APPROVED,)],
        )
    backup.restore(archive(folder), folder.with_name("new"))
    assert "totals" in distrusted_in(folder.with_name("new"))


def test_a_database_without_tickets_or_with_damaged_values_is_restored(folder):
    with closing(sqlite3.connect(folder / "state.db")) as db, db:
        db.execute("DROP TABLE invitations")
        db.execute("UPDATE meta SET value = '[\"cs' WHERE key = ?", [PERMITTED])
    backup.restore(archive(folder), folder.with_name("new"))
    assert distrusted_in(folder.with_name("new")) == ITEMS - {"tokens"}


def test_an_interrupted_restore_leaves_nothing_trusted(folder, monkeypatch):
    (folder / "identity.pem").write_text("key")
    unpack = backup._unpack

    def fail_after_the_key(tar, member, path):
        unpack(tar, member, path)
        if path.name == "identity.pem":
            raise OSError("the disk is full")

    monkeypatch.setattr(backup, "_unpack", fail_after_the_key)
    with pytest.raises(OSError, match="full"):
        backup.restore(archive(folder), folder.with_name("new"))
    assert distrusted_in(folder.with_name("new")) == ITEMS - {"tokens"}


def test_a_restored_relay_has_no_old_code_and_reads_nothing_about_jobs(tmp_path, capsys):
    folder = tmp_path / "relay"
    (folder / "candidate").mkdir(parents=True)
    (folder / "candidate" / "identity.pem").write_text("key")
    with closing(Store(folder / "state.db")) as store:
        store.put({"profile": "wan"})
    assert main(["restore", str(archive(folder)), "--data-dir", str(tmp_path / "new")]) == 0
    output = capsys.readouterr().out
    assert "gossipd relay --data-dir" in output
    assert not named_in(output)
    assert not (tmp_path / "new" / "candidate").exists()
