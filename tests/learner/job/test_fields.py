"""What follows from the fields of a message."""

import pytest

from learner.algorithms import ALGORITHMS
from learner.job import fields
from learner.model.sent_values import BUFFERS
from tests.learner.quadratics import Quadratics, begin


@pytest.mark.parametrize("name", ALGORITHMS)
def test_each_algorithm_sends_the_fields_that_the_checks_know(name):
    sent = [
        field for field, _ in begin(name, Quadratics.random(2)).part(1).fields if field != BUFFERS
    ]
    assert [(field.name, field.kind, field.codec) for field in sent] == [
        (field.name, field.kind, field.codec) for field in fields.FIELDS[name]
    ]


@pytest.mark.parametrize(
    ("rule", "names"),
    [
        (fields.is_one_model, "consensus dgd dgd-classic dpsgd qg-dsgdm gossip-nesterov"),
        (fields.mixes_by_graph, "dpsgd ad-psgd qg-dsgdm gossip-nesterov scaffold"),
        (fields.averages_updates, "dpsgd qg-dsgdm gossip-nesterov scaffold"),
        (fields.averages_steps, "dpsgd qg-dsgdm scaffold"),
    ],
)
def test_a_rule_admits_these_algorithms_and_no_unknown_message(rule, names):
    assert fields.algorithms_with(rule) == names.split()
    assert not rule(())
