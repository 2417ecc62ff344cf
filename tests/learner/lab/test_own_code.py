"""Algorithms, rules and topologies from outside, in the laboratory; and the documentation's own."""

import re
import sys
import tomllib
from pathlib import Path

import pytest
import torch

from learner.errors import LearnerError
from learner.job.reading import job_from_table
from learner.lab.run import run

GUIDE = Path(__file__).parents[3] / "docs" / "programming" / "algorithms.md"


def own(name, **options):
    return {"name": f"tests.own_code:{name}", **options}


@pytest.mark.parametrize(
    "changes",
    [
        {"algorithm": own("Eager")},
        {"algorithm": own("Declared", traits={"over_rounds": True})},
        {"algorithm": own("Remembering")},
        {"robust": {"rule": "tests.own_code:weighted"}},
        {"gossip": {"topology": "tests.own_code:ring", "options": {"step": 5}}},
    ],
)
@pytest.mark.parametrize("mode", ["sync", "async"])
def test_code_from_outside_that_does_the_same_gives_the_same(make_job, changes, mode):
    training = {"mode": mode}
    expected = run(make_job(training=training)).models
    found = run(make_job(training=training, **changes)).models
    torch.testing.assert_close(found, expected, rtol=1e-5, atol=1e-6)


def test_a_job_need_not_state_a_trait_that_the_base_class_gained_later(make_job):
    found = run(make_job(algorithm=own("Diffusing", traits={"own_steps": True}))).models
    assert torch.equal(found, run(make_job(algorithm="dgd")).models)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"algorithm": own("Diffusing")}, r"write algorithm.traits = \{own_steps = true"),
        (
            {
                "algorithm": own(
                    "Agreeing", contraction=0.5, traits={"own_steps": True, "over_rounds": True}
                ),
                "gossip": {"wire": "topk"},
            },
            "algorithm.contraction needs every round's whole message",
        ),
        ({"algorithm": own("Lazzy")}, "did you mean 'Lazy'"),
        ({"algorithm": own("Lazy", options={"shar": 1})}, "unexpected keyword argument 'shar'"),
        ({"algorithm": own("ring")}, "must be a class derived from learner.algorithms.base"),
        ({"algorithm": own("Forgetful")}, r"Forgetful.local must return .* not NoneType"),
        ({"algorithm": own("Declared")}, r"write algorithm.traits = \{over_rounds = true\}"),
        (
            {"robust": {"rule": "tests.own_code:all_rows"}},
            r"all_rows must return .* \[6\], not",
        ),
        ({"robust": {"rule": "tests.own_code:ring"}}, "ring failed: TypeError"),
        ({"gossip": {"topology": "tests.absent:ring"}}, "no module 'tests.absent'; install it"),
        ({"gossip": {"topology": "tests.own_code:even_only"}}, "no graph of 5 peers: .* pairs"),
    ],
)
def test_the_mistakes_of_a_first_day_are_explained(make_job, changes, message):
    with pytest.raises(LearnerError, match=message) as caught:
        run(make_job(partition={"parts": 5}, **changes))
    assert caught.value.kind == "job"


def test_the_examples_of_the_documentation_run(tmp_path, monkeypatch):
    section = GUIDE.read_text("utf-8").partition("## Your own algorithm")[2]
    blocks = re.findall(r"```\w+\n# (\S+)\n(.*?)```", section, re.DOTALL)
    files = dict(blocks)
    assert len(blocks) == len(files) == 5
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    monkeypatch.syspath_prepend(tmp_path)
    table = tomllib.loads(files["job.toml"])
    job = job_from_table(table | {"training": {"rounds": 2}}, source="job.toml")
    named = job.local_names()
    assert [name.partition(":")[0] + ".py" for name in named] == list(files)[:3]
    assert tomllib.loads(files["gossipd.toml"])["learner"]["allow"] == list(named)
    assert run(job).accuracy > 0.5
    for name in named:
        sys.modules.pop(name.partition(":")[0], None)
