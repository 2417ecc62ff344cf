"""How notices are held and stored."""

from contextlib import closing

import pytest

from daemon.job.posting import notice_table
from daemon.job.posting.notice_table import NoticeTable, notice_id
from daemon.job.state.messages import Notice, Proof
from daemon.job.state.topics import READY, RECORDS
from daemon.storage.job_store import PrefixedStore
from daemon.storage.store import Store, StoreFull


@pytest.fixture
def store(tmp_path):
    with closing(Store(tmp_path / "state.db")) as opened:
        yield opened


def notice(peer, text="500", topic=RECORDS.name):
    return Notice(peer, topic, "1-a", text, Proof(1, (peer.encode(),), bytes(64)))


def table_of(*notices):
    table = NoticeTable()
    for each in notices:
        table.add(each)
    return table


def restored(store):
    table = NoticeTable()
    table.restore(store)
    return table


def test_each_job_stores_its_newest_notices_on_stored_topics(store):
    added = PrefixedStore(store, "0" * 16, ())
    table_of(notice("b")).save(added)
    table = table_of(notice("a"), notice("b"), notice("a", topic=READY.name))
    table.save(store)
    table.add(notice("a", "7"))
    table.remove(notice("b"))
    table.save(store)
    assert list(restored(store)) == [notice("a", "7")]
    assert list(restored(added)) == [notice("b")]
    assert (table.authors, table.chain_for(notice_id(notice("b")))) == (1, None)


def test_a_write_has_only_the_changes_and_what_a_failed_write_left_out(store):
    def refuse(texts):
        raise StoreFull

    table_of(notice("a")).save(store)
    table = restored(store)
    table.add(notice("b"))
    store.put_notices = refuse
    with pytest.raises(StoreFull):
        table.save(store)
    written = []
    store.put_notices = written.extend
    for peer in "cd":
        table.add(notice(peer))
        table.save(store)
    assert sorted(peer for peer, _ in written) == ["b", "c", "d"]


def test_a_damaged_notice_is_named_and_the_others_open(store, caplog):
    table_of(notice("a")).save(store)
    store.put_notices({("b", RECORDS.name): "damaged"})
    assert list(restored(store)) == [notice("a")]
    assert "is damaged" in caplog.text


def test_notices_are_rescued_from_a_database_without_its_first_page(store, tmp_path):
    table_of(notice("a"), notice("b")).save(store)
    store.close()
    with (tmp_path / "state.db").open("r+b") as file:
        file.write(bytes(4096))
    with closing(Store(tmp_path / "state.db")) as rescued:
        assert set(restored(rescued)) == {notice("a"), notice("b")}


def test_a_full_table_still_takes_a_replacement(monkeypatch):
    monkeypatch.setattr(notice_table, "MAX_BYTES", 3)
    table = table_of(notice("a"))
    assert table.has_room_for(notice("a", "600"))
    assert not table.has_room_for(notice("b", "1"))
