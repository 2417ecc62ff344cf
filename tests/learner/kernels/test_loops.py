"""The kernels have the bits of their reference, wherever they are compiled."""

import os
import subprocess
import sys
from copy import deepcopy
from pathlib import Path

import numpy as np
import pytest

from learner.kernels.loading import kernels
from tests.learner.kernels import reference
from tests.learner.kernels.reference import F

ROOT = Path(__file__).parents[3]


@pytest.mark.quick
@pytest.mark.parametrize("size", [1, 31, 32, 257, 1 << 16])
def test_each_kernel_has_the_bits_of_the_reference(size):
    random = np.random.default_rng(size)
    vectors = F(random.standard_t(2, (3, size)) * (random.random((3, size)) < 0.9))
    first, second, third = vectors
    halves = [reference.narrow(vector) for vector in vectors]
    to_quantize = first, second, F(1.7), F(random.uniform(0.55, 0.65, size))
    levels, _, _ = reference.quantize(*to_quantize)
    calls = [
        ("survey", first),
        ("bounds_of", first, second),
        ("bounds_of", first, first),
        ("quantize", *to_quantize),
        ("pack", levels),
        ("add_decoded", first, *reference.pack(levels), F(0.3), third, F(0.7)),
        ("add_decoded", first, *reference.pack(levels.clip(-127)), F(0.3), third, F(0.7)),
        ("add_scaled", first, second, F(0.3)),
        ("add_within", first, second, F(-0.3), F(2)),
        ("reference_of", first, halves[1], F(0.75)),
        ("change_of", first, second, third, halves[0], F(0.75)),
        ("keep_change", first, second, third),
        ("tracker_of", first, halves[1], F(0.9)),
        ("store", first, halves[1]),
        ("widen", halves[0]),
        ("move", first, halves[1], third, halves[0]),
        ("correct", *halves, second, third, F(0.7), F(0.9), F(2)),
        ("correct", *halves, second, third, F(0), F(0.9), F(2)),
    ]
    for name, *arguments in calls:
        ours, theirs = deepcopy(arguments), deepcopy(arguments)
        result = getattr(kernels, name)(*ours)
        np.testing.assert_equal((result, ours), (getattr(reference, name)(*theirs), theirs), name)


CHECKED = """
from numba.core.caching import CacheImpl
CacheImpl._locator_classes = []  # as if no folder were writable

import numpy, pytest
from learner.kernels.loading import kernels
from tests.learner.exchange import test_level_code
from tests.learner.kernels import test_loops

with pytest.raises(IndexError):
    kernels.dot(numpy.ones(2, "f4"), numpy.ones(1, "f4"))
assert kernels.dot.stats.cache_path is None
for size in 1, 33, 1 << 16:
    test_loops.test_each_kernel_has_the_bits_of_the_reference(size)
test_level_code.fuzz(trials=10_000)
"""


@pytest.mark.gate
def test_with_bounds_checks_on_a_plain_processor_and_without_a_cache():
    settings = {"NUMBA_BOUNDSCHECK": "1", "NUMBA_CPU_NAME": "generic"}
    subprocess.run([sys.executable, "-c", CHECKED], cwd=ROOT, env=os.environ | settings, check=True)


def test_no_process_imports_numba_at_its_start():
    imports = "import sys, daemon.main, gossipd.peer, learner.learner, learner.lab"
    program = f"{imports}; sys.exit('numba' in sys.modules)"
    subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True)
