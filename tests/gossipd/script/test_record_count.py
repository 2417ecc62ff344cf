"""The records behind a script's own accuracy are counted, and in doubt too few."""

import copy
import pickle

import pytest
import torch
from torch import nn

from gossipd.script.metrics.evaluations import Evaluations
from gossipd.script.metrics.record_count import CountedMetrics
from learner.protocol.messages import Evaluate


def counts(batches, *accuracies, model=None):
    """The count of each evaluation, in which batches of these sizes pass through the model."""
    model, left = model or nn.Linear(2, 2), iter(accuracies)

    def evaluate():
        for size in batches:
            model(torch.zeros(size, 2))
        return {"accuracy": torch.tensor(next(left))}  # in float32

    evaluations = Evaluations(evaluate, [model])
    return [evaluations.answer().get("counted", 0) for _ in accuracies]


@pytest.mark.parametrize(
    ("batches", "accuracy", "count"),
    [
        pytest.param([500], 377 / 500, 500, id="one batch"),
        pytest.param([32, 32, 7], 50 / 71, 71, id="several batches"),
        pytest.param([5] * 20, 4 / 5, 5, id="the same records again and again"),
        pytest.param([2000, 5], 4 / 5, 5, id="training records pass too"),
        pytest.param([3_000_001], 2 / 3, 3, id="so many rows that every number fits"),
        pytest.param([3], 0.9137, 0, id="a mean over pixels"),
        pytest.param([4, 3], (3 / 4 + 1 / 3) / 2, 0, id="a mean over unequal batches"),
        pytest.param([500], 1.0, 1, id="all are right"),
        pytest.param([500], 75.4, 0, id="per cent"),
        pytest.param([500], float("nan"), 0, id="no number"),
        pytest.param([], 377 / 500, 0, id="the model is not called"),
    ],
)
def test_the_count_is_one_that_the_accuracy_proves(batches, accuracy, count):
    assert counts(batches, accuracy) == [count]


def test_a_count_holds_while_the_rows_stay_the_same():
    assert counts([500], 0.75, 0.754, 1.0, 0.7541) == [4, 500, 500, 0]
    model, given = nn.Linear(2, 2), iter([(500, 0.754), (4, 0.75)])

    def evaluate():
        rows, accuracy = next(given)
        model(input=torch.zeros(rows, 2))
        return {"accuracy": accuracy}

    evaluations = Evaluations(evaluate, [model])
    assert [evaluations.answer()["counted"] for _ in range(2)] == [500, 4]


@pytest.mark.parametrize(
    ("model", "batch"),
    [(nn.GRU(3, 2), torch.zeros(100, 2, 3)), (nn.Embedding(5, 2), torch.zeros(100, 2).long())],
)
def test_the_steps_of_two_sequences_are_no_records(model, batch):
    def evaluate():
        model(batch)
        return {"accuracy": 0.77}

    assert Evaluations(evaluate, [model]).answer()["counted"] == 2


@pytest.mark.filterwarnings("ignore:.*torch.jit.script")
def test_a_script_can_save_its_model_as_torchscript_while_it_is_counted():
    model = nn.Linear(2, 2)

    def evaluate():
        torch.jit.script(model)
        return {"accuracy": 377 / len(model(torch.zeros(500, 2)))}

    assert Evaluations(evaluate, [model]).answer()["counted"] == 500


def test_a_flower_client_tells_its_count():
    assert Evaluations(lambda: CountedMetrics({"accuracy": 1.0}, 70)).answer()["counted"] == 70


def test_the_model_and_its_copies_keep_nothing_of_gossipd():
    model, saved = nn.Linear(2, 2), []

    def evaluate():
        saved.append(pickle.dumps(copy.deepcopy(model)))
        return {"accuracy": 1.0}

    Evaluations(evaluate, [model]).answer()
    assert "_compiled_call_impl" not in vars(nn.Linear)
    assert b"gossipd" not in saved[0]
    assert pickle.loads(saved[0])(torch.zeros(1, 2)).shape == (1, 2)


def test_the_daemon_gets_the_count_and_the_owner_sees_none(learner, script):
    model = nn.Linear(2, 2)
    one = script(model, evaluate=lambda: {"accuracy": 377 / len(model(torch.zeros(500, 2)))})
    learner.configure()
    seen, _ = learner.ask(Evaluate())
    assert (seen.counted, seen.last["records"]) == (500, 0)
    learner.finish()
    assert one.ended().error is None
