"""`gossipctl model export` replaces no file of the owner but a model."""

import json

import pytest

from cli import gossipctl
from cli.control import models
from cli.control.models import evaluated
from learner.metadata.model_figures import EXPORTED

MODEL = (2).to_bytes(8, "little") + b"{}"


@pytest.fixture
def export(environment, tmp_path, monkeypatch):
    """export(content, *flags) exports over a file; the exit code, and its content afterwards."""
    file = tmp_path / "victim.csv"
    monkeypatch.setattr(models, "export_model", lambda _, path: {"size": path.write_bytes(MODEL)})
    monkeypatch.setattr("signal.signal", lambda *_: None)

    def run(content, *flags):
        file.write_bytes(content)
        words = ["--data-dir", str(tmp_path), "model", "export", str(file), *flags]
        return gossipctl.main(words), file.read_bytes()

    return run


@pytest.mark.parametrize("flags", [(), ("--best",), ("--home",)])
@pytest.mark.parametrize("content", [b"age,ill\n60,no\n", b"1", b'{"age": {"a": 1}}'])
def test_another_file_is_not_replaced(export, capsys, content, flags):
    assert export(content, *flags) == (1, content)
    assert "victim.csv exists and is no model file; choose another name" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("content", "flags"),
    [(b"", ()), (MODEL + b"old", ()), (MODEL[:9], ()), (b"age,ill\n", ("--overwrite",))],
)
def test_a_model_or_an_empty_file_is_replaced(export, content, flags):
    assert export(content, *flags) == (0, MODEL)


@pytest.mark.parametrize("which", ["best", "last"])
def test_the_export_of_a_scripts_best_model_names_its_round(export, monkeypatch, capsys, which):
    about = {"model": {"name": "script"}, "which": which, "round": 12, "figures": {"dice": 0.8929}}
    header = json.dumps({"__metadata__": {EXPORTED: json.dumps(about)}}).encode()
    model = len(header).to_bytes(8, "little") + header
    monkeypatch.setattr(
        models, "export_model", lambda _, path, best: {"size": path.write_bytes(model)}
    )
    assert export(b"", "--best") == (0, model)
    is_named = "this is the model of round 12, dice 0.893" in capsys.readouterr().err
    assert is_named == (which == "best")


def test_an_evaluation_shows_its_metrics_beside_the_constant_answer():
    figures = {"auroc": 0.83134, "sensitivity": None}
    last = {
        "figures": {"accuracy": 0.70175, "auroc": 0.83134},
        "constant": {"accuracy": 0.63157, "auroc": 0.5},
        "event": "died",
    }
    answer = {"round": 100, "accuracy": 0.70175, "figures": figures, "scores": {}, "last": last}
    assert evaluated(answer).splitlines() == [
        "round     100",
        "accuracy  0.7017",
        "",
        "METRIC                 MODEL  CONSTANT ANSWER",
        "accuracy              70.2 %           63.2 %",
        "AUROC                  0.831            0.500",
        "sensitivity for died       –                –",
    ]


def test_an_evaluation_of_a_script_has_no_constant_answer():
    assert evaluated({"round": 1, "figures": {"dice": 0.5}}).endswith("MODEL\ndice    0.500")
