import json
from pathlib import Path

import pytest
import torch
from safetensors.torch import save_file

from gossipd.client import ControlError
from gossipd_study.commands.verdict import interval, verdict
from gossipd_study.results.comparison.scripts import compared_script
from learner.errors import LearnerError

ROOT = Path(__file__).parents[3]
ROUNDS = [
    {"accuracy_after": 0.9, "test_loss": 0.4, "round": 7, "mixed": 2},
    {"accuracy_after": None, "test_loss": None, "round": 8, "mixed": 0},
]
JOB = {"model": {"name": "script"}, "data": {"source": "none"}, "partition": {"kind": "none"}}
# It has learnt the wrong one of two columns, and goes through its records in a random order.
SCRIPT = """
import gossipd, numpy
random = numpy.random.default_rng(0)
x = random.normal(size=(100, 2))
y = (3 * x[:, 0] > random.logistic(size=100)).astype(int)
model = {"w": numpy.array([0.0, 1.0], "f4")}
def evaluate():
    order = numpy.random.permutation(100)
    return {"outputs": (x @ model["w"])[order], "targets": y[order], "groups": order // 2}
gossipd.attach(model, evaluate=evaluate)
"""


def answer(word, value, low, high, main="auroc"):
    gain = {main: {"value": value, "low": low, "high": high}}
    counts = {"records": 360, "groups": 90, "events": None}
    last = {"over_alone": gain, "over_constant": gain, "counts": counts}
    return {"verdict": word, "main": main, "unit": "", "event": None, "models": {"last": last}}


@pytest.mark.parametrize(
    ("given", "words"),
    [
        (
            ("paid", 0.08, 0.02, 0.15),
            "Joining has paid: the joint model is better than yours alone by 0.080 (0.020 to 0.150)"
            " in AUROC.",
        ),
        (("paid", -0.2, -0.3, -0.1, "loss"), "better than yours alone by 0.200 (0.100 to 0.300)"),
        (
            ("not_paid", -0.08, -0.1, -0.05, "accuracy"),
            "not paid yet: the joint model is worse than yours alone by 8.0 points (5.0 to 10.0)",
        ),
        (
            ("unclear", 0.01, -0.02, 0.04),
            "360 held-out records (90 groups) show no clear difference",
        ),
        (("unclear", 0.0, -0.02, 0.02), "the joint model is as good as yours alone"),
    ],
)
def test_the_verdict_has_its_difference_and_interval(given, words):
    assert words in verdict(answer(*given))


def test_a_figure_of_too_few_records_has_no_interval():
    assert interval("accuracy", {"value": 0.5, "low": None, "high": None}) == "50.0 %"
    assert interval("accuracy", {"value": 0.5, "low": 0.4, "high": 0.6}) == "50.0 % (40.0 to 60.0)"


@pytest.fixture
def daemon(monkeypatch):
    """The calls that a daemon gets, whose job is finished and has the right model for SCRIPT. The
    learner's program runs in this process."""
    train = {"state": "finished", "round": 8, "rounds": 8, "earlier_rounds": 0}
    answers = {
        "metrics.get": {"history": ROUNDS},
        "train.status": train | {"accuracy_after": None, "test_loss": None},
        "job.show": {"job": JOB},
        "model.compared": {},
    }

    def call(target, method, given=None):
        answers[f"given to {method}"] = given
        if answers[method] is None:
            raise ControlError(1, "no such method", {"kind": "method_not_found"})
        return answers[method]

    def studied(folder, **_):
        try:
            return compared_script(folder)
        except LearnerError as error:
            raise ControlError(1, str(error)) from None

    for module in ("comparison", "own_models", "sites"):
        monkeypatch.setattr(f"gossipd_study.commands.{module}.call", call)
    monkeypatch.setattr("cli.control.models.call", call)
    monkeypatch.setattr(
        "gossipd_study.commands.own_models.export_model",
        lambda _, path, **__: save_file({"w": torch.tensor([3.0, 0.0])}, path),
    )
    monkeypatch.setattr("gossipd_study.commands.comparison.studied", studied)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    return answers


def test_a_script_that_gives_outputs_gets_intervals_and_a_verdict(daemon, ctl, tmp_path):
    (tmp_path / "train.py").write_text(SCRIPT)
    code, out, _ = ctl("compare", tmp_path / "train.py")
    assert code == 0
    assert "Joining has paid: the joint model is better than yours alone by" in out
    assert "100 held-out records (50 groups" in out
    found = json.loads(json.dumps(daemon["given to model.compared"]["whole"]))
    assert found["models"]["last"]["figures"]["auroc"]["low"] > 0.75

    daemon["train.status"]["test_loss"] = 0.9  # so it held out other records in the network
    code, out, err = ctl("compare", tmp_path / "train.py")
    assert (code, out) == (1, "")
    assert "give its split a fixed seed" in err


@pytest.mark.parametrize(
    ("figures", "said"),
    [
        ({"accuracy": 0.8, "loss": 0.5}, "80.0 %  a model trained on your data alone"),
        ({"loss": 0.5}, "0.5  a model trained on your data alone"),
        ({}, "returned neither an accuracy nor a loss"),
    ],
)
def test_a_script_is_compared_by_its_own_figures(figures, said, daemon, ctl, tmp_path):
    script = tmp_path / "train.py"
    attach = f"gossipd.attach({{'w': numpy.zeros(1)}}, evaluate=lambda: {figures})"
    script.write_text(f"import gossipd, numpy\n{attach}\n")
    code, out, err = ctl("compare", script)
    assert said in out + err
    assert code == (0 if figures else 1)
    if figures:
        assert daemon["given to model.compared"]["result"]["round"] == 7
