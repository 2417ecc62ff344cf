"""`.ci/run` chooses its stages, here with programs that only say how they were called."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.posix("it is a script for bash")

PROGRAMS = {
    "make": 'echo "made $1 $PYTHONHASHSEED"; [ "$1" != "${FAILS:-test-long}" ]',
    ".ci/lowest": "",
    ".ci/release": "",
    ".ci/without-study": "",
    "git": r"printf '.ci/release\0'",
    "chrt": 'shift 2; exec "$@"',  # at the lowest priority, it would wait for all other tests
    "setsid": '[ "$2" = true ] || { shift 5; exec "$@"; }',
    "id": "echo 1000",  # only root installs system packages
}


@pytest.fixture
def ci(tmp_path):
    (tmp_path / ".ci").mkdir()
    (tmp_path / ".venv" / "bin").mkdir(parents=True)
    script = shutil.copy(Path(__file__).parents[1] / ".ci" / "run", tmp_path / ".ci")
    for name, text in PROGRAMS.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o700)

    def run(*stages, **variables):
        variables["PATH"] = f"{tmp_path}:{os.environ['PATH']}"
        return subprocess.run([script, *stages], env=variables, capture_output=True, text=True)

    return run


def test_a_failed_stage_hides_no_other_and_can_be_repeated(ci):
    first = ci("test-long", "javascript")
    seed = re.match(r"PYTHONHASHSEED=(\d+)", first.stdout)[1]
    targets = re.findall(rf"made (\S+) {seed}", first.stdout)
    assert (first.returncode, targets) == (1, ["install-dev", "test-long", "javascript"])
    assert first.stdout.endswith(f"to repeat: PYTHONHASHSEED={seed} .ci/run test-long\n")
    second = ci("test", PYTHONHASHSEED="0")
    assert second.returncode == 0
    assert "made test 0" in second.stdout


@pytest.mark.parametrize("failing", ["none", "other-types", "test-simulations"])
def test_the_stages_in_the_background_count_and_are_shown_last(ci, failing):
    whole = ci(FAILS=failing)
    targets = re.findall(r"made (\S+)", whole.stdout)
    assert targets[-4:] == ["test-system", "test-alone", "other-types", "test-simulations"]
    assert whole.returncode == (0 if failing == "none" else 1), whole.stdout + whole.stderr


def test_an_unknown_stage_is_refused_before_any_work(ci):
    refused = ci("test", "long")
    assert (refused.returncode, refused.stdout) == (2, "")
    assert "test-long" in refused.stderr
