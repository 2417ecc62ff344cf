from pathlib import Path

import pytest

from cli.results.comparison import comparison
from gossipd.client import ControlError

ROOT = Path(__file__).parents[3]


def answer(better, error=0.02, *, figure="accuracy", done=30):
    return {
        "figure": figure,
        "records": 360,
        "all": {
            "alone": {"mean": 0.8, "error": 0.03},
            "together": {"mean": 0.8 + better, "error": 0.03},
            "at home": {"mean": 0.79, "error": 0.03},
        },
        "gains": {
            "together": {"mean": better, "error": error},
            "at home": {"mean": -0.5 if figure == "accuracy" else 0.5, "error": error},
        },
        "classes": [],
        "rounds": {"alone": [done, 30], "at home": [3, 3]},
        "seconds": 7.0,
    }


@pytest.mark.parametrize(
    ("better", "verdict"),
    [
        (0.08, "Joining has paid: the joint model is better than yours alone by 8.0 ± 2.0 points."),
        (-0.08, "Joining has not paid yet: your model alone is better by 8.0 ± 2.0 points."),
        (0.01, "360 records show no clear difference: the joint model is better"),
    ],
)
def test_the_verdict_counts_differences_above_chance(better, verdict):
    assert verdict in comparison(answer(better))


def test_equal_models_are_not_called_better():
    equal = {"mean": 0.0, "error": 0.02}
    text = comparison(answer(0.0) | {"gains": {"at home": equal, "together": equal}})
    assert "360 records show no difference between the joint model and yours alone." in text


def test_the_owner_learns_how_to_export_the_model_that_was_compared():
    assert "--best" not in comparison(answer(0.08) | {"last": None})
    text = comparison(answer(0.08) | {"last": {"mean": 0.7, "error": 0.04}})
    assert "the last one (70.0 ± 4.0 %). To take it home: gossipctl model export --best" in text


def test_a_lower_loss_is_better():
    assert "Joining has paid" in comparison(answer(-0.08, figure="loss"))


def test_a_baseline_without_enough_time_is_said():
    text = comparison(answer(0.08, done=12))
    assert "a model trained on your data alone had time for 12 of 30 rounds; see --limit" in text


@pytest.mark.long
@pytest.mark.parametrize(
    ("figures", "said"),
    [
        ({"accuracy": 0.8, "loss": 0.5}, "80.0 %  a model trained on your data alone"),
        ({"accuracy": 0.8}, "80.0 %  a model trained on your data alone"),  # an older daemon
        ({"loss": 0.5}, "0.5  a model trained on your data alone"),
        ({}, "returned neither an accuracy nor a loss"),
    ],
)
def test_a_script_is_compared_by_its_own_figures(figures, said, ctl, monkeypatch, tmp_path):
    script, kept = tmp_path / "train.py", []
    attach = f"gossipd.attach({{'w': numpy.zeros(1)}}, evaluate=lambda: {figures})"
    script.write_text(f"import gossipd, numpy\n{attach}\n")
    rounds = [{"accuracy_after": 0.9, "test_loss": 0.4, "round": 7},
              {"accuracy_after": None, "test_loss": None, "round": 8}]  # fmt: skip

    def call(target, method, given=None):
        kept.append((method, given))
        if method == "model.compared" and "loss" not in figures:
            raise ControlError(1, "no such method", {"kind": "method_not_found"})
        return {"history": rounds}

    monkeypatch.setattr("cli.results.comparison.call", call)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    code, out, err = ctl("compare", script)
    assert said in out + err
    if figures:
        assert code == 0
        method, given = kept[-1]
        assert (method, given["result"]["round"]) == ("model.compared", 7)
    else:
        assert code == 1
