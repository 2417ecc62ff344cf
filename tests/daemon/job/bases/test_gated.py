"""A gated base is recorded in the job, and no peer passes it on."""

import shutil
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from cli.control.approval import consent
from daemon.job.bases import arrival, pieces
from gossipd.bases import hub, pinning, storage
from gossipd.bases.pin import Base, BaseError
from learner.job.reading import job_from_table
from learner.schema import SchemaError
from overlay.transfer.data_link import FetchFailed
from tests import tiny_bases

REVISION = "1" * 40


@pytest.fixture
def gated(base):
    return replace(base, name="lab/tiny", revision=REVISION, gated=True)


@pytest.mark.parametrize("is_gated", [True, False])
def test_the_pin_has_the_mark_only_if_the_hub_does(base, tmp_path, monkeypatch, is_gated):
    snapshot = tmp_path / "models--lab--tiny" / "snapshots" / REVISION
    shutil.copytree(tmp_path / "tiny", snapshot)
    files = [SimpleNamespace(rfilename=one.name) for one in base.files]
    info = SimpleNamespace(sha=REVISION, siblings=files, card_data={}, gated=is_gated and "manual")
    client = SimpleNamespace(
        HfApi=lambda: SimpleNamespace(model_info=lambda *_, **__: info),
        hf_hub_download=lambda name, file, revision: snapshot / file,
    )
    monkeypatch.setattr(hub, "_client", lambda: client)
    monkeypatch.setattr(pinning, "is_installed", lambda _: True)
    monkeypatch.setattr("gossipd.bases.encoder.Encoder.of", lambda *_, **__: base)
    pinned = pinning.pin("lab/tiny")
    assert ("gated" in pinned.as_table()) == Base.read(pinned.as_table()).gated == is_gated
    assert pinned.digest == base.digest
    assert pinning.described(storage.find(pinned), width=1).gated == is_gated


def test_the_model_card_of_a_folder_shows_the_gate(base, tmp_path):
    (tmp_path / "tiny" / "README.md").write_text("---\nextra_gated_prompt: agree\n---\n")
    assert pinning.described(tmp_path / "tiny", width=1).gated


def test_all_its_weights_are_not_trained(gated):
    table = {"model": tiny_bases.model_table(gated, trained="all"), "data": {"source": "own"}}
    with pytest.raises(SchemaError, match="all weights of a gated base"):
        job_from_table(table, source="job")


async def test_each_owner_downloads_it(peers, owner, gated, job_on, monkeypatch, tmp_path):
    has_token = False

    async def from_hub(folder, base, on_progress):
        if not has_token:
            raise BaseError("no access")
        storage.take(folder, base, [tmp_path])

    monkeypatch.setattr(arrival, "from_hub", from_hub)
    monkeypatch.setattr(arrival, "HUB_RETRY_S", 3.0)
    async with peers() as start:
        await owner(start, "a", job=job_on(gated))
        b = await owner(start, "b", learner={"approve": "private-data"})
        await b.until_state("stopped")
        asked = consent(await b.call("job.show"), {"neighbours": []})
        assert "your own token" in asked
        assert "your neighbours," not in asked
        await b.call("job.approve", run=b.job.run)
        await b.until(
            lambda: "accept its terms at huggingface.co/lab/tiny" in str(b.progress.reason)
        )
        has_token = True
        await b.until(lambda: b.learners)
        assert b.saw("base.ready")[0]["source"] == hub.address()


async def test_a_member_that_asks_gets_nothing_also_by_a_job_without_the_mark(
    peers, owner, gated, job_on
):
    async with peers() as start:
        a = await owner(start, "a", job=job_on(gated))
        b = await owner(start, "b", bases={"hub": False})
        await b.until(lambda: "is gated" in str(b.progress.reason))
        with pytest.raises(FetchFailed, match=pieces.GATED):
            await pieces.Asker(b.job.local.overlay, a.id).piece(gated.files[0].sha256, 0, 1)
        await a.job.submit(job_on(replace(gated, gated=False)))
        await trio.sleep(arrival.NEIGHBOURS_S + 5)
        assert not storage.is_whole(b.config.bases_dir, gated)
