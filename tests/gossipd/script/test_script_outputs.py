"""A script's `evaluate` gives outputs and targets, and gossipd computes the figures."""

import json

import numpy as np
import pytest
import torch

from gossipd.script.metrics import evaluations
from gossipd.script.metrics.evaluations import Evaluations, LateEvaluations, unpack_predictions
from gossipd.script.protocol import Refused
from gossipd.tasks import task_named
from learner.protocol.messages import Evaluate

Y = torch.arange(200) % 2
LOGITS = torch.linspace(-2, 1, 200) + 2 * Y


def through_the_line(given, task="class"):
    answer = json.loads(json.dumps(Evaluations(lambda: given).answer()))
    return unpack_predictions(answer["predictions"], task_named(task))


def test_a_script_gets_the_metrics_and_keeps_its_own_figures(learner, script):
    groups = [f"patient {n // 2}" for n in range(200)]
    one = script(evaluate=lambda: {"outputs": LOGITS, "targets": Y, "groups": groups, "loss": 7})
    learner.configure()
    seen, _ = learner.ask(Evaluate())
    auroc = float((LOGITS[Y == 1][:, None] > LOGITS[Y == 0]).double().mean())
    assert seen.figures["auroc"] == pytest.approx(auroc)
    assert (seen.accuracy, seen.test_loss) == (float(((LOGITS > 0) == Y).double().mean()), 7)
    scores = seen.scores
    assert (scores.main, scores.groups, scores.constant["accuracy"]) == ("auroc", 100, 0.5)
    assert scores.choosing["records"] + scores.reporting["records"] == seen.samples == 200
    learner.finish()
    assert one.ended().error is None


def test_targets_of_another_task_are_told_once_with_the_line_to_change(learner, script, capsys):
    one = script(evaluate=lambda: {"outputs": LOGITS, "targets": LOGITS, "loss": 7})
    learner.configure()
    for _ in range(2):
        seen, _ = learner.ask(Evaluate())
        assert (seen.test_loss, seen.scores) == (7, None)
    learner.finish()
    assert one.ended().error is None
    assert capsys.readouterr().err.count('set data.target = "value"') == 1


@pytest.mark.parametrize(
    "given",
    [
        {"outputs": torch.stack([-LOGITS / 2, LOGITS / 2], 1).requires_grad_(), "targets": Y},
        {"outputs": LOGITS[:, None].numpy(), "targets": Y[:, None].float().numpy()},
        {"outputs": list(LOGITS), "targets": Y.bool().tolist()},
        {"probabilities": LOGITS.sigmoid().tolist(), "targets": Y},
        {"probabilities": torch.stack([-LOGITS, LOGITS], 1).sigmoid(), "targets": Y},
    ],
)
def test_all_usual_forms_of_two_classes_mean_the_same(given):
    found = through_the_line(given)
    assert torch.allclose(found.outputs.softmax(1)[:, 1], LOGITS.sigmoid(), atol=1e-6)
    assert found.y.equal(Y)


def test_values_and_labels():
    found = through_the_line({"outputs": LOGITS, "targets": LOGITS + 1}, "value")
    assert (found.outputs.shape, found.y.shape) == ((200, 1), (200, 1))
    found = through_the_line({"probabilities": np.eye(3), "targets": np.eye(3)}, "labels")
    assert found.outputs.isfinite().all()
    assert (found.outputs > 0).equal(found.y.bool())


@pytest.mark.parametrize(
    ("given", "told"),
    [
        ({"outputs": LOGITS}, 'give "targets"'),
        ({"outputs": LOGITS, "targets": Y[1:]}, "a row for each record"),
        ({"outputs": [], "targets": []}, "a row for each record"),
        ({"outputs": torch.zeros(2, 3, 4, 4), "targets": Y[:2]}, "not (2, 3, 4, 4)"),
        ({"outputs": [torch.zeros(4, 2)] * 2, "targets": Y[:2]}, "join batches first"),
        ({"outputs": [1, 2], "targets": ["cat", "dog"]}, "targets must be numbers"),
    ],
)
def test_arrays_that_cannot_be_read_are_told(given, told, capsys):
    assert Evaluations(lambda: given | {"dice": 1}).answer() == {"figures": {"dice": 1}}
    assert told in capsys.readouterr().err


def test_outputs_that_do_not_fit_are_refused():
    with pytest.raises(ValueError, match="need 4 outputs, not 2"):
        through_the_line({"outputs": LOGITS, "targets": 3 * Y})
    with pytest.raises(ValueError, match="from 0 to 1"):
        through_the_line({"probabilities": LOGITS, "targets": Y})
    with pytest.raises(ValueError, match="cannot be read"):
        unpack_predictions({"records": 3, "outputs": "AAAA", "targets": ""}, task_named("class"))


def test_a_plain_figure_may_have_the_name_of_an_array():
    assert Evaluations(lambda: {"groups": 3}).answer() == {"figures": {"groups": 3}}


def test_of_very_many_outputs_the_same_records_are_sent(monkeypatch):
    monkeypatch.setattr(evaluations, "MAX_OUTPUTS", 50)
    one, again = (through_the_line({"outputs": Y, "targets": Y}) for _ in range(2))
    assert len(one) == 50
    assert one.y.equal(again.y)
    assert one.y.equal(one.outputs[:, 1].long())


def test_a_finished_peer_evaluates_for_as_long_as_the_script_keeps_the_function():
    model = torch.nn.Linear(1, 1)

    def evaluate():
        return {"is_training": model.training}

    late = LateEvaluations(evaluate, [model])
    assert late.answer() == {"figures": {"is_training": 0}}
    del evaluate
    with pytest.raises(Refused, match="Keep that function"):
        late.answer()
    assert LateEvaluations(lambda: {"dice": 1}, []).answer() == {"figures": {"dice": 1}}
