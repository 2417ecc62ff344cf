"""`.ci/run` chooses its stages, here with programs that only say how they were called."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.tiers.stages import STAGES

pytestmark = pytest.mark.posix("it is a script for bash")

PROGRAMS = {
    "make": 'echo "made $1 $TESTS_SEED $PYTHONHASHSEED $2"; [ "$1" != "$FAILS" ]',
    ".ci/lowest": "",
    ".ci/release": '[ "$FAILS" != release ]',
    ".ci/without-study": "",
    "git": r"printf '.ci/release\0'",
    "id": "echo 1000",  # only root installs system packages
}
GATE = ["install-dev", "test", "types", "javascript", "install-all", "test-long"]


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


@pytest.mark.parametrize("failing", ["test", "release", "test-long"])
def test_a_failed_stage_hides_no_other_and_can_be_repeated(ci, failing):
    gate = ci(FAILS=failing)
    assert (gate.returncode, re.findall(r"made (\S+) 0 0", gate.stdout)) == (1, GATE)
    assert re.search(rf"(?m)^{failing}: \d+ s, exit code 1", gate.stdout)
    assert gate.stdout.endswith(f"to repeat: TESTS_SEED=0 .ci/run {failing}\n")


def test_the_gate_runs_later_what_make_test_has_not_passed(ci):
    gate = ci()
    assert gate.returncode == 0
    file = re.search(r"made test .*--note-passed=(\S+)", gate.stdout)[1]
    assert re.search(rf"made test-long .*--stage=quick --omit-passed={file}", gate.stdout)


def test_full_draws_a_seed_and_runs_every_stage_without_skips(ci):
    full = ci("full")
    seed = re.match(r"TESTS_SEED=([1-9]\d*)", full.stdout)[1]
    strict = re.findall(rf"made test-(\S+) {seed} {seed} .*--strict-skips", full.stdout)
    assert (full.returncode, {"quick", *strict}) == (0, set(STAGES))


def test_one_stage_runs_with_a_given_seed(ci):
    chaos = ci("test-chaos", TESTS_SEED="7")
    assert re.findall(r"made (test\S*) 7 7", chaos.stdout) == ["test-chaos"]


def test_a_failed_installation_ends_the_run(ci):
    gate = ci(FAILS="install-dev")
    assert (gate.returncode, re.findall(r"made (\S+)", gate.stdout)) == (1, ["install-dev"])


def test_an_unknown_stage_is_refused_before_any_work(ci):
    refused = ci("test", "long")
    assert (refused.returncode, refused.stdout) == (2, "")
    assert "test-long" in refused.stderr


def test_a_seed_that_python_cannot_take_is_refused(ci):
    for seed in ("abc", str(2**32)):
        refused = ci(TESTS_SEED=seed)
        assert (refused.returncode, refused.stdout) == (2, "")


@pytest.mark.skipif(not shutil.which("make"), reason="needs make")
@pytest.mark.parametrize("stage", [stage for stage in STAGES if stage != "quick"])
def test_make_names_a_stage_so_that_pytest_takes_it_for_no_folder(stage):
    command = ["make", "--dry-run", f"test-{stage}"]
    variables = {"PATH": os.environ["PATH"]}
    printed = subprocess.check_output(command, cwd=Path(__file__).parents[1], env=variables)
    assert f"--stage={stage}" in printed.decode().split()
