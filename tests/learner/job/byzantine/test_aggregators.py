import pytest

from learner.job.byzantine.aggregators import AGGREGATORS, PRE_AGGREGATORS, check_info


@pytest.mark.parametrize(
    "info",
    [
        {"name": "TrMean", "parameters": {"f": 2}},
        {"name": "Median"},
        {"name": "GeometricMedian", "parameters": {"nu": 1, "T": 3}},
        {"name": "CenteredClipping", "parameters": {"m": [1, 2.5], "tau": 2}},
        {"name": "CenteredClipping", "parameters": {"m": None}},
    ],
)
def test_byzfls_dictionaries_pass(info):
    assert check_info(info, AGGREGATORS, "here") == []


@pytest.mark.parametrize(
    ("info", "words"),
    [
        ("TrMean", ["here: must be a table", "'TrMean'"]),
        ({}, ["here: has no name", "TrMean"]),
        ({"name": "TrMeen"}, ["there is no 'TrMeen'", "did you mean 'TrMean'?"]),
        ({"name": "krum"}, ["did you mean 'Krum'?"]),
        ({"name": "zzz"}, ["known: Average, "]),
        ({"name": 3}, ["there is no 3"]),
        ({"name": "Krum", "parameter": {}}, ["unknown key 'parameter'", "'parameters'?"]),
        ({"name": "Krum", "parameters": [1]}, ["must be a table", "[1]"]),
        ({"name": "Krum", "parameters": {"F": 1}}, ["no parameter 'F'", "did you mean 'f'?"]),
        ({"name": "Median", "parameters": {"f": 1}}, ["no parameter 'f'; it has none"]),
        ({"name": "Krum", "parameters": {"f": 1.5}}, ["Krum's f must be a whole number, not 1.5"]),
        ({"name": "Krum", "parameters": {"f": True}}, ["must be a whole number"]),
        ({"name": "CenteredClipping", "parameters": {"m": ["a"]}}, ["a list of numbers"]),
        ({"name": "NNM"}, ["there is no 'NNM'"]),
    ],
)
def test_a_mistake_is_explained(info, words):
    (problem,) = check_info(info, AGGREGATORS, "here")
    assert all(word in problem for word in words), problem


def test_all_mistakes_are_reported_at_once():
    info = {"name": "Bucketing", "parameters": {"s": "2", "size": 3}, "more": 1}
    assert len(check_info(info, PRE_AGGREGATORS, "here")) == 3


def test_the_module_does_not_import_torch():
    import subprocess
    import sys

    code = "import learner.job.byzantine.aggregators, sys; sys.exit('torch' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], timeout=60, check=False).returncode == 0
