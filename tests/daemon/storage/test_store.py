import dataclasses
import sqlite3
import threading
import time

import pytest
import trio
import trio.testing

import daemon.storage.store as store_module
from daemon.storage.sent import SentLog
from daemon.storage.store import (
    PrivateSteps,
    Round,
    Sent,
    Store,
    StoredTicket,
    StoreFailed,
    StoreFull,
)


@pytest.fixture
def store(tmp_path):
    store = Store(tmp_path / "state.db")
    yield store
    store.close()


@pytest.fixture
def fill(store):
    """Prevent the database from growing."""

    def make():
        (pages,) = store._db.execute("PRAGMA page_count").fetchone()
        store._db.execute(f"PRAGMA max_page_count = {pages}")

    return make


def test_values_are_stored_and_replaced(store):
    assert store.get("peer") == ""
    assert store.get("peer", "nobody") == "nobody"
    store.put({"peer": "a", "network": "n"})
    store.put({"peer": "b"})
    assert [store.get("peer"), store.get("network")] == ["b", "n"]


def test_values_are_stored_atomically(store):
    store.put({"a": "old"})
    with pytest.raises(StoreFailed):
        store.put({"a": "new", "b": None})
    assert [store.get("a"), store.get("b", "absent")] == ["old", "absent"]
    store.put({"b": "fine"})
    assert store.get("b") == "fine"


def test_members_are_remembered_changed_and_forgotten(store):
    store.put_members([("b", {"n": 1}), ("a", {"n": 2})], [])
    assert store.members() == [{"n": 2}, {"n": 1}]
    store.put_members([("a", {"n": 3})], ["b", "stranger"])
    assert store.members() == [{"n": 3}]


def test_rounds_are_found_by_job_and_number(store):
    for number in range(1, 6):
        store.add_rounds([Round(time.time(), "1-x", number, {"loss": number / 10})])
    store.add_rounds([Round(time.time(), "2-y", 1, {"loss": 9.0})])
    numbers = [row["round"] for row in store.rounds("1-x", since=2, limit=3)]
    assert numbers == [3, 4, 5]
    (row,) = store.rounds("2-y", since=0, limit=10)
    assert (row["round"], row["loss"]) == (1, 9.0)
    assert row["at"] > 0
    assert store.rounds("3-z", since=0, limit=10) == []


# Tickets and revocations.


def test_a_ticket_is_found_by_its_hash(store):
    ticket = StoredTicket("h1", "issuer", 3, 1000)
    store.add_invitation(ticket)
    assert store.invitation("h1") == ticket
    assert store.invitation("h2") is None
    with pytest.raises(StoreFailed):
        store.add_invitation(ticket)


def test_a_tickets_uses_are_limited_and_the_same_peer_can_repeat_its_use(store):
    store.add_invitation(StoredTicket("h1", "member", 2, 1000))
    store.add_invitation(StoredTicket("h2", "member", 1, 1000))
    assert [store.redeem("h1", peer) for peer in "aabbc"] == [True, True, True, True, False]
    assert store.redeem("h1", "a")
    assert store.redeem("h2", "c")
    assert not store.redeem("h3", "a")


def test_uses_are_counted_across_threads_and_restarts(tmp_path):
    store, admitted = Store(tmp_path / "state.db"), []
    store.add_invitation(StoredTicket("h", "member", 5, 1000))

    def redeem(number):
        if store.redeem("h", f"p{number}"):
            admitted.append(number)

    threads = [threading.Thread(target=redeem, args=(number,)) for number in range(20)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert len(admitted) == 5
    store.close()
    again = Store(tmp_path / "state.db")
    assert not again.redeem("h", "late")
    assert again.redeem("h", f"p{admitted[0]}")
    again.close()


def test_the_oldest_tickets_are_deleted_with_their_uses(store, monkeypatch):
    monkeypatch.setattr("daemon.storage.store.MAX_INVITATIONS", 2)
    store.add_invitation(StoredTicket("old", "member", 1, 99))
    store.add_invitation(StoredTicket("new", "member", 1, 1))
    assert store.redeem("old", "a")
    assert store.redeem("new", "a")
    store.add_invitation(StoredTicket("newest", "member", 1, 2))
    assert store.invitation("old") is None
    assert not store.redeem("new", "b")
    store.add_invitation(StoredTicket("old", "member", 1, 500))
    assert store.redeem("old", "b")


def test_revocations_keep_their_order(store):
    store.put_revocations([("b", b"first"), ("a", b"second")])
    store.put_revocations([("c", b"third")])
    assert store.revocations() == [b"first", b"second", b"third"]


def test_forgetting_a_network_deletes_only_its_rows(store):
    store.put({"name": "me"})
    store.add_rounds([Round(time.time(), "1-x", 1, {"loss": 0.5})])
    store.put_members([("a", {"n": 1})], [])
    store.add_invitation(StoredTicket("h", "member", 1, 1000))
    store.redeem("h", "a")
    store.put_revocations([("b", b"out")])
    store.forget_network()
    assert (store.members(), store.revocations(), store.invitation("h")) == ([], [], None)
    assert store.get("name") == "me"
    assert len(store.rounds("1-x", since=0, limit=10)) == 1


def test_with_a_full_disk_no_ticket_is_redeemed(store, fill):
    store.add_invitation(StoredTicket("h", "member", 10_000, 1000))
    fill()

    def redeem_all():
        for number in range(2000):
            store.redeem("h", f"{number:052}")

    with pytest.raises(StoreFull):
        redeem_all()


def test_all_data_survives_a_restart(tmp_path):
    first = Store(tmp_path / "state.db")
    first.put({"peer": "a"})
    first.put_members([("b", {"n": 1})], [])
    first.add_rounds([Round(time.time(), "1-x", 1, {"loss": 0.5})])
    first.close()
    second = Store(tmp_path / "state.db")
    assert second.get("peer") == "a"
    assert second.members() == [{"n": 1}]
    assert len(second.rounds("1-x", since=0, limit=10)) == 1
    second.close()


def test_a_completed_write_is_visible_to_another_process(store, tmp_path):
    store.put({"peer": "a"})
    other = sqlite3.connect(tmp_path / "state.db")
    assert other.execute("SELECT value FROM meta WHERE key = 'peer'").fetchone() == ("a",)
    other.close()


@pytest.mark.parametrize(
    "write",
    [
        lambda store: store.put({"peer": "new", "big": "x" * 100_000}),
        lambda store: store.put_members([("c", {"big": "x" * 100_000})], []),
        lambda store: store.add_rounds([Round(time.time(), "1-x", 2, {"big": "x" * 100_000})]),
    ],
)
def test_a_full_disk_raises_store_full_and_changes_nothing(store, fill, write):
    store.put({"peer": "old"})
    store.add_rounds([Round(time.time(), "1-x", 1, {})])
    fill()
    with pytest.raises(StoreFull, match="no space left"):
        write(store)
    assert store.get("peer") == "old"
    assert store.members() == []
    assert [row["round"] for row in store.rounds("1-x", since=0, limit=9)] == [1]
    store._db.execute("PRAGMA max_page_count = 100000")
    write(store)


def test_several_threads_may_write(store):
    def write(name):
        for number in range(20):
            store.put({f"{name}-{number}": "x"})

    threads = [threading.Thread(target=write, args=(name,)) for name in "abc"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(10)
    assert all(store.get(f"{name}-{number}") == "x" for name in "abc" for number in range(20))


async def test_in_thread_returns_the_result(store):
    await store.in_thread(store.put, {"a": "b"})
    assert await store.in_thread(store.get, "a") == "b"


def test_a_locked_database_fails_the_write_and_works_later(tmp_path):
    store = Store(tmp_path / "state.db")
    store._db.execute("PRAGMA busy_timeout = 10")
    other = sqlite3.connect(tmp_path / "state.db", isolation_level=None)
    other.execute("BEGIN IMMEDIATE")
    with pytest.raises(StoreFailed, match="locked") as caught:
        store.put({"a": "1"})
    assert caught.value.kind == "store.failed"
    other.execute("ROLLBACK")
    other.close()
    store.put({"a": "2"})
    assert store.get("a") == "2"
    store.close()


def test_an_overview_spreads_over_all_rounds(store):
    for number in range(1, 101):
        accuracy = {"accuracy_after": 0.5} if number % 10 == 5 else {}
        store.add_rounds([Round(time.time(), "1-x", number, {"loss": 1.0, **accuracy})])
    found = store.overview("1-x", 10)
    assert [row["round"] for row in found] == list(range(5, 100, 10))
    assert [row["round"] for row in store.overview("1-x", 3)] == [25, 65, 95]
    assert store.overview("2-y", 10) == []


def test_what_was_sent_adds_up_by_hour_and_nothing_is_deleted(store):
    first = Sent(10, "a", "1-x", "round", 3, 3, 1, 100)
    store.add_sent([first, dataclasses.replace(first, peer="b")])
    store.add_sent([dataclasses.replace(first, first_round=2, last_round=5, messages=2, bytes=50)])
    store.add_sent([dataclasses.replace(first, hour=11)])
    assert store.sent(0, 10) == [
        Sent(10, "a", "1-x", "round", 2, 5, 3, 150),
        Sent(10, "b", "1-x", "round", 3, 3, 1, 100),
        Sent(11, "a", "1-x", "round", 3, 3, 1, 100),
    ]
    assert [one.hour for one in store.sent(11, 10)] == [11]
    assert [one.hour for one in store.sent(0, 1)] == [11]


async def test_a_cancelled_write_loses_nothing_that_was_sent(store):
    log, release = SentLog(store, None), threading.Event()
    log.add("a", "1-x", "round", round=3, size=100)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(store.in_thread, release.wait)  # so the write has to wait
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(log.write)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
        release.set()
    await log.write()
    assert [(one.messages, one.bytes) for one in store.sent(0, 10)] == [(1, 100)]


def test_private_steps_add_up_until_there_are_new_data(store):
    store.add_private_steps(PrivateSteps("1-x", 1.5, 0.1, 10))
    store.add_private_steps(PrivateSteps("1-x", 1.5, 0.1, 10))
    store.add_private_steps(PrivateSteps("2-y", 1.5, 0.1, 10))
    assert [(one.run, one.steps) for one in store.private_steps()] == [("1-x", 20), ("2-y", 10)]
    store.forget_private_steps({"declared": "0"})
    assert store.private_steps() == []


@pytest.fixture
def small(monkeypatch):
    """Limits that a test can reach."""
    limits = {"MAX_BYTES": 1_500_000, "WAL_BYTES": 500_000, "PRUNED": 50, "KEPT_ROUNDS": 50}
    for name, limit in limits.items():
        monkeypatch.setattr(store_module, name, limit)
    monkeypatch.setattr("daemon.storage.database.WAL_BYTES", limits["WAL_BYTES"])
    return limits["MAX_BYTES"]


def on_disk(folder):
    """The size of database, write-ahead log and shared memory in bytes."""
    return sum(path.stat().st_size for path in folder.glob("state.db*"))


def test_the_database_stays_within_its_limit_however_large_the_rounds_are(tmp_path, small):
    store, largest = Store(tmp_path / "state.db"), 0
    store._db.execute("PRAGMA wal_autocheckpoint = 50")
    for number in range(1000):
        size = 10_000 if number % 50 == 0 else 1000 + number
        store.add_rounds([Round(time.time(), "1-x", number, {"weights": "w" * size})])
        largest = max(largest, on_disk(tmp_path))
    assert small / 2 < largest <= small
    kept = [row["round"] for row in store.rounds("1-x", since=0, limit=9999)]
    assert kept == list(range(kept[0], 1000))
    assert len(kept) > 200
    store.close()


def test_what_training_reads_stays_even_if_the_rest_takes_all_the_room(tmp_path, small):
    store = Store(tmp_path / "state.db")
    store.put({"large": "x" * small})
    for number in range(150):
        store.add_rounds([Round(time.time(), "1-x", number, {})])
    assert 50 <= len(store.rounds("1-x", since=0, limit=999)) <= 100
    store.close()


def test_a_database_that_an_earlier_version_let_grow_is_reduced(tmp_path, small, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(store_module, "MAX_BYTES", 1 << 40)
        store = Store(tmp_path / "state.db")
        store.put({"name": "me"})
        for number in range(800):
            store.add_rounds([Round(time.time(), "1-x", number, {"weights": "w" * 4000})])
        store.close()
    assert on_disk(tmp_path) > 2 * small
    store = Store(tmp_path / "state.db")
    assert on_disk(tmp_path) <= small
    assert store.get("name") == "me"
    assert store.rounds("1-x", since=0, limit=9999)[-1]["round"] == 799
    store.close()


async def test_a_full_disk_is_reported_once_and_its_end_too(clock, store, fill):
    events = []

    def report(kind, data):
        events.append(kind)

    store.tell(report)
    (pages,) = store._db.execute("PRAGMA page_count").fetchone()
    fill()
    for second in range(600):
        with pytest.raises(StoreFull):
            store.put({"a": "x" * 100_000})
        if second % 7 == 0:  # the last bytes of the disk are free for a moment
            store.put({"b": "x"})
        store.tell(report)
        await trio.sleep(1)
    assert events == ["disk.full"]
    store._db.execute(f"PRAGMA max_page_count = {pages + 1000}")
    for _ in range(120):
        store.put({"a": "x" * 100_000})
        store.tell(report)
        await trio.sleep(1)
    assert events == ["disk.full", "store.recovered"]


def test_an_entry_that_the_database_refuses_is_no_trouble_of_the_disk(store):
    ticket = StoredTicket("h1", "member", 1, 1000)
    store.add_invitation(ticket)
    with pytest.raises(StoreFailed, match="does not take"):
        store.add_invitation(ticket)
    assert store._db._failure is None


def test_a_dying_disk_is_not_called_full(store):
    error = sqlite3.OperationalError("disk I/O error")
    assert store._db._explained(error).kind == "store.failed"
