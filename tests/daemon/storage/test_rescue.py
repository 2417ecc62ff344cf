"""A damaged database: all rows outside the damaged pages are there after the next start."""

import hashlib
import random
import sqlite3
import time

import pytest

from daemon.storage import rescue
from daemon.storage.rescue import damaged_files
from daemon.storage.stale_state import EPSILON_UNKNOWN, STALE_AT
from daemon.storage.store import PrivateSteps, Round, Sent, Store, StoredTicket
from overlay.identity.ids import id_of_key

PAGE = 4096
VERSION = 7
PEERS = [id_of_key(bytes([number])) for number in range(9)]
HASHES = [hashlib.sha256(bytes([number])).hexdigest() for number in range(9)]


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    """A database with several pages in each table, as bytes."""
    path = tmp_path_factory.mktemp("whole") / "state.db"
    store = Store(path, version=VERSION)
    store.put({"peer": PEERS[0], "network": PEERS[1], "port": "7400", "job_offer": "j" * 9000})
    store.put({"port": "7401"})
    store.put_members([(peer, {"peer_id": peer, "chain": "c" * 1500}) for peer in PEERS], [])
    store.put_revocations([(peer, bytes(900)) for peer in PEERS])
    for hashed in HASHES:
        store.add_invitation(StoredTicket(hashed, "member", 3, 1000))
        store.redeem(hashed, PEERS[0])
    store.add_private_steps(PrivateSteps("1-x", 2.0, 0.1, 10))
    for number in range(90):
        store.add_rounds(
            [
                Round(
                    time.time(),
                    "1-x",
                    number,
                    {"loss": number / 7, "weights": dict.fromkeys(PEERS, 0.1)},
                )
            ]
        )
        store.add_sent([Sent(number, PEERS[0], "1-x", "round", 1, 2, 3, 4)])
    store.close()
    return path.read_bytes()


def rows(path):
    """The rows of all tables, without those that a rescue adds."""
    db = sqlite3.connect(path)
    db.text_factory = bytes
    tables = [name for (name,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'table'")]
    found = {t.decode(): set(db.execute(f"SELECT * FROM {t.decode()}")) for t in tables}
    db.close()
    added = (EPSILON_UNKNOWN.encode(), STALE_AT.encode(), rescue.LOST.encode())
    found["meta"] = {row for row in found["meta"] if row[0] not in added}
    return found


def use(store):
    """Read and write all tables, as a daemon does."""
    store.members()
    store.revocations()
    store.private_steps()
    store.sent(0, 1000)
    store.rounds("1-x", since=0, limit=1000)
    store.overview("1-x", 10)
    store.add_rounds([Round(time.time(), "2-y", 1, {})])


@pytest.mark.parametrize(("kind", "every"), [("zeros", 1), ("noise", 4), ("sector", 3)])
def test_one_damaged_page_costs_no_other_page(tmp_path, written, kind, every, monkeypatch):
    monkeypatch.setattr(rescue.os, "fsync", lambda descriptor: None)
    path, rng = tmp_path / "state.db", random.Random(kind)
    path.write_bytes(written)
    whole = rows(path)
    for start in range(0, len(written), every * PAGE):
        damaged = bytearray(written)
        if kind == "sector":
            start += 512 * rng.randrange(8)
        size = 512 if kind == "sector" else PAGE
        damaged[start : start + size] = bytes(size) if kind == "zeros" else rng.randbytes(size)
        for old in tmp_path.iterdir():
            old.unlink()
        path.write_bytes(damaged)
        store = Store(path, version=VERSION)
        use(store)
        lost = store.get(rescue.LOST).split()
        assert store.version == VERSION
        store.close()
        found = rows(path)
        missing = {name: len(whole[name] - found[name]) for name in whole}
        if kind == "sector":  # which may lie inside a revocation; `stored_revocations` reads those
            missing["revocations"] = len(whole["revocations"]) - len(found["revocations"])
        # A page has no more rows than these; without all uses of tickets, no ticket is valid.
        allowed = {"rounds": 6, "members": 2, "sent": 60}
        for name, number in missing.items():
            assert number <= allowed.get(name, 9), (start // PAGE, missing)
            assert not number or name in lost or name in rescue.METRICS, (start // PAGE, missing)
        assert sum(map(bool, missing.values())) <= 2, (start // PAGE, missing)
        if lost:
            (kept,) = damaged_files(tmp_path)
            assert len(kept.read_bytes()) == len(written)


def test_keys_of_several_words_survive_a_damaged_first_page(tmp_path):
    values = {"script runs": "[]", f"record outcome 1-{'f' * 40}": "{}", "job 3f stopped": "yes"}
    path = tmp_path / "state.db"
    store = Store(path)
    store.put(values)
    store.close()
    path.write_bytes(bytes(PAGE) + path.read_bytes()[PAGE:])
    after = Store(path)
    assert {key: after.get(key) for key in values} == values
    after.close()


def test_rows_in_the_write_ahead_log_are_rescued(tmp_path, written):
    running = tmp_path / "running.db"
    running.write_bytes(written)
    store = Store(running)
    store.put({"name": "newest"})
    path = tmp_path / "state.db"
    path.write_bytes(bytes(PAGE) + running.read_bytes()[PAGE:])
    (tmp_path / "state.db-wal").write_bytes((tmp_path / "running.db-wal").read_bytes())
    store.close()
    after = Store(path)
    assert after.get("name") == "newest"
    assert len(after.members()) == len(PEERS)
    after.close()


def test_damage_is_rescued_while_the_daemon_runs(tmp_path, written):
    path = tmp_path / "state.db"
    path.write_bytes(written)
    store = Store(path)
    store._db.execute("PRAGMA cache_size = 1")
    (page,) = store._db.execute(
        "SELECT rootpage FROM sqlite_master WHERE name = 'members'"
    ).fetchone()
    with path.open("r+b") as file:
        file.seek((page - 1) * PAGE)
        file.write(bytes(PAGE))
    assert len(store.members()) == len(PEERS)
    store.put({"name": "later"})
    assert store.get("name") == "later"
    store.close()


def test_a_rescue_that_was_killed_is_completed(tmp_path, written, monkeypatch):
    path = tmp_path / "state.db"
    renames = rescue.os.replace

    class Killed(BaseException):
        pass

    for step in range(4):
        path.write_bytes(bytes(PAGE) + written[PAGE:])
        left = iter(range(step))

        def rename(*names, left=left):
            if next(left, None) is None:
                raise Killed
            renames(*names)

        with monkeypatch.context() as patch:
            patch.setattr(rescue.Path, "replace", rename)
            with pytest.raises(Killed):
                Store(path)
        store = Store(path)
        assert len(store.members()) == len(PEERS)
        store.close()
        for file in tmp_path.iterdir():
            file.unlink()


def test_without_the_steps_of_private_training_it_waits_for_the_owner(tmp_path, written):
    path = tmp_path / "state.db"
    path.write_bytes(written)
    db = sqlite3.connect(path)
    query = "SELECT rootpage FROM sqlite_master WHERE name = ?"
    ((steps,), (members,)) = (
        db.execute(query, (name,)).fetchone() for name in ("private_steps", "members")
    )
    db.close()
    for page, waits in ((members, ""), (steps, "yes")):
        path.write_bytes(written[: (page - 1) * PAGE] + bytes(PAGE) + written[page * PAGE :])
        store = Store(path)
        assert store.get(EPSILON_UNKNOWN) == waits
        store.close()
