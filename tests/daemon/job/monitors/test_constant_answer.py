"""A model that is no better than the constant answer never goes well."""

from dataclasses import replace

import numpy as np
import pytest

from daemon.advice import calling, doctor
from daemon.advice.headline import headline
from daemon.job.monitors.constant_answer import NO_BETTER, ConstantAnswer
from daemon.job.state.round_result import RoundResult
from gossipd.messages import NO_MESSAGE
from learner import lab
from learner.experiments.commands.unattended import shown
from learner.experiments.store.results import Results
from learner.job.reading import job_from_table
from learner.job.settings import Job
from learner.lab import Conditions, Federation, Liars
from learner.lab.experiment import Spec, table
from learner.metadata.constant_answer import is_ahead, shortfall
from learner.protocol.messages import Evaluated, Scores

JOB = job_from_table({"training": {"rounds": 20}, "optimizer": {"lr": 0.1}}, source="job.toml")
PENALISED = job_from_table({"optimizer": {"penalty": 40}}, source="job.toml")
SCRIPT = job_from_table({"model": {"name": "script"}}, source="job.toml")


def scores(loss=0.7, lead=0.0, groups=200, dead=0.0, accuracy=0.5):
    figures = {"loss": loss, "accuracy": accuracy, "auroc": 0.52, "records": groups}
    constant = {"loss": 0.7, "accuracy": 0.5, "auroc": 0.5}
    return Scores("auroc", groups=groups, all=figures, constant=constant, lead=lead, dead=dead)


def warned(each, job: Job = JOB):
    """The rounds after which there is a warning, and the monitor."""
    monitor, rounds = ConstantAnswer(job, has_held_out=True), []
    for number, one in enumerate(each, 1):
        result = RoundResult(
            number, loss=0.7, evaluation=Evaluated(number, 0.5, 0.7, 200, scores=one)
        )
        rounds += [number] * bool(monitor.add(result).warnings[NO_BETTER])
    return rounds, monitor


def test_a_lead_that_an_interval_may_show_is_not_denied():
    told = str(shortfall(scores(1.4, lead=2.5, groups=41), 0.01, JOB))
    assert "is not shown to be better" in told
    assert "which may be chance" in told
    assert "overfitting" in told


def test_a_small_site_of_a_study_is_not_told_to_add_records():
    study = replace(JOB, study=replace(JOB.study, sites=("A", "B"), evaluation="held-out"))
    assert "too few to tell: add records" in str(shortfall(scores(groups=20), 0.7, JOB))
    assert "too few to tell: the study's answer" in str(shortfall(scores(groups=20), 0.7, study))


def test_a_private_job_with_a_rare_outcome_is_told_to_clip_less():
    private = job_from_table({"privacy": {"mechanism": "records"}}, source="job.toml")
    even = scores(0.9)
    rare = replace(even, constant={**even.constant, "accuracy": 0.95})
    assert "set privacy.clip = 4." in str(shortfall(rare, 0.9, private))
    assert "clip" not in str(shortfall(even, 0.9, private)) + str(shortfall(rare, 0.9, JOB))


def test_a_healthy_model_has_time_and_one_bad_round_is_no_alarm():
    good = scores(0.5, lead=6)
    assert warned([scores()] * 9 + [good] * 5 + [scores()] * 2 + [good])[0] == []
    assert warned([scores()] * 12 + [good])[0] == [10, 11, 12]
    assert warned([scores(dead=1)] * 4)[0] == [3, 4]


def test_at_the_end_the_last_model_counts():
    rounds, monitor = warned([scores()])
    assert (rounds, monitor.standing) == ([], "not yet")
    assert "AUROC 0.520 against 0.500" in str(monitor.end(None).warnings[NO_BETTER])
    assert monitor.end(scores(0.5, lead=6)).warnings == {NO_BETTER: NO_MESSAGE}
    assert monitor.end(scores(0.5, lead=1, groups=6)).warnings == {NO_BETTER: NO_MESSAGE}
    assert monitor.standing == "unclear"


def test_neither_luck_nor_ranks_alone_put_a_model_ahead():
    assert not is_ahead(scores(0.6, lead=2, accuracy=0.6))
    assert not is_ahead(scores(0.699, lead=9))
    assert is_ahead(scores(0.6, lead=4))  # as for a rare event, whose accuracy is the constant one


@pytest.mark.parametrize(
    ("found", "training_loss", "job", "told"),
    [
        (scores(dead=0.97), 0.7, JOB, "97 % of a layer's units are dead"),
        (scores(3.0), 2.5, JOB, "rate is too high: set optimizer.lr = 0.01"),
        (scores(1.5), 0.1, JOB, "(overfitting): set optimizer.weight_decay = 0.01"),
        (scores(1.5), 0.1, PENALISED, "(overfitting): set optimizer.penalty = 160"),
        (scores(), 0.7, PENALISED, "or set optimizer.penalty = 10. If"),
        (scores(0.3, groups=6), 0.1, JOB, "6 held-out records are too few"),
        (scores(), 0.7, JOB, "learnt hardly anything"),
        (scores(dead=1), None, SCRIPT, "divide the script's rate by 10"),
    ],
)
def test_the_cause_follows_from_the_evidence(found, training_loss, job, told):
    assert told in str(shortfall(found, training_loss, job))


def test_neighbours_that_ruin_the_model_are_the_cause():
    monitor = ConstantAnswer(JOB, has_held_out=True)
    seen = Evaluated(1, 0.5, 3.0, 200, scores=scores(3.0))
    monitor.add(RoundResult(1, loss=0.1, accuracy_before=0.9, accuracy_after=0.5, evaluation=seen))
    assert "neighbours costs it 40 points" in str(monitor.end(None).warnings[NO_BETTER])


def job_on(tmp_path, x, y, **more):
    np.savez(tmp_path / "data.npz", x=x.astype("float32"), y=y)
    table = {
        "data": {"source": f"npz:{tmp_path}/data.npz"},
        "model": {"options": {"hidden": [16]}},
        "partition": {"parts": 1},
        "training": {"rounds": 8, "local_steps": 10, "evaluate_every": 1, "min_peers": 1},
    }
    return job_from_table(table | more, source="job.toml")


@pytest.fixture
def dead(tmp_path):
    """Dark and bright pictures, at a rate that kills all units."""
    y = np.arange(300) % 2
    x = np.random.default_rng(0).random((300, 256)) * 0.2 + 0.3 + 0.4 * y[:, None]
    return job_on(tmp_path, x, y, optimizer={"lr": 3.0})


async def test_a_dead_network_is_a_problem_everywhere_also_after_a_restart(peers, dead):
    async with peers() as start:
        peer = await start("a", job=dead)
        await peer.until_state("finished")
        said = headline(peer.node, peer.job)
        assert said.tone == "attention"
        assert said.sentence.startswith("Training is finished, but the model is no better than")
        assert "units are dead" in said.advice
        assert "optimizer.lr = 0.3" in said.advice
        (found,) = [one for one in doctor.examine(peer.node, peer.job) if one.subject == "model"]
        assert found.state == "problem"
        assert dict(calling.occasions(peer.node))["worse", peer.job.name] == found
        status = await peer.call("train.status")
        assert (status["standing"], status["warnings"]) == ("behind", [status["shortfall"]])
    async with peers() as start:
        peer = await start("a")
        await peer.until_state("finished")
        assert headline(peer.node, peer.job) == said


async def test_a_good_model_of_a_rare_event_finishes_well_and_names_the_threshold(peers, tmp_path):
    random = np.random.default_rng(0)
    x = random.normal(size=(2000, 3))
    y = (random.random(2000) < 1 / (1 + np.exp(3 - x[:, 0]))).astype(int)
    async with peers() as start:
        peer = await start("a", job=job_on(tmp_path, x, y, model={"name": "linear"}))
        await peer.until_state("finished")
        said = headline(peer.node, peer.job)
        assert (said.tone, "gossipctl predict --threshold" in said.advice) == ("good", True)
        assert not peer.local.events.since(0, prefix="train.warning")


def test_the_laboratory_warns_and_keeps_the_metrics(dead, tmp_path):
    healthy = replace(dead, model=replace(dead.model, name="linear", options={}))
    healthy = replace(healthy, optimizer=replace(dead.optimizer, lr=0.02))
    done = [
        (Spec({"n": n}, "gossip", job, Conditions(), Federation(), Liars(), ""), lab.run(job))
        for n, job in enumerate((dead, healthy))
    ]
    assert [outcome.metrics["auroc"] for _, outcome in done] == [0.5, 1]
    results = Results(tmp_path / "results")
    results.add("rates", *done[0], "key")
    stored = results.outcome("key")
    assert (stored.warning, stored.metrics) == (done[0][1].warning, done[0][1].metrics)
    head, _, _, warning = shown(table(done)).split("\n")
    assert "AUROC" in head
    assert warning.startswith("0 gossip: the model is no better than the constant answer")
