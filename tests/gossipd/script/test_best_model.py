"""The script's and the learner's part in choosing one best model."""

from dataclasses import replace

import pytest
import torch
from torch import nn

import gossipd
from gossipd.script.metrics.best_model import Candidates, signed_metric
from gossipd.script.metrics.evaluations import Evaluations
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.processes.ranks import Ranks
from gossipd.script.transport.handshake import Hello
from learner.errors import LearnerError
from learner.job.reading import job_from_table
from learner.protocol.messages import (
    ChooseCandidate,
    Evaluate,
    KeepCandidate,
    Mix,
    RunLocal,
    ScoreCandidate,
)
from learner.script.greeting import check_hello


@pytest.mark.parametrize(
    ("best", "signed"),
    [
        ("", ""),
        ("accuracy", "+accuracy"),
        ("loss", "-loss"),
        ("dice", "+dice"),
        ("val_acc", "+val_acc"),
        ("brier", "-brier"),
        ("-wer", "-wer"),
        ("+reward", "+reward"),
    ],
)
def test_a_metric_gets_its_sign(best, signed):
    assert signed_metric(best, evaluates=True) == signed


@pytest.mark.parametrize(
    ("best", "evaluates", "reason"),
    [
        ("val_loss", True, 'write best="-val_loss" if a lower'),
        ("cross_entropy", True, 'write best="-cross_entropy" if a lower'),
        ("reward", True, r'or best="\+reward" if a higher'),
        ("one_minus_dice", True, "if a lower"),
        ("accuracy", False, "needs `evaluate`"),
        ("-", True, "names no metric"),
        (True, True, "best names a metric"),
    ],
)
def test_an_unclear_metric_is_refused(best, evaluates, reason):
    with pytest.raises((TypeError, ValueError), match=reason):
        signed_metric(best, evaluates=evaluates)


@pytest.mark.parametrize(
    ("section", "reason"),
    [
        ({"privacy": {"mechanism": "records", "epsilon": 3.0}}, "the job is private"),
        ({"robust": {"rule": "median", "liars": 1}}, "one Byzantine peer could choose"),
    ],
)
def test_a_job_that_cannot_have_it_says_why(section, reason):
    table = {"model": {"name": "script"}, "algorithm": "dpsgd", **section}
    with pytest.raises(LearnerError, match=reason):
        check_hello(job_from_table(table, source="test"), Hello(parameters=[], best="-loss"))


def test_the_records_are_returned_or_else_counted():
    model = nn.Linear(2, 2)

    def answer(metrics, *, counts_records=True):
        def evaluate():
            model(torch.ones(40, 2))
            return metrics

        return Evaluations(evaluate, [model], counts_records=counts_records).answer()

    given = {"dice": 0.5, "records": 7}
    assert answer(given) == {"figures": {"dice": 0.5}, "records": 7, "counted": 7}
    assert answer(given, counts_records=False) == {"figures": given}
    assert answer({"accuracy": 0.25}) == {
        "figures": {"accuracy": 0.25},
        "records": 40,
        "counted": 4,
    }
    with pytest.raises(gossipd.Refused, match="has to return a count"):
        answer({"records": 0.5})


@pytest.mark.parametrize(
    ("best", "figures", "records", "text"),
    [
        ("dice", {"dice": 0.5}, 30, "on 30 held-out records"),
        ("", {"dice": 0.5, "records": 30}, 0, "on the held-out records"),  # as in release 0.7.0
    ],
)
def test_the_last_model_has_the_returned_records(learner, script, best, figures, records, text):
    script({"w": torch.ones(4)}, evaluate=lambda: {"dice": 0.5, "records": 30}, best=best)
    learner.configure()
    learner.round(1, torch.zeros(4))
    last = learner.ask(Evaluate())[0].last
    assert (last["figures"], last["records"]) == (figures, records)
    assert last["text"].endswith(text)


def test_an_earlier_candidate_is_scored_and_loaded_with_its_personal_tensors(
    learner, script, tmp_path
):
    model = {"w": torch.full((4,), 10.0), "own": torch.zeros(1)}

    def evaluate():
        return {"sum": model["w"][0] + model["own"][0], "records": 30}

    running = script(model, evaluate=evaluate, best="+sum", personal="own")
    learner.configure()
    learner.round(1, torch.zeros(4))
    learner.ask(Evaluate())
    kept, _ = learner.ask(KeepCandidate("1", ()))
    assert (kept.score, kept.records, kept.is_lower_bound) == (4 - 2, 30, False)
    learner.round(2, torch.zeros(4))
    assert learner.ask(ScoreCandidate("1", kept.sha256))[0] == kept
    learner.ask(ChooseCandidate("1", kept.sha256, str(tmp_path / "best"), 1, "sum", 2.0, ("ann",)))
    learner.finish()
    peer = running.ended().peer
    assert (model["w"][0], model["own"][0]) == (1, -4)
    assert peer.load_best() == gossipd.BestModel(1, "sum", 2.0, ("ann",))
    assert (model["w"][0], model["own"][0]) == (4, -2)


@pytest.mark.parametrize(("round", "head"), [(7, 9.0), (30, 1.0)])
def test_a_joiners_untrained_head_does_not_return_with_an_earlier_model(capsys, round, head):
    model = {"w": torch.zeros(1), "head": torch.ones(1)}
    candidates = Candidates(TrainedModel(model, Ranks(), personal="head"))
    candidates.keep("25", ())
    with candidates.showing_personal(str(round)):
        pass
    model["head"].fill_(9.0)
    best = gossipd.BestModel(round, "loss", 1.0, ("ann",))
    candidates.take_best(best, str(round), memoryview(bytearray(4)), has_buffers=True)
    candidates.load_best()
    assert model["head"].item() == head
    assert ("has started after round" in capsys.readouterr().err) == (round < 25)


def test_a_model_that_was_mixed_with_nobody_is_no_candidate(learner, script):
    running = script(evaluate=lambda: {"loss": 1.0}, best="loss")
    learner.configure()
    learner.ask(RunLocal(1))
    learner.ask(replace(Mix.of_whole(1, 1.0, ()), is_alone=True))
    assert learner.ask(KeepCandidate("1", ()))[0].sha256 == ""
    learner.finish()
    assert running.ended().peer.best is None


def test_without_a_choice_the_script_keeps_its_model_and_is_told(capsys):
    model = nn.Linear(1, 1)
    assert gossipd.attach(model, evaluate=dict, best="loss", alone=True).load_best() is None
    assert "keeps its last model" in capsys.readouterr().err
    with pytest.raises(gossipd.Refused, match="load_best needs"):
        gossipd.attach(model, alone=True).load_best()
