"""A time to an event from training to `predict`, `compare` and the judgement of neighbours."""

from __future__ import annotations

import json

import numpy
import pytest
import torch
from torch import nn

import gossipd
from gossipd.script.metrics.evaluations import pack_predictions
from gossipd.tasks.scoring import Predictions
from gossipd_study.commands.answer_file import write_csv
from gossipd_study.commands.prediction_text import answers
from gossipd_study.commands.verdict import comparison
from gossipd_study.drafts.drafted_job import draft_job
from gossipd_study.results.comparison import compared
from gossipd_study.results.comparison.models import facts_in
from gossipd_study.results.prediction import answered
from learner import algorithms, lab
from learner.data.dataset import Dataset, load
from learner.data.held_out.choosing import choosing
from learner.exchange.influence import Influence
from learner.exchange.rounds.peer import GossipExchange
from learner.job.columns import OwnTable
from learner.job.reading import job_from_table, job_from_toml
from learner.learner import Learner
from learner.metadata.constant_answer import is_ahead, shortfall
from learner.protocol import messages
from learner.script.answers import evaluation_of
from learner.training import assembly
from learner.training.evaluation import Evaluation, evaluate, losses, scored, scoring_of
from learner.training.leaks import Leaks
from learner.training.objective import Objective
from tests.gossipd.test_survival import TASK, records

OBJECTIVE = Objective("survival")


def job_of(source="own", **more):
    table = {
        "model": {"name": "linear"},
        "algorithm": {"name": "dpsgd"},
        "data": {"source": source, "target": "survival"},
        "training": {"rounds": 10, "local_steps": 3},
        "optimizer": {"lr": 0.2},
    }
    return job_from_table(table | more, source="the job")


def test_a_drafted_job_trains_and_its_file_answers_with_risks(tmp_path):
    x, y = records(400, step=1.0)
    rows = zip(x[:, 0].tolist(), *y.T.tolist(), strict=True)
    lines = [f"{60 + 10 * s:.1f},{('alive', 'dead')[int(e)]},{t:g}" for s, t, e in rows]
    table, file = tmp_path / "cohort.csv", tmp_path / "model"
    table.write_text("\n".join(["age,state,time (days)", *lines]))
    text = draft_job(f"csv:{table}", ["state"], "", OwnTable(), 1, time="time (days)")
    job = job_from_toml(text.replace("passes = 30", "rounds = 8"), source="the draft")
    learner, run = Learner(), str(tmp_path / "3-0123456789abcdef")
    commands = [
        messages.Configure(job.to_json(), f"csv:{table}", "", 0, run, False, 1, site="Bonn")
    ]
    for number in range(1, 9):
        commands += [messages.RunLocal(number), messages.Mix.of_whole(number, 1.0, ())]
    for command in [*commands, messages.Export(str(file))]:
        reply, _ = learner.answer(command, bytearray())
        assert not isinstance(reply, messages.Failed), reply

    model = gossipd.load(file)
    young, old = model.predict({"age": 50}), model.predict({"age": 70})
    assert young["hazard ratio"] < 0.7 < 1.4 < old["hazard ratio"]
    assert old["risk by 365 days"] == pytest.approx(1 - numpy.exp(-0.365 * numpy.e), abs=0.12)
    with pytest.raises(ValueError, match="risks at Bonn only; if 'Cork' is another site"):
        answered(str(file), str(table), {}, site="Cork")
    found = answered(str(file), str(table), {}, site="bonn")
    assert found["notes"][0].startswith("Bonn exported the model")
    assert found["rows"][0]["values"] == pytest.approx(
        model.predict({"age": lines[0].split(",")[0]}), rel=1e-5
    )
    assert found["metrics"]["c_index"]["model"] > 0.7
    for said in ("typical training record", "event at ", "none until ", "C-index", " %"):
        assert said in answers(found)
    write_csv(found, tmp_path / "answers.csv")
    head, first, *_ = (tmp_path / "answers.csv").read_text().splitlines()
    assert head.startswith("record,hazard ratio,risk by ")
    assert head.endswith("right time,right state")
    assert [*map(float, first.split(",")[-2:])] == y[0].tolist()


@pytest.mark.parametrize(("least", "has_baseline"), [(10, True), (101, False)])
def test_a_file_has_no_baseline_of_too_few_records(tmp_path, least, has_baseline):
    x, y = records(100)
    numpy.savez(tmp_path / "own.npz", x=x.numpy(), y=y.numpy())
    job, file, run = job_of(f"npz:{tmp_path}/own.npz"), tmp_path / "model", str(tmp_path / "1-a")
    configure = messages.Configure(job.to_json(), "", "", 0, run, False, 1, least_records=least)
    learner = Learner()
    for command in (configure, messages.Export(str(file))):
        reply, _ = learner.answer(command, bytearray())
        assert not isinstance(reply, messages.Failed), reply
    assert ("baseline" in facts_in(file)) == has_baseline
    with pytest.raises(ValueError, match="does not name" if has_baseline else "no intercept"):
        gossipd.load(file).assume_site("Bonn")


def test_the_held_out_loss_does_not_depend_on_the_portions():
    x, y = records(700)
    model = nn.Linear(1, 1)
    whole = TASK.loss(model(x), y).item()
    for portion in (7, 512):
        assert evaluate(model, x, y, portion, objective=OBJECTIVE).loss == pytest.approx(whole)
        found = losses(model, x, y, objective=OBJECTIVE, portion=portion)
        assert found.mean().item() == pytest.approx(whole)


def arrays(tmp_path, count, most_events=10**6):
    x, y = records(count)
    y[y[:, 1].cumsum(0) > most_events, 1] = 0
    numpy.savez(tmp_path / "a.npz", x=torch.cat([x, x.flip(0)], 1).numpy(), y=y.numpy())
    return f"npz:{tmp_path}/a.npz"


def test_the_laboratory_reaches_the_loss_of_the_true_model(tmp_path):
    job = job_of(arrays(tmp_path, 600), partition={"kind": "quantity", "parts": 3})
    data = load(job.data, "", "", job.seed)
    true = TASK.loss(data.x_test[:, :1], data.y_test).item()
    assert lab.run(job).rounds[-1].test_loss == pytest.approx([true] * 3, rel=0.02)


@pytest.mark.parametrize(("events", "verdict"), [(10**6, "unclear"), (1, "too_few")])
def test_compare_counts_the_events(tmp_path, events, verdict):
    job = job_of(arrays(tmp_path, 300, events), partition={"kind": "none"})
    (tmp_path / "own.000").write_bytes(numpy.float32([1, 0, 0]).tobytes())
    about = {"job": job.to_json(), "source": "", "data_dir": "", "part": 0, "round": 5, "own": {}}
    (tmp_path / "about.json").write_text(json.dumps(about))
    found = compared(tmp_path, limit_s=60)
    assert found["verdict"] == verdict
    assert f"({found['counts']['events']} with the event)" in comparison(found)


def test_a_model_is_chosen_only_with_enough_events():
    _, y = records(200)
    assert choosing(y, None, TASK).any()
    y[y[:, 1].cumsum(0) > 9, 1] = 0
    assert not choosing(y, None, TASK).any()


def test_a_weak_model_is_ahead_on_many_records_and_few_events_are_named():
    def scores(x, y):
        job, data = job_of(), Dataset(x, y, x, y, classes=1)
        seen = Evaluation(None, None, len(y), predictions=Predictions(x, y))
        return scored(seen, scoring_of(job, data), data).scores

    x, y = records(20_000)
    assert is_ahead(scores((x + 3 * x.flip(0)) / 10, y))
    assert "with an event are too few" in str(shortfall(scores(x[:12], y[:12]), 0.3, job_of()))
    y[:, 1] = 0
    assert "0 held-out records or groups with" in str(
        shortfall(scores(x[:99], y[:99]), 0.0, job_of())
    )


def test_a_scripts_outputs_and_targets_are_scored():
    def evaluated(outputs, y):
        arrays = pack_predictions({"outputs": outputs, "targets": y})
        return evaluation_of({"figures": {}, "predictions": arrays}, TASK)

    x, y = records(50)
    seen, problem = evaluated(x[:, 0], y)
    assert not problem
    assert seen.predictions.y.equal(y)
    assert "swap" in evaluated(x, y.flip(1))[1]


@pytest.mark.parametrize(
    ("sign", "events", "verdict"),
    [(1, 500, messages.HELPS), (-1, 500, messages.HARMS), (-1, 2, messages.UNSURE), (-1, 0, None)],
)
def test_a_neighbour_is_judged_by_the_events(sign, events, verdict):
    job, (x, y), (x_test, y_test) = job_of(), records(300), records(300, 1)
    y_test[y_test[:, 1].cumsum(0) > events, 1] = 0
    peers = []
    for training in ((0 * x, y), (sign * x, y)):  # the first learns nothing by itself
        data = Dataset(*training, x_test, y_test, classes=1)
        algorithm = algorithms.build(assembly.one_peer_on(job, data, 0), job)
        peers.append(
            (algorithm, GossipExchange(algorithm, part=0), Influence(job, algorithm, data))
        )
    for number in range(1, 11):
        sent = []
        peers[0][0].trainer.put(torch.zeros(1, 2))
        for algorithm, exchange, _ in peers:
            algorithm.trainer.begin(number)
            sent.append(exchange.hand_over(algorithm.message(number), messages.RunLocal(number), 1))
        for (_, exchange, influence), theirs in zip(peers, sent[::-1], strict=True):
            mix = messages.Mix.of_whole(number, 0.5, (0.5,), senders=("other",), judged="other")
            outcome = exchange.apply(mix, memoryview(theirs))
            influence.keep("other", outcome.judged)
        found = peers[0][2].judge()
    assert (found.verdict if found.peer else None) == verdict, found


def test_the_leak_meter_does_not_take_the_size_of_a_side_for_a_leak():
    (x, y), (x_test, y_test) = records(1000), records(200, 1)
    torch.manual_seed(0)
    job, model = job_of(partition={"kind": "none"}), nn.Linear(1, 1)
    leaks = Leaks(job, Dataset(x, y, x_test, y_test, classes=1), 0)
    leaks.measure(nn.Linear(1, 1), is_mixed=False)
    found = leaks.measure(model, is_mixed=True)
    assert found.right == pytest.approx(0.5, abs=0.08)
