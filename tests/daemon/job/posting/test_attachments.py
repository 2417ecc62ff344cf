import hashlib
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from daemon.job.posting.attachments import MAX_KEPT, SILENT_S, STREAM, Attachments, DownloadLocks
from learner.job.reading import job_from_table
from learner.schema import SchemaError
from overlay.transfer.data_link import FetchFailed

COLUMNS = {
    "y": {"kind": "yes/no", "predict": True},
    **{f"gene {number}": {"kind": "number", "typical": number} for number in range(1000)},
}


class Neighbour:
    """The overlay of a peer with one neighbour, which has these attachments."""

    def __init__(self, given):
        self.links = {"other": None}
        self.given = given
        self.requests = 0

    async def fetch(self, peer, scope, stream, number, *, check, progress):
        self.requests += 1
        await trio.testing.wait_all_tasks_blocked()
        blob = await self.given.provide(SimpleNamespace(scope=scope, stream=stream))
        check(SimpleNamespace(size_bytes=len(blob.data)))
        assert stream == STREAM
        return None, blob.data


def attachments(folder, overlay=None):
    return Attachments(SimpleNamespace(overlay=overlay), folder, DownloadLocks())


async def test_columns_that_are_too_many_follow_the_job_by_their_hash(tmp_path):
    author = attachments(tmp_path / "author")
    job = job_from_table({"data": {"columns": COLUMNS}}, source="job")
    small = await author.detached(job)
    assert (small.data.columns, len(small.data.attached)) == ({}, 64)
    other = attachments(tmp_path / "other", Neighbour(author))
    assert await other.whole(small, pytest.fail) == job
    assert await attachments(tmp_path / "other").whole(small, pytest.fail) == job  # it is kept


async def test_callers_at_the_same_time_share_one_download(tmp_path):
    author = attachments(tmp_path / "author")
    small = await author.detached(job_from_table({"data": {"columns": COLUMNS}}, source="job"))
    neighbour = Neighbour(author)
    other = attachments(tmp_path / "other", neighbour)
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(other._fetch_if_missing, small.data.attached)
    assert neighbour.requests == 1


class SlowNeighbours(Neighbour):
    """One neighbour never answers, and the other sends slowly."""

    def __init__(self, given):
        super().__init__(given)
        self.links = {"silent": None, "slow": None}
        self.asked_at = []

    async def fetch(self, peer, scope, stream, number, *, check, progress):
        self.asked_at.append((peer, trio.current_time()))
        if peer == "silent":
            await trio.sleep_forever()
        for received in range(4):
            await trio.sleep(SILENT_S / 2)
            progress(received + 1, 4)
        return None, self.given


def test_two_jobs_ask_one_after_the_other_and_give_up_only_a_silent_neighbour(tmp_path):
    neighbours = SlowNeighbours(b'"code"')
    digest = hashlib.sha256(neighbours.given).hexdigest()
    locks = DownloadLocks()

    async def main():
        async with trio.open_nursery() as nursery:
            for name in ("one", "two"):
                job = Attachments(SimpleNamespace(overlay=neighbours), tmp_path / name, locks)
                nursery.start_soon(job._fetch_if_missing, digest)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert neighbours.asked_at == [
        ("silent", 0),
        ("slow", SILENT_S),
        ("silent", 3 * SILENT_S),
        ("slow", 4 * SILENT_S),
    ]
    assert len(list(tmp_path.glob(f"*/columns/{digest}.json"))) == 2
    assert not locks


async def test_a_job_that_has_the_file_does_not_wait_for_another_jobs_download(tmp_path):
    locks = DownloadLocks()
    author = Attachments(SimpleNamespace(), tmp_path, locks)
    small = await author.detached(job_from_table({"data": {"columns": COLUMNS}}, source="job"))
    # A task that asks for a lock that it holds gets a RuntimeError, so this cannot hang.
    async with locks.setdefault(small.data.attached, trio.Lock()):
        assert await author._fetch_if_missing(small.data.attached)


async def test_few_columns_stay_in_the_job(tmp_path):
    job = job_from_table({"data": {"columns": dict(list(COLUMNS.items())[:9])}}, source="job")
    assert await attachments(tmp_path).detached(job) is job


@pytest.mark.parametrize("raw", [b"{", b"[1]", b'{"a": {"kind": "evil"}}', b"[" * 100_000])
async def test_columns_that_are_none_are_an_error_of_the_job(tmp_path, raw):
    name = hashlib.sha256(raw).hexdigest()
    (tmp_path / "columns").mkdir()
    (tmp_path / "columns" / f"{name}.json").write_bytes(raw)
    job = job_from_table({"data": {"source": "own", "attached": name}}, source="job")
    with pytest.raises(SchemaError):
        await attachments(tmp_path).whole(job, pytest.fail)


def test_only_a_hash_names_columns():
    with pytest.raises(SchemaError, match="must be a SHA-256 hash"):
        job_from_table({"data": {"source": "own", "attached": "../identity"}}, source="job")


async def test_nothing_else_of_the_folder_is_given(tmp_path):
    (tmp_path / "identity.json").write_text("secret")
    for scope in ("../identity", "a" * 64, ""):
        with pytest.raises(FetchFailed):
            await attachments(tmp_path).provide(SimpleNamespace(scope=scope))


def test_old_columns_do_not_fill_the_disk(tmp_path):
    here = attachments(tmp_path)
    for number in range(MAX_KEPT + 5):
        here._write(f"{number}", b"{}")
    assert len(list((tmp_path / "columns").iterdir())) == MAX_KEPT
    assert here._folder.joinpath(f"{MAX_KEPT + 4}.json").exists()
