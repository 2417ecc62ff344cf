"""The verdicts of `benchmarks.near_pooled`, its file of results, and what it takes for equal."""

from pathlib import Path

import pytest
import torch

from benchmarks.near_pooled import lora
from benchmarks.near_pooled.__main__ import main
from benchmarks.near_pooled.daemons import train_with_daemons
from benchmarks.near_pooled.measuring import simulate
from benchmarks.near_pooled.report import print_report
from benchmarks.near_pooled.runs import Run, forget, read_results, record
from learner import imports
from tests import tiny_bases


def scores(task, stress="", seed=1, **by_method):
    part = "stress" if stress else "gap"
    return {
        Run(part, task, method, 4, seed, 400, stress): {"score": score}
        for method, score in by_method.items()
    }


GOOD = scores("cnn", pooled=90, dpsgd=80, scaffold=88)


@pytest.mark.parametrize(
    ("more", "holds", "line"),
    [
        ({}, True, "1 non-IID tasks: 80 %"),
        (scores("regression", pooled=1.0, dpsgd=2.0, scaffold=1.5), False, "tasks: 65 %"),
        (scores("sgd", pooled=90, dpsgd=89, scaffold=95), True, "2 non-IID tasks: 90 %"),
        (scores("sgd", pooled=90, dpsgd=91, scaffold=91), True, "1 non-IID tasks: 80 %"),
        (scores("iid", pooled=90, dpsgd=80, scaffold=80), True, "1 non-IID tasks: 80 %"),
        (scores("cnn", seed=2, pooled=99, dpsgd=10), True, "1 non-IID tasks: 80 %"),
        (scores("cnn", "50-steps", dpsgd=80, scaffold=79.4), False, "50-steps): -0.60 points"),
        (scores("cnn", "10x-rate", dpsgd=80, scaffold=None), False, "-80.00 points"),
        (scores("regression", "10x-rate", dpsgd=2.0, scaffold=2.01), True, "-0.50 % of the loss"),
        (scores("regression", "10x-rate", dpsgd=2.0, scaffold=None), False, "-inf % of the loss"),
    ],
)
def test_the_bounds_follow_from_the_runs_that_both_methods_have(more, holds, line, capsys):
    assert print_report(GOOD | more) == holds
    assert line in capsys.readouterr().out


@pytest.mark.parametrize(
    ("simulated", "live", "holds"), [(1.9, 1.9, True), (4.0, 1.0, False), (1.0, 2.1, False)]
)
def test_a_fragile_script_may_be_behind_by_the_spread_of_the_seeds(simulated, live, holds):
    results = scores("gan", dpsgd=1.0, scaffold=simulated)
    results |= scores("gan", seed=2, dpsgd=2.0, scaffold=2.0)
    figures = {"score": live, "algorithm": "scaffold", "weighting": "samples"}
    results[Run("daemons", "gan", "default", 4, 1, 400, reports_loss=True)] = figures
    assert print_report(results) == holds


@pytest.mark.parametrize("task", ["heads", "shifted"])
def test_the_default_does_not_harm_a_fragile_script(task):
    plain, corrected = (
        simulate(Run("harm", task, method, 3, 7, 450, "30-steps"), Path())
        for method in ("dpsgd", "scaffold")
    )
    assert corrected < 1.25 * plain


def test_a_cost_is_the_median_ratio_of_the_runs_side_by_side(capsys):
    pairs_ms = [(2.0, 2.4), (3.0, 3.0), (1.0, 5.0)]
    results = {
        Run("costs", "cnn", method, 2, seed, 400): {
            "script_ms": script_ms,
            "daemon_ms": 1.0,
            "round_bytes": 100,
        }
        for seed, pair in enumerate(pairs_ms)
        for method, script_ms in zip(("dpsgd", "scaffold"), pair, strict=True)
    }
    assert not print_report(results)
    assert "1.20 times dpsgd's (at most 1.1): MISSED" in capsys.readouterr().out


def test_finished_runs_are_not_repeated_until_their_method_is_forgotten(tmp_path):
    file = tmp_path / "results.jsonl"
    for run, figures in GOOD.items():
        record(file, run, figures)
    words = "gap --tasks cnn --owners 4 --seeds 1 --methods pooled dpsgd scaffold"
    assert main([*words.split(), "--data", str(tmp_path), "--results", str(file)]) == 0
    assert read_results(file) == GOOD

    forget(file, "scaffold")
    assert read_results(file) == scores("cnn", pooled=90, dpsgd=80)


def test_the_cheap_lora_model_computes_what_peft_does(tmp_path):
    imports.torchvision()
    peft = pytest.importorskip("peft")
    from transformers import AutoTokenizer, BertConfig, BertForSequenceClassification

    tiny_bases.of_bert(tmp_path)
    config = BertConfig.from_pretrained(tmp_path, num_hidden_layers=4, num_labels=lora.TOPICS)
    bert = BertForSequenceClassification(config)
    bert.save_pretrained(tmp_path)
    cheap = lora.UpperHalf(str(tmp_path)).eval()
    cheap.head = bert.classifier
    adapters = peft.LoraConfig(
        r=8,
        lora_alpha=16,
        target_modules=["query", "value"],
        layers_to_transform=[2, 3],
        init_lora_weights=False,  # random, so that they count
    )
    whole = peft.get_peft_model(bert, adapters).eval()
    for layer, original in zip(cheap.layers, bert.bert.encoder.layer[2:], strict=True):
        for name in ("query", "value"):
            adapted = getattr(original.attention.self, name)
            getattr(layer, name)[0] = adapted.lora_A["default"]
            getattr(layer, name)[1] = adapted.lora_B["default"]

    texts = ["a longer text", "b", "of 3 words"]
    tokens = AutoTokenizer.from_pretrained(tmp_path)(texts, padding=True, return_tensors="pt")
    logits = cheap(lora.lower_outputs(texts, str(tmp_path)))
    torch.testing.assert_close(logits, whole(**tokens).logits)


def test_real_daemons_end_with_the_simulated_model(monkeypatch):
    monkeypatch.setenv("GOSSIPD_OVERLAY_MAP_PORT", "false")
    run = Run("daemons", "regression", "scaffold", 4, 1, 40)
    figures = train_with_daemons(run, Path())
    assert figures["score"] == pytest.approx(simulate(run, Path()), rel=0.02)
    assert figures["algorithm"] == "scaffold"
    assert figures["round_bytes"] > 0
