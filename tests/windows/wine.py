"""Runs Windows' programs in the Wine that `make test-wine` sets up."""

import os
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
WINE = ROOT / ".venv" / "wine"
DRIVE = WINE / "prefix" / "drive_c"
LIMIT_S = 300.0
OUTPUT_BYTES = 1 << 20  # it waits in a pipe, because Python under Wine cannot write to a Linux file

needs_wine = pytest.mark.skipif(not (WINE / "python").exists(), reason="see: make test-wine")


@contextmanager
def start(words, folder):
    """Run a program until the block ends, without the variables of tests/conftest.py."""
    variables = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("XDG_", "TESTS_", "PYTEST_", "HF_"))
    }
    variables |= {"PWD": str(folder), "GOSSIPD_OVERLAY_MAP_PORT": "false"}
    with subprocess.Popen(
        words,
        cwd=folder,
        env=variables,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        pipesize=OUTPUT_BYTES,
    ) as process:
        os.set_blocking(process.stdout.fileno(), False)  # Wine's own services keep it open
        try:
            yield process
        finally:
            process.kill()
            print(new_output(process))


def new_output(process):
    return (process.stdout.read() or b"").decode(errors="replace")


def run(*words, folder=DRIVE, code=0):
    """Return a program's output."""
    with start(words, folder) as process:
        process.wait(LIMIT_S)
        text = new_output(process)
    assert process.returncode == code, text
    return text


def python(*words, **options):
    return run(WINE / "python", *words, **options)
