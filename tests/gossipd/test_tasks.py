"""A task and a metric that only this file defines work everywhere that the built-in ones do."""

import ast
import json
import math
from pathlib import Path

import numpy as np
import pytest
import torch
from safetensors.torch import save_file
from torch import nn

import gossipd
from gossipd import tasks
from gossipd.tasks import metrics
from gossipd.tasks.scoring import Scoring
from gossipd_study.commands.answer_file import write_csv
from gossipd_study.commands.prediction_text import answers
from gossipd_study.commands.verdict import comparison
from gossipd_study.drafts.drafted_job import draft_job
from gossipd_study.results.comparison import compared
from gossipd_study.results.prediction import answered
from learner import lab
from learner.data import dataset
from learner.errors import LearnerError
from learner.job.columns import OwnTable
from learner.job.reading import job_from_table, job_from_toml
from learner.learner import Learner
from learner.model.vector import Layout
from learner.protocol import messages
from learner.schema import SchemaError
from learner.training import evaluation
from learner.training.gradients import ManyPeers
from learner.training.objective import Objective

ROOT = Path(__file__).parents[2]


class EventRate(tasks.Task):
    """Exponential waiting times. Unlike the built-in tasks, it has one output for two columns of y:
    whether the event was seen, and after which time."""

    name = "rate"
    title = "event rates"
    predicts = "events per unit of time"
    loss_name = "negative log-likelihood"

    def takes_columns(self, kinds):
        return list(kinds) == ["yes/no", "number"]

    def targets(self, y):
        y = super().targets(y)
        if y.shape[1] != 2:
            raise ValueError("y must have an event and a time")
        return y

    def width(self, y, y_test, names):
        return 1

    def strata(self, y):
        return y[:, 0].long()

    def losses(self, outputs, y):
        return outputs[..., 0].exp() * y[..., 1] - y[..., 0] * outputs[..., 0]

    def answers(self, outputs, columns):
        return outputs.exp()

    def answer_names(self, classes, columns):
        return ["rate"]

    def truths(self, y, names):
        return super().truths(y, ["event", "time"])


@pytest.fixture(autouse=True)
def tables_of_this_test():
    """Add the task. What a test adds to the two tables is gone afterwards."""
    known = dict(metrics.METRICS)
    tasks.TASKS[EventRate.name] = EventRate()
    yield
    del tasks.TASKS[EventRate.name]
    metrics.METRICS.clear()
    metrics.METRICS.update(known)


@pytest.fixture
def waits(tmp_path):
    """400 records with the rate exp(x[0]), watched for one unit of time at most."""
    random = np.random.default_rng(1)
    x = random.normal(size=(400, 2))
    time = random.exponential(np.exp(-x[:, 0]))
    np.savez(tmp_path / "waits.npz", x=x, y=np.stack([time < 1, time.clip(max=1)], 1))
    return tmp_path / "waits.npz"


def job_of(data, **more):
    table = {
        "model": {"name": "linear"},
        "data": data,
        "partition": {"kind": "none"},
        "optimizer": {"lr": 0.1},
        "training": {"rounds": 5, "local_steps": 20},
    }
    return job_from_table(table | more, source="job.toml")


def trained(job, folder, source=""):
    """Train in a learner, and export to folder/model. Returns a function that sends it commands."""
    learner = Learner()

    def ask(command, payload=b""):
        reply, sent = learner.answer(command, bytearray(payload))
        assert not isinstance(reply, messages.Failed), reply
        return reply, sent

    run = str(folder / "3-0123456789abcdef")
    ask(messages.Configure(job.to_json(), source, "", 0, run, False, 1))
    for number in range(1, job.training.rounds + 1):
        ask(messages.RunLocal(number))
        ask(messages.Mix.of_whole(number, 1.0, ()))
    ask(messages.Export(str(folder / "model")))
    return ask


def test_a_new_task_trains_and_predicts(waits, tmp_path):
    ask = trained(job_of({"source": f"npz:{waits}", "target": "rate"}), tmp_path)
    seen, _ = ask(messages.Evaluate())
    assert (seen.accuracy, seen.samples) == (None, pytest.approx(80, rel=0.5))
    model = gossipd.load(tmp_path / "model")
    for first in (-1.0, 0.0, 1.0):
        assert model.predict([first, 0.0]) == {"rate": pytest.approx(math.exp(first), rel=0.3)}

    found = answered(str(tmp_path / "model"), str(waits), {})
    assert answers(found).split()[:3] == ["RECORD", "rate", "OBSERVED"]
    write_csv(found, tmp_path / "answers.csv")
    head, first, *_ = (tmp_path / "answers.csv").read_text().splitlines()
    assert head == "record,rate,right event,right time"
    assert [*map(float, first.split(",")[2:])] == pytest.approx(np.load(waits)["y"][0])


def test_a_new_task_is_compared_by_its_loss(waits, tmp_path):
    """The joint model has the true weights, and the owner only 4 records."""
    data = {"source": f"npz:{waits}", "target": "rate"}
    job = job_of(data, partition={"kind": "iid", "parts": 80})
    (tmp_path / "own.000").write_bytes(np.float32([1, 0, 0]).tobytes())
    about = {"job": job.to_json(), "source": "", "data_dir": "", "part": 0, "round": 5, "own": {}}
    (tmp_path / "about.json").write_text(json.dumps(about))
    found = compared(tmp_path, limit_s=60)
    held_out = dataset.load(job.data, "", "", job.seed)
    true_loss = EventRate().loss(held_out.x_test[:, :1], held_out.y_test)
    assert found["all"]["together"]["mean"] == pytest.approx(float(true_loss))
    assert found["figure"] == "loss"
    assert "Joining has paid: the joint model" in comparison(found)


def test_a_new_task_trains_in_the_laboratory(waits):
    job = job_of({"source": f"npz:{waits}", "target": "rate"}, partition={"parts": 4})
    first, *_, last = lab.run(job).rounds
    assert len(last.test_loss) == 4
    assert max(last.test_loss) < min(first.test_loss)


def test_a_new_task_takes_the_columns_of_a_table(tmp_path):
    rows = [f"{20 + n % 50},{('no', 'yes')[n % 2]},{1 + n % 30}" for n in range(60)]
    (tmp_path / "ward.csv").write_text("\n".join(["age,died,time", *rows]))
    source = f"csv:{tmp_path}/ward.csv"
    job = job_from_toml(draft_job(source, ["died", "time"], "", OwnTable(), 2), source="job.toml")
    assert job.data.target == "rate"
    trained(job_of({"columns": job.data.columns}, training={"rounds": 1}), tmp_path, source)
    row = answered(str(tmp_path / "model"), str(tmp_path / "ward.csv"), {})["rows"][1]
    assert (row["values"].keys(), row["right"]) == ({"rate"}, {"died": 1, "time": 2})


def test_a_new_task_checks_and_splits_its_data(waits, tmp_path):
    job = job_of({"source": f"npz:{waits}", "target": "rate"})
    found = dataset.load(job.data, "", "", job.seed)
    assert found.y_test[:, 0].sum() == round(0.2 * np.load(waits)["y"][:, 0].sum())
    np.savez(waits, x=np.zeros((9, 2)), y=np.zeros(9))
    with pytest.raises(LearnerError, match=r"waits\.npz: y must have an event and a time"):
        dataset.load(job.data, "", "", job.seed)
    with pytest.raises(SchemaError, match="needs classes"):
        job_of({"target": "rate"}, partition={"kind": "dirichlet"})


def test_an_unknown_task_is_an_error_in_a_job_and_in_a_loss():
    with pytest.raises(SchemaError, match="did you mean 'rate'"):
        job_of({"target": "rates"}, partition={"kind": "dirichlet"})
    with pytest.raises(ValueError, match="does not know the task 'rates'"):
        Objective("rates").losses(torch.zeros(2, 1), torch.zeros(2, 1))


@pytest.mark.parametrize("target", ["ranking", ["class"], None, "\x1b[2J"])
def test_a_model_file_of_an_unknown_task_gives_no_answers(tmp_path, target):
    facts = {"model": {"name": "linear", "options": {}}, "shape": [2], "outputs": 1}
    weights = {"1.weight": torch.zeros(1, 2), "1.bias": torch.zeros(1)}
    save_file(weights, tmp_path / "m", {"gossipd.inputs": json.dumps(facts | {"target": target})})
    with pytest.raises(ValueError, match="upgrade gossipd") as raised:
        gossipd.load(tmp_path / "m").predict([0.0, 0.0])
    assert str(raised.value).isprintable()


def test_no_code_outside_the_tasks_compares_a_target_with_a_name():
    found = [
        f"{path.relative_to(ROOT)}: {ast.unparse(node)}"
        for room in ("cli", "daemon", "gossipd", "gossipd_study", "learner")
        for path in (ROOT / room).rglob("*.py")
        for text in [path.read_text()]
        if any(f'"{name}"' in text for name in tasks.TASKS)
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Compare)
        and any(word in ast.unparse(node) for word in ("target", "task"))
        and any(getattr(part, "value", None) in tasks.TASKS for part in ast.walk(node))
    ]
    assert found == []


def test_a_new_metric_is_in_the_evaluation_and_in_the_exported_file(waits, tmp_path):
    @metrics.metric("rate", larger_is_better=True)
    def concordance(outputs, y):
        is_earlier = (y[:, None, 1] < y[None, :, 1]) & (y[:, None, 0] == 1)
        return (outputs > outputs.T)[is_earlier].float().mean()

    ask = trained(job_of({"source": f"npz:{waits}", "target": "rate"}), tmp_path)
    figures = ask(messages.Evaluate())[0].figures
    assert 0.65 < figures["concordance"] < 0.85
    assert gossipd.load(tmp_path / "model").facts["figures"].items() > figures.items()


def line(width=1):
    """A model whose outputs all equal its input, and the records 0 to 99 with themselves as y."""
    model = nn.Sequential(nn.Linear(1, width, bias=False))
    nn.init.ones_(model[0].weight)
    x = torch.arange(100.0)[:, None]
    return model, x, x.expand(100, width)


def test_a_metric_sees_all_records_at_once_and_is_left_out_where_it_does_not_apply():
    @metrics.metric("value", larger_is_better=True)
    def median(outputs, y):
        return outputs.median()

    @metrics.metric("value", larger_is_better=True)
    def undefined(outputs, y):
        return math.nan

    @metrics.metric("class", larger_is_better=True)
    def of_classes(outputs, y):
        return 1.0

    (model, x, y), objective = line(), Objective("value")
    one = evaluation.evaluate(model, x, y, 7, objective=objective, keeps=True)
    many = ManyPeers(model, Layout.of(model), x, y, objective)
    seen = many.evaluate(torch.tensor([[1.0], [2.0]]), x, y, keeps=True)
    found = [Scoring(objective.task).metrics(each.predictions) for each in (one, *seen)]
    assert [figures["median"] for figures in found] == [49, 49, 98]
    assert found[0].keys() == {"median", "r2", "mean_absolute_error"}


def test_metrics_of_very_many_outputs_get_the_same_subset_each_time(monkeypatch):
    given = []

    @metrics.metric("value", larger_is_better=True)
    def remembered(outputs, y):
        given.append((outputs, y))
        return 0.0

    monkeypatch.setattr(evaluation, "KEPT_OUTPUTS", 100)
    for batch_size in (7, 50):
        seen = evaluation.evaluate(
            *line(width=5), batch_size, objective=Objective("value"), keeps=True
        )
        Scoring(tasks.task_named("value")).metrics(seen.predictions)
    (outputs, y), (again, _) = given
    assert (outputs.shape, seen.samples) == ((20, 5), 100)
    assert outputs.equal(y)
    assert outputs.equal(again)
    assert outputs.max() > 50


def test_a_metric_cannot_take_the_name_of_another_figure_or_of_no_task():
    def accuracy(outputs, y):
        return 1.0

    with pytest.raises(ValueError, match="a figure called accuracy"):
        metrics.metric("class", larger_is_better=True)(accuracy)
    with pytest.raises(ValueError, match="does not know the task 'classes'"):
        metrics.metric("classes", larger_is_better=True)
