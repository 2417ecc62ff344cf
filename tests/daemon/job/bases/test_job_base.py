"""How a job's base reaches peers in memory, in virtual time."""

import dataclasses
import shutil
from types import SimpleNamespace

import pytest
import trio

from cli.control.approval import consent
from cli.control.status import status
from daemon.advice.doctor import examine
from daemon.advice.headline import headline
from daemon.catalogue import Terms
from daemon.job.bases import pieces
from daemon.unused_bases import remove_unused_bases
from gossipd.bases import libraries, storage
from overlay.transfer.data_link import FetchFailed
from tests import tiny_bases

WEIGHTS = "model.safetensors"


def has(peer, base):
    return not storage.wrong_files(storage.folder_of(peer.config.bases_dir, base), base)


async def sent(peer):
    """The bytes of bases in a peer's record of what was sent, by receiver."""
    await peer.catalogue.sent.write()
    found = {}
    for entry in peer.store.sent(since=0, limit=1000):
        if entry.what == "base":
            found[entry.peer] = found.get(entry.peer, 0) + entry.bytes
    return found


def slowly(peer):
    """Each piece takes a second at this peer."""
    provide = peer.job.base.provide

    async def slow(asker, want, **how):
        await trio.sleep(1)
        return await provide(asker, want, **how)

    peer.job.base.provide = slow


def damage(peer, base):
    file = storage.folder_of(peer.config.bases_dir, base) / WEIGHTS
    file.write_bytes(bytes(file.stat().st_size))


def reconfigure(peer, **bases):
    bases = dataclasses.replace(peer.config.bases, **bases)
    peer.config = dataclasses.replace(peer.config, bases=bases)
    peer.node.reload()


def findings(peer, subject):
    return [one for one in examine(peer.node, peer.job) if one.subject == subject]


async def test_the_learner_starts_when_a_neighbour_has_given_the_base(peers, owner, base, job_on):
    async with peers() as start:
        a = await owner(start, "a", job=job_on(base), learner={"enabled": False})
        b = await owner(start, "b")
        await b.until(lambda: b.learners and b.learner.commands)
        assert has(b, base)
        assert b.learner.commands[0].bases == str(b.config.bases_dir)
        assert [path.name for path in b.config.bases_dir.iterdir()] == [base.digest]
        assert b.saw("base.ready")[0]["source"] == "a"
        assert await sent(a) == {b.id: base.size}


async def test_each_base_is_approved_before_it_is_fetched(peers, owner, base, job_on, tmp_path):
    async with peers() as start:
        a = await owner(start, "a", job=job_on(base))
        b = await owner(start, "b", learner={"approve": "private-data"})
        await b.until_state("stopped")
        await trio.sleep(3)
        assert not b.config.bases_dir.exists()
        asked = consent(await b.call("job.show"), {"neighbours": []})
        for said in ("model tiny, 1 MB", "mit, says", "folder of the job's", "your neighbours"):
            assert said in asked
        await b.call("job.approve", run=b.job.run, later=True)
        await b.until(lambda: b.learners)

        retrained = tiny_bases.files_only(tmp_path / "tiny", size=1_000_000, seed=1)
        await a.job.submit(job_on(retrained))
        await b.until_state("stopped")
        assert [*b.job.board.changes.values()] == ["the base (the pretrained model)"]
        assert await sent(a) == {b.id: base.size}


async def test_a_base_above_the_limit_is_refused_until_it_is_raised(peers, owner, base, job_on):
    async with peers() as start:
        a = await owner(start, "a", job=job_on(base))
        b = await owner(start, "b", bases={"max_gb": 0.0005})
        await a.until(lambda: "larger than its owner" in a.job.left_out.members().get(b.id, ""))
        assert "has 1 MB, and this peer's owner allows 0.0005 GB" in str(b.progress.reason)
        assert "bases.max_gb" in findings(b, "training")[0].remedy
        assert await sent(a) == {}
        reconfigure(b, max_gb=1)
        await b.until(lambda: b.learners)


async def test_a_download_shows_its_progress_and_survives_a_restart(peers, owner, base, job_on):
    async with peers() as start:
        a = await owner(start, "a", job=job_on(base), prepare=slowly)
        b = await owner(start, "b")
        await b.until(lambda: "left" in str(b.progress.reason))
        shown = headline(b.node, b.job).sentence
        assert shown.startswith("Fetching the base tiny from a: ")
        assert "% of 1 MB, about " in shown
        assert 0 < (await b.call("node.status"))["base"]["received_bytes"] < base.size
        b.vanish()
        await trio.sleep(3)
        b = await owner(start, "b")
        await b.until(lambda: b.learners)
        assert has(b, base)
        assert (await sent(a))[b.id] <= base.size + 4 * pieces.MIN_BYTES  # one piece


async def test_other_bytes_are_refused_and_their_sender_is_named(peers, owner, base, job_on):
    async with peers() as start:
        a = await owner(start, "a", job=job_on(base))
        await a.until(lambda: a.learners)
        damage(a, base)
        b = await owner(start, "b")
        await b.until(lambda: b.saw("base.missing"))
        assert [one["name"] for one in b.saw("base.refused")] == ["a"]
        await b.until(lambda: headline(b.node, b.job).tone == "attention")
        assert "a: it has sent other bytes" in headline(b.node, b.job).sentence
        assert "bases.folders" in findings(b, "training")[0].remedy
        assert not b.learners

        await owner(start, "c", has_copy=True)
        await b.until(lambda: b.learners)
        assert has(b, base)
        assert "from c; REFUSED other bytes from a" in status(await b.call("node.status"))
        assert [one.state for one in findings(b, "base")] == ["ok", "note"]
        assert await sent(a) == {b.id: base.size}


async def test_only_those_who_take_part_get_the_base(peers, owner, base, job_on):
    weights = next(one for one in base.files if one.name == WEIGHTS)

    async def ask(peer, sha256=weights.sha256, stream="base 10", offset=0):
        return bytes((await peer.overlay.fetch(a.id, sha256, stream, offset, check=id))[1])

    async with peers() as start:
        a, b = await owner(start, "a", has_copy=True), await owner(start, "b")
        added = await a.catalogue.add(job_on(base), Terms())
        await b.until(lambda: b.catalogue.shown() and has(a, base))
        with pytest.raises(FetchFailed, match="only to those who take part"):
            await ask(b)
        await b.catalogue.join(b.catalogue.shown()[0], Terms(joined=True))
        await b.until(lambda: b.learners)
        assert has(b, base)
        assert len(await ask(b, offset=weights.size - 10)) == 10
        for wrong in (
            {"offset": weights.size - 9},
            {"offset": -1},
            {"stream": "base 0"},
            {"stream": "base ²"},
            {"stream": f"base {pieces.MAX_BYTES + 1}"},
            {"sha256": "../state.db"},
        ):
            with pytest.raises(FetchFailed, match=r"no such piece|does not have it"):
                await ask(b, **wrong)
        await added.block(b.id, True)
        with pytest.raises(FetchFailed, match="blocked"):
            await ask(b)


async def test_two_jobs_share_a_base_until_neither_needs_it(peers, owner, base, job_on, small_job):
    async with peers() as start:
        a = await owner(start, "a", job=job_on(base), prepare=slowly)
        await a.catalogue.add(job_on(base, "second"), Terms())
        b = await owner(start, "b", learner={"jobs_at_once": 2})
        await b.until(lambda: len(b.catalogue.shown()) == 2)
        second = await b.catalogue.join(b.catalogue.shown()[1], Terms(joined=True))
        await b.until(lambda: len(b.learners) == 2)
        assert await sent(a) == {b.id: base.size}

        copied = b.config.bases_dir / ("0" * 64)  # by the owner, for a job to come
        copied.mkdir()
        await a.job.submit(small_job)
        await b.until(lambda: b.job.run == a.job.run)
        assert await remove_unused_bases(b.catalogue) == 0
        await b.catalogue.join(second, Terms(joined=False))
        assert await remove_unused_bases(b.catalogue) >= base.size
        assert list(b.config.bases_dir.iterdir()) == [copied]


async def test_a_full_disk_is_said(peers, owner, base, job_on, monkeypatch):
    async with peers() as start:
        a = await owner(start, "a", job=job_on(base))
        await a.until(lambda: a.learners)
        with monkeypatch.context() as patch:
            patch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=base.size))
            b = await owner(start, "b")
            await b.until_state("failed")
            assert "is too full for the base tiny (1 MB); free some space" in str(b.progress.reason)
            assert await sent(a) == {}
        await b.until(lambda: b.learners)


async def test_a_missing_library_is_said_before_the_download(
    peers, owner, base, job_on, monkeypatch
):
    async with peers() as start:
        a = await owner(start, "a", job=job_on(base), learner={"enabled": False})
        with monkeypatch.context() as patch:
            patch.setattr(libraries, "is_installed", lambda library: False)
            b = await owner(start, "b")
            await b.until_state("failed")
            assert libraries.how_to_install() in str(b.progress.reason)
            assert libraries.how_to_install() in consent(
                await b.call("job.show"), {"neighbours": []}
            )
            assert await sent(a) == {}
        await b.until(lambda: b.learners)


async def test_a_copy_that_is_damaged_or_deleted_is_fetched_again(peers, owner, base, job_on):
    async with peers() as start:
        await owner(start, "a", job=job_on(base))
        b = await owner(start, "b")
        await b.until(lambda: b.learners)
        b.vanish()
        damage(b, base)
        await trio.sleep(3)
        b = await owner(start, "b")
        await b.until(lambda: b.learners)
        assert has(b, base)

        shutil.rmtree(b.config.bases_dir)
        await b.job.load_again()
        await b.until(lambda: len(b.learners) == 2)
        assert has(b, base)
