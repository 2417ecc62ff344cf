"""The plugins of this folder, with a real pytest in a small project."""

import json
import os
import re
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from tests.releases.programs import COMMITS, ROOT
from tests.tiers.stages import STAGES
from tests.tiers.times import FILE, GATE_S, PINNED_QUICK_S, read_times

pytestmark = pytest.mark.gate

PLUGINS = [f"-ptests.tiers.{name}" for name in ("times", "stages", "skips", "workers")]
XDIST = ("-pxdist.plugin", "-n2", "--dist=loadgroup")
SLOW_S = 2 * GATE_S


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write("pytest.ini", "[pytest]\nmarkers =\n quick\n gate\n alone\n xdist_group")
    write(FILE, "{}")


def write(name, text):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(textwrap.dedent(text))


def run(*arguments, code=0):
    """Return the outcome of each case, by its name without the file."""
    variables = {name: value for name, value in os.environ.items() if "PYTEST" not in name}
    variables |= {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-rA", "--basetemp=temporary", *PLUGINS, *arguments]
    done = subprocess.run(command, env=variables, capture_output=True, text=True)
    assert done.returncode == code, done.stdout + done.stderr
    lines = re.findall(r"(?m)^(PASSED|FAILED|ERROR) (?:\S+::)?([^\s@]+)", done.stdout)
    return {name: outcome for outcome, name in lines}


def test_each_case_is_in_the_one_stage_that_its_time_and_its_markers_give():
    write(
        "tests/test_any.py",
        f"""
        import pytest
        @pytest.mark.parametrize("size", ["new", "medium", "large"])
        def test_size(size): pass
        @pytest.mark.quick
        @pytest.mark.parametrize("size", ["medium", "large"])
        def test_pinned(size): pass
        @pytest.mark.alone
        def test_alone(): pass
        @pytest.mark.gate
        @pytest.mark.parametrize("commit", {COMMITS[-2:]})
        def test_release(commit): pass
        """,
    )
    older, last = (f"test_release[{commit}]" for commit in COMMITS[-2:])
    slow = dict.fromkeys(["test_size[large]", "test_pinned[large]", older, last], SLOW_S)
    medium = {"test_size[medium]": GATE_S, "test_pinned[medium]": PINNED_QUICK_S}
    times = {"tests/test_any.py": slow | medium}
    expected = {
        "quick": {"test_size[new]", "test_pinned[medium]"},
        "long": {"test_size[medium]", "test_pinned[large]", "test_alone", last},
        "slow": {"test_size[large]"},
        "older-releases": {older},
    }
    folders = {"chaos": "system", "attacks": "system", "wine": "windows"}
    for stage in set(STAGES) - expected.keys():
        file = f"tests/{folders.get(stage, stage)}/test_{stage}.py"
        write(file, f"def test_{stage}(): pass")
        times[file] = {f"test_{stage}": SLOW_S}
        expected[stage] = {f"test_{stage}"}
    write(FILE, json.dumps(times))

    assert {stage: set(run(f"--stage={stage}")) for stage in STAGES} == expected
    assert set(run()) == expected["quick"]
    assert set(run("tests")) == set().union(*expected.values())
    assert sorted([*run("tests", "--half=1"), *run("tests", "--half=2")]) == sorted(run("tests"))


def test_what_has_skipped_itself_runs_after_the_installation():
    skip = "pytest.importorskip('optional')"
    write("tests/test_file.py", f"import pytest\n{skip}\ndef test_file(): pass")
    write("tests/test_case.py", f"import pytest\ndef test_case(): {skip}\ndef test_core(): pass")
    assert run("--note-passed=passed") == {"test_core": "PASSED"}
    write("optional.py", "")
    assert run("--omit-passed=passed") == {"test_file": "PASSED", "test_case": "PASSED"}


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("def test_it(): pytest.skip('needs Windows')", 0),
        ("def test_it(): pytest.skip('the machine is busy')", 1),
        ("@pytest.mark.skip\ndef test_it(): pass", 1),
        ("@pytest.mark.xfail\ndef test_it(): assert False", 1),
        ("pytest.importorskip('optional')", 1),
    ],
    ids=["listed", "call", "marker", "expected failure", "file"],
)
def test_only_a_listed_reason_may_skip(text, code):
    write("tests/test_other.py", "def test_other(): pass")
    write("tests/test_skip.py", f"import pytest\n{text}")
    assert len(run("--strict-skips", *XDIST, code=code)) == 1 + code


def test_recorded_times_include_shared_fixtures_and_replace_only_what_has_passed():
    file = "tests/system/test_timed.py"
    write(
        file,
        """
        import pytest
        from tests.tiers import times
        spent = []
        times.clock_s = lambda: sum(spent)
        @pytest.fixture(scope="module")
        def network(): spent.append(20)
        def test_first(network): spent.append(1)
        def test_second(network): spent.append(2)
        def test_now_quick(): pass
        def test_skipped(): pytest.skip()
        """,
    )
    write(FILE, json.dumps({file: {"test_now_quick": 5, "test_skipped": 6, "test_deleted": 7}}))
    run("--record-times", "tests", *XDIST)
    expected = {"test_first": 21, "test_second": 22, "test_skipped": 6}
    assert read_times(Path()) == {f"{file}::{case}": seconds for case, seconds in expected.items()}


@pytest.mark.posix("locks that several processes share")
def test_no_case_runs_beside_one_that_is_marked_alone():
    write(
        "tests/test_quiet.py",
        """
        import pathlib, threading, pytest
        @pytest.fixture
        def running(request):
            file = pathlib.Path(f"{request.node.name}.running")
            file.touch()
            threading.Event().wait(0.2)
            yield len(list(file.parent.glob("*.running")))
            file.unlink()
        def test_busy(running): threading.Event().wait(0.3)
        @pytest.mark.alone
        @pytest.mark.parametrize("number", range(3))
        def test_quiet(running, number): assert running == 1
        """,
    )
    assert list(run("tests", *XDIST).values()) == ["PASSED"] * 4
