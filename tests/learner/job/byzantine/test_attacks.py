"""Parsing of attacks, and the error messages."""

import pytest

from learner.attacks.build import CLASSES, build
from learner.errors import LearnerError
from learner.job.byzantine.attacks import ATTACKS, parse_attack


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("SignFlipping", ("SignFlipping", {})),
        ("SignFlipping:", ("SignFlipping", {})),
        ("SignFlipping:scale=3", ("SignFlipping", {"scale": 3})),
        (" SignFlipping : scale = 0.5 ", ("SignFlipping", {"scale": 0.5})),
        ("Gaussian:mu=-1,sigma=1e2", ("Gaussian", {"mu": -1.0, "sigma": 100.0})),
        ("Gaussian:mu=1,,", ("Gaussian", {"mu": 1})),
        ("Mimic:epsilon=2", ("Mimic", {"epsilon": 2})),
        ("Dissensus:epsilon=2", ("Dissensus", {"epsilon": 2})),
        ("Optimal_ALittleIsEnough:f=2,evals=5", ("Optimal_ALittleIsEnough", {"f": 2, "evals": 5})),
    ],
)
def test_an_attack_is_parsed(text, expected):
    name, parameters = parse_attack(text)
    assert (name, parameters) == expected
    assert {key: type(value) for key, value in parameters.items()} == {
        key: type(value) for key, value in expected[1].items()
    }


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("SignFliping", "there is no 'SignFliping'; did you mean 'SignFlipping'?"),
        ("signflipping", "did you mean 'SignFlipping'?"),
        ("", "there is no ''"),
        ("Lie", "known: SignFlipping, InnerProductManipulation"),
        ("SignFlipping:scael=3", "SignFlipping has no parameter 'scael'; did you mean 'scale'?"),
        ("SignFlipping:tau=3", "has no parameter 'tau'; it can have scale"),
        ("Inf:x=1", "Inf has no parameter 'x'; it has none"),
        ("SignFlipping:scale", "'scale' is no parameter; write NAME:key=number,key=number"),
        ("SignFlipping:scale=", "'scale=' is no parameter"),
        ("SignFlipping:scale=big", "'scale=big' is no parameter"),
        ("SignFlipping:3", "'3' is no parameter"),
        ("Mimic:epsilon=1.5", "Mimic's epsilon must be a whole number, not 1.5"),
        ("Optimal_ALittleIsEnough:evals=0.5", "evals must be a whole number"),
        ("Gaussian:mean=1,sigma=2,sd=3", "no parameter 'mean'"),
    ],
)
def test_a_mistake_is_explained(text, complaint):
    with pytest.raises(ValueError) as caught:
        parse_attack(text)
    assert complaint in str(caught.value)


def test_all_mistakes_are_reported_at_once():
    with pytest.raises(ValueError) as caught:
        parse_attack("Gaussian:mean=1,sd=3")
    assert "'mean'" in str(caught.value)
    assert "'sd'" in str(caught.value)


@pytest.mark.parametrize("name", ATTACKS)
def test_each_attack_takes_the_listed_parameters(name):
    assert isinstance(build(name, {}), CLASSES[name])
    given = {key: 1 if wanted is int else 0.75 for key, wanted in ATTACKS[name].items()}
    made = build(name, given)
    assert {key: getattr(made, key) for key in given} == given


@pytest.mark.parametrize(
    ("name", "parameters", "complaint"),
    [
        ("Lies", {}, "there is no 'Lies'"),
        ("SignFlipping", {"tau": 1.0}, "has no parameter 'tau'"),
        ("SignFlipping", {"scale": "3"}, "must be a number, not '3'"),
        ("SignFlipping", {"scale": True}, "must be a number, not True"),
        ("SignFlipping", {"aggregator_info": {"name": "Krum"}}, "'aggregator_info'"),
        (
            "Optimal_ALittleIsEnough", {"aggregator_info": {"name": "Krumm"}},
            "aggregator_info: there is no 'Krumm'; did you mean 'Krum'?",
        ),
        (
            "Optimal_ALittleIsEnough", {"pre_agg_list": [{"name": "NNM"}, {"name": "Clip"}]},
            "pre_agg_list: there is no 'Clip'",
        ),
        (
            "Optimal_InnerProductManipulation",
            {"aggregator_info": {"name": "TrMean", "parameters": {"g": 1}}, "evals": 1.5},
            "TrMean has no parameter 'g'",
        ),
    ],
)  # fmt: skip
def test_an_invalid_attack_is_an_error_of_the_job(name, parameters, complaint):
    with pytest.raises(LearnerError) as caught:
        build(name, parameters)
    assert caught.value.kind == "job"
    assert complaint in str(caught.value)
