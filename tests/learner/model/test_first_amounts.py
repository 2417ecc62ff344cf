"""Where a model of counts or amounts begins."""

import pytest
import torch

from gossipd.tasks import task_named
from learner.job.settings import Model
from learner.model.networks import build


def test_the_first_answers_are_the_typical_amounts():
    amount = {"kind": "number", "predict": True, "never_negative": True}
    days, cost = amount | {"typical": 13, "spread": 4}, amount | {"typical": 900, "spread": 1000}
    model = build(Model("linear"), (1,), 2, 0, columns={"days": days, "cost": cost, "age": {}})
    answers = task_named("amount").answers(model(torch.zeros(1, 1)), [cost, days])
    assert answers[0].tolist() == pytest.approx([900, 13])
