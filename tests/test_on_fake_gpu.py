"""The tests of all files named gpu_*.py, in a process that has the device of tests/fake_gpu.py."""

import subprocess
import sys
from pathlib import Path

import pytest
import torch

pytestmark = pytest.mark.gate

TESTS = Path(__file__).parent


@pytest.mark.cold
@pytest.mark.xdist_group("gpu")  # so that it begins early, and no worker waits for its end
@pytest.mark.skipif(not hasattr(torch._C, "_acc"), reason="this PyTorch has no backends in Python")
def test_all_pass_on_the_fake_gpu(tmp_path_factory, pytestconfig):
    folder = tmp_path_factory.mktemp("g")  # short, because the tests put Unix sockets into it
    files = sorted(TESTS.rglob("gpu_*.py"))
    assert files
    options = ["-p", "tests.fake_gpu", "-p", "no:cacheprovider", f"--basetemp={folder}"]
    if pytestconfig.option.strict_skips:
        options.append("--strict-skips")
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options, *files],
        cwd=TESTS.parent,
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr
