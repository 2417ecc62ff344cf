"""The best and the last model: on which records they are chosen, and which figures are theirs."""

import dataclasses
import json

import pytest
import torch
from safetensors.torch import save_file

import gossipd
from cli.control.training import progress, status
from daemon.job.monitors.best_model import FILE, SET_ASIDE, STORED, BestModel
from daemon.job.monitors.choice import Choice
from gossipd.inputs.model_file import METADATA
from learner.data import dataset
from learner.data.held_out import choosing
from learner.metadata.checkpoint_metadata import read_meaning
from learner.metadata.model_figures import (
    BEST,
    EXPORTED,
    OTHER,
    SAME,
    TOO_GOOD,
    about_export,
)


def changed(job, **training):
    return dataclasses.replace(job, training=dataclasses.replace(job.training, **training))


def held_out(job):
    return dataset.load(job.data, "", "", job.seed)


def on_records(path, data, rows=slice(None)):
    """The accuracy and the loss of a file's model, computed without gossipd's evaluation."""
    tensors, y = gossipd.load(path).tensors, data.y_test[rows]
    outputs = data.x_test[rows].flatten(1) @ tensors["1.weight"].T + tensors["1.bias"]
    accuracy = (outputs.argmax(1) == y).double().mean()
    loss = torch.nn.functional.cross_entropy(outputs, y)
    return pytest.approx((float(accuracy), float(loss)), abs=1e-5)


def pair(figures):
    return figures["accuracy"], figures["loss"]


async def test_the_best_model_is_chosen_on_one_half_and_reported_on_the_other(
    peers, small_job, tmp_path
):
    job, path = changed(small_job, patience=50), tmp_path / "m"
    data = held_out(job)
    async with peers() as start:
        a = await start("a", job=job)
        await a.until_state("finished")
        found = await a.call("train.status")
        best, last = found["best"], found["last"]
        answer = await a.call("model.export", path=str(path), best=True)
        assert (answer["which"], "note" in answer) == ("best", False)
        facts = gossipd.load(path).facts
        assert (facts["which"], facts["chosen_on"], best["chosen_on"]) == (BEST, OTHER, OTHER)
        assert pair(best["figures"]) == on_records(path, data, ~data.choosing)
        assert pair(facts["figures"]) == pair(best["figures"])
        assert (best["accuracy"], best["test_loss"]) == pair(best["figures"])
        assert -best["score"] == pytest.approx(on_records(path, data, data.choosing).expected[1])
        assert best["records"] == facts["figures"]["records"] == int((~data.choosing).sum())

        await a.call("model.export", path=str(path))  # patience chooses the last model, too
        assert pair(last["figures"]) == on_records(path, data, ~data.choosing)
        assert pair(gossipd.load(path).facts["figures"]) == pair(last["figures"])
        assert (found["accuracy_after"], found["test_loss"]) == on_records(path, data)
    shown = dict(progress(found))
    assert f"on {best['records']} held-out records that did not choose it" in shown["best model"]
    assert "(constant answer " in shown["last model"]
    assert "FIGURE LAST MODEL CONSTANT BEST MODEL CONSTANT" in " ".join(status(found).split())


async def test_with_few_records_nothing_is_chosen_and_patience_ends_nothing(
    peers, small_job, tmp_path, monkeypatch
):
    monkeypatch.setattr(choosing, "MIN_GROUPS", 1000)
    job, path = changed(small_job, patience=1, rounds=8), tmp_path / "m"
    async with peers() as start:
        a = await start("a", job=job, share={"least_records": 100})
        await a.until_state("finished")
        found = await a.call("train.status")
        answer = await a.call("model.export", path=str(path), best=True)
    assert (found["round"], found["best"], found["last"]["chosen_on"]) == (8, None, "")
    assert answer["which"] == "last"
    assert answer["note"].startswith("this is the last model: too few records")
    assert pair(found["last"]["figures"]) == on_records(path, held_out(job))
    shown = dict(progress(found))
    assert shown["best model"].startswith("none is chosen: too few records")
    assert shown["patience"].startswith("off at this peer, because too few records")

    facts = gossipd.load(path).facts  # there are fewer than 100 records of a digit
    assert ("accuracy" in facts["figures"], "auroc" in facts["figures"]) == (True, False)
    assert "fewer records than share.least_records: AUROC" in answer["note"]


@pytest.mark.parametrize("how", ["pause", "stop", "import"])
async def test_the_last_models_figures_are_those_of_its_export_between_evaluations(
    peers, small_job, tmp_path, how
):
    job, path = changed(small_job, rounds=100_000, evaluate_every=1000), tmp_path / "m"
    async with peers() as start:
        a = await start("a", job=job)
        await a.until(lambda: a.progress.position.round >= 2)
        await a.call("model.export", path=str(tmp_path / "early"))
        await a.until(lambda: a.progress.position.round >= 5)
        if how == "stop":
            await a.job.stop(True)
            await a.until_state("stopped")
            (path, *_) = sorted(tmp_path.glob("a/checkpoints/*/checkpoint-*"), reverse=True)
            facts = read_meaning(path)
            assert pair(facts["figures"]) == pair(a.progress.results.last["figures"])
            assert a.progress.results.last["round"] == a.progress.checkpoint.round
            return
        a.job.pause(True)
        await a.until_state("paused")
        if how == "import":
            paused = a.progress.results.last
            await a.call("model.import", path=str(tmp_path / "early"))
            assert a.progress.results.last["figures"]["auroc"] != paused["figures"]["auroc"]
        await a.call("model.export", path=str(path))
        assert pair(a.progress.results.last["figures"]) == on_records(path, held_out(job))
        assert (
            gossipd.load(path).facts["figures"]["auroc"]
            == a.progress.results.last["figures"]["auroc"]
        )


async def test_a_best_model_of_an_earlier_release_is_marked_and_one_of_other_data_set_aside(
    peers, small_job, tmp_path
):
    async with peers() as start:
        a = await start("a", job=small_job)
        await a.until_state("finished")
        (kept,) = tmp_path.glob(f"a/checkpoints/*/{FILE}")
        store, today = a.local.store, a.progress.results.best

        def after_restart():
            BestModel(a.local, None, None, kept.parent, "loss")
            return a.progress.results.best

        assert after_restart() == json.loads(json.dumps(today))
        stored = store.get(STORED)
        old = {"run": a.progress.run, "round": 4, "test_loss": 0.5, "accuracy": 0.9}
        store.put({STORED: json.dumps(old)})
        assert old.items() <= after_restart().items()
        assert (a.progress.results.best["chosen_on"], a.progress.results.best["score"]) == (
            SAME,
            -0.5,
        )
        assert TOO_GOOD in dict(progress(await a.call("train.status")))["best model"]

        store.put({STORED: stored})
        a.progress.data.fingerprint = "other records"
        assert after_restart() is None
        assert (kept.exists(), kept.with_name(SET_ASIDE).exists()) == (False, True)
        answer = await a.call("model.export", path=str(tmp_path / "m"), best=True)
        assert answer["which"] == "last"


def test_an_export_of_an_earlier_releases_best_model_says_how_it_was_chosen(tmp_path):
    assert EXPORTED == METADATA
    save_file({"w": torch.ones(1)}, tmp_path / "m", {METADATA: '{"figures": {"accuracy": 0.9}}'})
    assert about_export(tmp_path / "m", wanted=BEST) == {"which": BEST, "note": TOO_GOOD}


@pytest.mark.parametrize(("best_by", "is_kept"), [("loss", True), ("accuracy", False)])
async def test_a_changed_job_keeps_the_best_model_unless_another_metric_chooses(
    peers, small_job, tmp_path, monkeypatch, best_by, is_kept
):
    # Each round is worse than the one before.
    monkeypatch.setattr(Choice, "score", lambda self, result, on="": -result.round)
    path = tmp_path / "m"
    async with peers() as start:
        a = await start("a", job=changed(small_job, rounds=3))
        await a.until_state("finished")
        posted = await a.job.submit(changed(small_job, rounds=5, best_by=best_by))
        await a.until(lambda: a.progress.position.round == 5)
        await a.until_state("finished")
        best = (await a.call("train.status"))["best"]
        await a.call("model.export", path=str(path), best=True)
    assert (best["run"], best["round"]) == (posted.run, 1 if is_kept else 4)
    assert gossipd.load(path).facts["round"] == best["round"]
