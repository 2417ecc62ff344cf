"""Models that are made by code from the job."""

import pytest
import torch

from learner.errors import LearnerError
from learner.job.settings import Model
from learner.model import networks

CODE = """
from dataclasses import dataclass

import torch


@dataclass
class Sizes:
    hidden: int


def build(shape, classes, hidden=3):
    sizes = Sizes(hidden)
    return torch.nn.Sequential(
        torch.nn.Linear(shape[0], sizes.hidden), torch.nn.Linear(sizes.hidden, classes)
    )
"""


def test_the_code_makes_the_model():
    module = networks.build(Model("net.py:build", {"hidden": 5}, code=CODE), (4,), 2, seed=1)
    assert module(torch.zeros(7, 4)).shape == (7, 2)
    assert module[0].out_features == 5


@pytest.mark.parametrize(
    ("code", "told"),
    [
        ("x = 1\n\nimport nowhere_to_be_found\n", "net.py, line 3, fails: ModuleNotFoundError"),
        ("x = (\n", "net.py, line 1, fails: SyntaxError"),
        ("import json\n\njson.loads('{')\n", "net.py, line 3, fails: JSONDecodeError"),
        ("def built(): ...", "module net.py has no 'build'"),
        ("raise SystemExit(3)", "net.py, line 1, fails: SystemExit"),
    ],
)
def test_a_mistake_in_it_is_named_with_its_line(code, told):
    with pytest.raises(LearnerError, match=told):
        networks.build(Model("net.py:build", code=code), (4,), 2, seed=1)
