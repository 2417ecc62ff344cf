"""What torch_internals needs of torch and torch does not promise."""

import subprocess
import sys

import pytest
import torch
from torch import nn

from learner.training.torch_internals import has_hooks

pytestmark = pytest.mark.gate

CHANGED = f"torch {torch.__version__} differs: see learner/training/torch_internals.py"


@pytest.mark.parametrize("register", ["register_forward_hook", "register_forward_pre_hook"])
def test_a_layers_hooks_are_seen(register):
    layer = nn.Linear(2, 2)
    assert not has_hooks(layer)
    hook = getattr(layer, register)(lambda *seen: None)
    assert has_hooks(layer), CHANGED
    hook.remove()
    assert not has_hooks(layer), CHANGED


def test_training_does_not_import_the_compiler_or_scikit_learn():
    code = (
        "import sys\n"
        "from learner.data import dataset as data\n"
        "from learner.training import assembly\n"
        "from learner.job.settings import Job\n"
        "job = Job()\n"
        "trainer = assembly.one_peer(job, data.load(job.data, '', '', 1), 0)\n"
        "trainer.run(2)\n"
        "trainer.restore(trainer.state())\n"
        "print([name for name in ('torch._dynamo', 'sympy', 'sklearn') if name in sys.modules])\n"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=60
    )
    assert done.stdout.strip() == "[]", CHANGED
