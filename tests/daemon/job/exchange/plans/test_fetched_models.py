"""Which fetched model a history begins with, and when the models are freed."""

import pytest

from daemon.job.exchange.plans.fetched_models import FetchedModels


@pytest.fixture
def fetched():
    models = FetchedModels()
    models.on_given("b", b"round 3")
    models.on_given("c", b"round 5")
    return models


@pytest.mark.parametrize(
    ("partners", "model"), [("b", b"round 3"), ("c", b"round 5"), ("bd", None), ("", None)]
)
def test_a_model_is_used_once_and_only_if_each_partner_has_one(fetched, partners, model):
    assert fetched.take_for(partners) == model
    assert fetched.take_for(partners) is None


def test_a_model_that_this_peer_takes_replaces_those_that_it_has_given(fetched):
    fetched.on_taken("cd", b"round 9")
    assert fetched.take_for("cd") == b"round 9"


def test_the_model_of_a_lost_neighbour_is_freed(fetched):
    fetched.forget("b")
    assert fetched.take_for("b") is None


def test_no_model_is_kept_after_the_run(fetched):
    fetched.close()
    fetched.on_given("b", b"final")
    fetched.on_taken("b", b"final")
    assert fetched.take_for("b") is None
