"""The pooled baseline is one model on all data, also with BatchNorm."""

from pathlib import Path

import pytest
import torch

from learner.job.algorithms import JOINT_STATISTICS
from tests.learner.lab_scripts import normalized_script as script

JOB = {"training": {"rounds": 2, "local_steps": 3}}


@pytest.fixture
def script_file():
    return Path(script.__file__)


def test_it_equals_a_plain_loop_over_the_joined_batches(simulate):
    model = script.new_model()
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for step in range(script.STEPS):
        batches = [script.batch(owner, step) for owner in range(3)]
        script.take_step(model, optimizer, *map(torch.cat, zip(*batches, strict=True)))
    buffers = (buffer for buffer in model.buffers() if buffer.is_floating_point())
    expected = torch.cat([tensor.detach().flatten() for tensor in (*model.parameters(), *buffers)])
    outcome = simulate(job=JOB, kind="centralized")
    torch.testing.assert_close(outcome.models[0], expected, atol=1e-3, rtol=1e-3)
    assert outcome.revision.endswith(JOINT_STATISTICS)


def test_owners_meet_again_if_one_has_more_passes(simulate):
    outcome = simulate(job=JOB, kind="centralized", arguments=("uneven",))
    assert not outcome.error
    assert outcome.steps == [script.STEPS] * 3
