"""A run keeps the preparation of its data, and peers that prepare otherwise are not mixed."""

import dataclasses
import json
import sqlite3
from contextlib import closing

import msgspec
import numpy
import pytest
import safetensors
import safetensors.torch
from sklearn.datasets import load_digits

from daemon.job.state.messages import NOTES, TrainState
from daemon.job.training import preparation
from learner.job.settings import Data, Optimizer, Partition
from learner.metadata.checkpoint_metadata import MEANING, checkpoint_files
from learner.protocol.messages import Configure


@pytest.fixture
def job(small_job, tmp_path):
    """Images of whole numbers up to 16, which only version 2 divides by 255."""
    digits = load_digits()
    numpy.savez(tmp_path / "own.npz", x=digits.images[:300], y=digits.target[:300])
    data = Data(f"npz:{tmp_path / 'own.npz'}")
    changes = {"data": data, "partition": Partition("none"), "optimizer": Optimizer(lr=0.005)}
    return dataclasses.replace(small_job, **changes)


def with_rounds(job, rounds, **training):
    training = dataclasses.replace(job.training, rounds=rounds, **training)
    return dataclasses.replace(job, training=training)


def own_data(job):
    return {"data": {"source": job.data.source}, "learner": {"approve": "never"}}


def loaded_with(peer):
    """The version with which each of a peer's learners has read the data."""
    commands = [c for one in peer.learners for c in one.commands if isinstance(c, Configure)]
    return [json.loads(command.job)["data"]["preparation"] for command in commands]


async def trained_by_releases(peers, job, *, saved_by, rounds_by):
    """A finished run in the data directory of "a", stored as these releases would have."""
    async with peers() as start:
        a = await start("a", job=job)
        await a.until_state("finished")
        await a.until(lambda: len(a.store.rounds(a.progress.run, since=0, limit=9)) == 6)
    for path in checkpoint_files(a.config.data_dir / "checkpoints" / a.progress.run):
        with safetensors.safe_open(path, "pt") as file:
            metadata = file.metadata()
        meaning = json.loads(metadata.pop(MEANING))
        del meaning["preparation"]
        metadata |= {MEANING: json.dumps(meaning)} if saved_by == "0396abb" else {}
        tensors = {name: one.clone() for name, one in safetensors.torch.load_file(path).items()}
        safetensors.torch.save_file(tensors, path, metadata)
    with closing(sqlite3.connect(a.config.data_dir / "state.db")) as db, db:
        db.execute("DELETE FROM meta WHERE key LIKE 'preparation %'")
        older = "UPDATE rounds SET data = json_remove(data, '$.merged') WHERE round <= ?"
        db.execute(older, (3 * rounds_by.count("10f101a"),))
    return a.progress.run


@pytest.mark.parametrize(
    ("saved_by", "rounds_by", "version"),
    [
        ("10f101a", ("10f101a", "10f101a"), 1),
        ("0396abb", ("0396abb", "0396abb"), 2),
        ("0396abb", ("10f101a", "10f101a"), 1),
    ],
)
async def test_a_run_of_a_release_keeps_its_preparation(peers, job, saved_by, rounds_by, version):
    await trained_by_releases(peers, job, saved_by=saved_by, rounds_by=rounds_by)
    for _ in range(2):  # the first start saves the run anew
        async with peers() as start:
            a = await start("a")
            await a.until_state("finished")
            assert loaded_with(a) == [a.progress.to_json()["preparation"]] == [version]


async def test_the_owner_is_asked_about_a_run_of_two_releases(peers, job):
    both = ("10f101a", "0396abb")
    run = await trained_by_releases(peers, job, saved_by="0396abb", rounds_by=both)
    async with peers() as start:
        a = await start("a")
        await a.until_state("failed")
        assert f"gossipctl train prepare VERSION {run}" in str(a.progress.reason)
        preparation.remember(a.store, run, 1)
        await a.job.load_again()
        await a.until_state("finished")
        assert loaded_with(a)[-1] == 1


async def test_the_owner_is_not_asked_if_the_answer_makes_no_difference(peers, small_job):
    both = ("10f101a", "0396abb")
    await trained_by_releases(peers, small_job, saved_by="0396abb", rounds_by=both)
    async with peers() as start:
        await (await start("a")).until_state("finished")


async def test_a_new_run_has_the_version_of_the_model_that_it_goes_on_with(peers, job):
    other_model = dataclasses.replace(job, model=dataclasses.replace(job.model, name="mlp"))
    async with peers() as start:
        a = await start("a", job=job.prepared_by(1))
        await a.until_state("finished")
        for later, version, has_note in (
            (with_rounds(job, 8), 1, False),
            (other_model, 2, False),  # begins with a new model
            (job.prepared_by(2), 2, True),
        ):
            run = (await a.job.spreader.submit(later)).run
            await a.until(lambda run=run: a.progress.run == run and a.progress.is_ready)
            await a.until_state("finished")
            assert loaded_with(a)[-1] == version
            assert any("data.preparation = 1" in note for note in a.progress.data.notes) == has_note


async def test_a_joiner_takes_the_version_of_the_run_and_another_one_is_not_mixed(peers, job):
    async with peers() as start:
        a = await start("a", **own_data(job))
        posted = a.job.board.proposal(long := with_rounds(job, 10_000))
        preparation.remember(a.store, posted.run, 1)
        await a.job.spreader.submit(long)
        await a.until(lambda: a.progress.position.round > 2)
        b = await start("b", **own_data(job))
        await b.until(lambda: b.progress.results.metrics.get("mixed") == 1)
        assert loaded_with(b) == [2, 1]

        preparation.remember(b.store, posted.run, 2)
        await b.job.load_again()
        for peer, other, theirs in ((b, "a", 1), (a, "b", 2)):
            text = f"{other} prepares its data by version {theirs}"
            await peer.until(
                lambda p=peer, t=text: any(t in w for w in p.progress.to_json()["warnings"])
            )
            assert peer.progress.results.metrics["mixed"] == 0

        preparation.remember(b.store, posted.run, 1)
        await b.job.load_again()
        await a.until(
            lambda: (
                a.progress.results.metrics["mixed"] == 1 and not a.progress.to_json()["warnings"]
            )
        )


def state(version, depends, trained=5):
    return TrainState("run", "training", 0, "layout", "", 9, trained, 0.0, "", version, depends)


@pytest.mark.parametrize(
    ("theirs", "mine_depends", "fits"),
    [
        (state(2, True), True, True),
        (state(1, False), False, True),
        (state(1, True), False, False),
        (state(1, False), True, False),
    ],
)
def test_versions_must_be_equal_where_they_make_a_difference(theirs, mine_depends, fits):
    assert state(2, mine_depends).fits(theirs) is fits


def test_the_state_of_a_peer_of_0_8_0_without_a_job_is_read():
    fields = ["train", "", "idle", 0, "", "", 0, 0, 0.0, "", 0, None]
    assert NOTES.decode(msgspec.msgpack.encode(fields)) == TrainState("", "idle", 0, "", "", 0)


def test_versions_2_and_3_differ_only_for_pictures_with_a_ground_or_a_profile():
    def drawings(version):
        return msgspec.structs.replace(state(version, False), has_converted_colours=True)

    assert state(3, True).fits(state(2, True))
    assert drawings(3).fits(state(3, False))
    assert drawings(2).fits(state(1, False))
    assert not drawings(3).fits(state(2, False))
    assert not state(3, False).fits(drawings(2))


def test_the_version_of_possible_liars_is_not_taken_over():
    mine, theirs = state(2, True, trained=0), state(1, True)
    assert preparation.of_neighbours(mine, [theirs], max_byzantine=1) == preparation.UNKNOWN
    assert preparation.of_neighbours(mine, [theirs] * 2, max_byzantine=1) == 1
    assert (
        preparation.of_neighbours(mine, [state(99, True)], max_byzantine=0) == preparation.UNKNOWN
    )
