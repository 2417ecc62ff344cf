"""The metrics are scikit-learn's, also with ties and absent classes."""

import math
import warnings

import numpy as np
import pytest
import torch

from gossipd.tasks import Task, task_named
from gossipd.tasks.lead import lead
from gossipd.tasks.metrics import shown, title_of
from gossipd.tasks.scoring import Predictions, Scoring, event_of

CLASS, LABELS, VALUE = map(task_named, ("class", "labels", "value"))


@pytest.fixture(scope="module")
def sk():
    from sklearn import metrics

    return metrics


def records(width, *, present=None, ties=False, count=200):
    random = torch.Generator().manual_seed(width)
    y = torch.randint(present or width, (count,), generator=random)
    outputs = torch.randn(count, width, generator=random) + torch.eye(width)[y]
    return Predictions(outputs.round() if ties else outputs, y)


@pytest.mark.parametrize("ties", [False, True])
@pytest.mark.parametrize(("event", "threshold"), [(1, 0.5), (0, 0.5), (0, 0.2), (1, 0.9)])
def test_two_classes(sk, ties, event, threshold):
    from sklearn.calibration import calibration_curve

    seen, scoring = records(2, ties=ties), Scoring(CLASS, event, threshold=threshold)
    risk, truth = seen.outputs.double().softmax(1)[:, event].numpy(), (seen.y == event).numpy()
    said = risk > threshold if event else risk >= threshold  # a tie goes to the first class
    observed, predicted = calibration_curve(truth, risk, n_bins=10)
    bins = np.array(scoring.risks(seen).calibration_bins())
    assert bins[:, :2] == pytest.approx(np.stack([predicted, observed], 1))
    assert scoring.figures(seen) == pytest.approx(
        {
            "accuracy": sk.accuracy_score(truth, said),
            "loss": sk.log_loss(truth, risk),
            "auroc": sk.roc_auc_score(truth, risk),
            "average_precision": sk.average_precision_score(truth, risk),
            "sensitivity": sk.recall_score(truth, said),
            "specificity": sk.recall_score(~truth, ~said),
            "balanced_accuracy": sk.balanced_accuracy_score(truth, said),
            "macro_f1": sk.f1_score(truth, said, average="macro"),
            "log_loss": sk.log_loss(truth, risk),
            "brier": sk.brier_score_loss(truth, risk),
            "calibration_error": np.average(abs(observed - predicted), weights=bins[:, 2]),
        }
    )
    false, found, _ = sk.roc_curve(truth, risk, drop_intermediate=False)
    assert np.array(scoring.risks(seen).roc_curve()) == pytest.approx(np.stack([false, found], 1))


@pytest.mark.parametrize(("width", "present"), [(5, 5), (5, 3), (5, 1), (2, 1)])
def test_more_classes_and_absent_ones(sk, width, present):
    seen, every = records(width, present=present), range(width)
    risks, y = seen.outputs.double().softmax(1).numpy(), seen.y.numpy()
    with warnings.catch_warnings(action="ignore"):  # of absent classes
        wanted = {
            "balanced_accuracy": sk.balanced_accuracy_score(y, risks.argmax(1)),
            "macro_f1": sk.f1_score(y, risks.argmax(1), average="macro"),
            "log_loss": sk.log_loss(y, risks, labels=every),
            "brier": sk.brier_score_loss(y, risks, labels=every),
        }
    if present > 1:
        truth, scores = np.eye(present)[y], risks[:, :present]
        wanted["auroc"] = sk.roc_auc_score(truth, scores)
        wanted["average_precision"] = sk.average_precision_score(truth, scores)
    found = Scoring(CLASS).metrics(seen)
    assert found.keys() - wanted.keys() == {"calibration_error", *["specificity"] * (width == 2)}
    assert {name: found[name] for name in wanted} == pytest.approx(wanted)
    assert Scoring(CLASS).main_figure(seen) == ("loss" if width == 2 else "accuracy")


def test_labels(sk):
    outputs = records(3, ties=True).outputs
    y = (outputs + records(4).outputs[:, :3] > 1).float()
    risks, said = outputs.double().sigmoid(), outputs > 0
    wanted = {
        "auroc": sk.roc_auc_score(y, risks),
        "average_precision": sk.average_precision_score(y, risks),
        "sensitivity": sk.recall_score(y, said, average="macro"),
        "specificity": sk.recall_score(1 - y, ~said, average="macro"),
        "macro_f1": sk.f1_score(y, said, average="macro"),
        "log_loss": sk.log_loss(y.flatten(), risks.flatten()),
        "brier": sk.brier_score_loss(y.flatten(), risks.flatten()),
    }
    found = Scoring(LABELS).metrics(Predictions(outputs, y))
    assert {name: found[name] for name in wanted} == pytest.approx(wanted)


@pytest.mark.parametrize("spreads", [(12.0,), (12.0, 0.5, 300.0)])
def test_values_in_their_units(sk, spreads):
    y = records(len(spreads)).outputs
    outputs, scale = y + records(4).outputs[:, : len(spreads)] / 2, np.array(spreads)
    in_units = y.numpy() * scale + 70, outputs.numpy() * scale + 70
    assert Scoring(VALUE, spreads=spreads).metrics(Predictions(outputs, y)) == pytest.approx(
        {"r2": sk.r2_score(*in_units), "mean_absolute_error": sk.mean_absolute_error(*in_units)}
    )


def test_figures_that_records_do_not_have_are_left_out():
    same = Predictions(torch.rand(5, 1), torch.full((5, 1), 0.1))
    assert Scoring(VALUE).metrics(same).keys() == {"mean_absolute_error"}
    assert Scoring(CLASS).figures(records(2, count=0)) == {}
    broken = Predictions(torch.full((4, 2), math.nan), torch.tensor([0, 1, 0, 1]))
    assert Scoring(CLASS).metrics(broken) == {}


def test_very_sure_answers_keep_their_order():
    outputs = torch.tensor([[0.0, 100.0], [0.0, 2000.0]])
    assert Scoring(CLASS).figure("auroc", Predictions(outputs, torch.tensor([0, 1]))) == 1


def test_the_constant_answer_comes_from_the_training_targets():
    scoring = Scoring.of(CLASS, classes=("died", "survived"))
    seen = Predictions(torch.zeros(10, 2), torch.tensor([0] * 6 + [1] * 4))
    found = scoring.figures(scoring.constant(seen, torch.tensor([0] * 7 + [1] * 93)))
    assert (found["accuracy"], found["auroc"], found["sensitivity"]) == (0.4, 0.5, 0)
    assert found["brier"] == pytest.approx(0.6 * 0.93**2 + 0.4 * 0.07**2)


@pytest.mark.parametrize("task", [LABELS, VALUE])
def test_a_task_without_a_formula_finds_its_constant_answer(task):
    y = (records(3).outputs > 1).float()
    assert Task.constant(task, y, 3).tolist() == pytest.approx(
        task.constant(y, 3).tolist(), abs=0.01
    )


@pytest.mark.parametrize(
    ("classes", "event"),
    [
        (("died", "survived"), 0),
        (("no", "yes"), 1),
        (("Disease", "no disease"), 0),
        (("abnormal", "normal"), 0),
        (("glaucoma", "healthy"), 0),
        (("benign", "malignant"), 1),
        (("cat", "dog"), 1),
        ((), 1),
    ],
)
def test_the_event_follows_from_the_names_unless_the_owner_chooses_it(classes, event):
    assert event_of(classes) == event
    assert event_of(classes, (classes or "01")[1 - event]) == 1 - event
    with pytest.raises(ValueError, match="'dead' is neither"):
        event_of(classes, "dead")


def test_figures_for_people():
    assert title_of("sensitivity", "{died}") == "sensitivity for {died}"
    assert (title_of("auroc", "died"), title_of("my_dice")) == ("AUROC", "my_dice")
    assert (shown("sensitivity", 0.04), shown("auroc", 0.5)) == ("4.0 %", "0.500")
    assert shown("mean_absolute_error", 12345.6, "€") == "12,346 €"


@pytest.mark.parametrize(("width", "repeats"), [(2, 1), (2, 10), (5, 1), (5, 10)])
def test_the_lead_of_coin_tosses_is_standard_normal_also_in_groups(width, repeats):
    random, found = torch.Generator().manual_seed(0), []
    groups = torch.arange(60).repeat(repeats)
    for _ in range(300):
        outputs = torch.randn(60, width, generator=random)[groups]
        y = torch.randint(width, (60,), generator=random)[groups]
        seen = Predictions(outputs, y, groups if repeats > 1 else None)
        found.append(lead(CLASS, seen, seen))
    assert abs(np.mean(found)) < 0.15
    assert 0.8 < np.std(found) < 1.1
    assert lead(CLASS, records(width), records(width)) > 6
