"""Puts each case into exactly one stage, and selects the stages of `--stage`.

The gate has the stages `quick` (`make test`) and `long`. Only `.ci/run full` has the others. A
case's measured time decides its tier, unless the marker `quick` or `gate` pins it. Without
`--stage`, pytest runs all cases of the paths that it gets, and without paths the quick ones.
"""

from fnmatch import fnmatch
from pathlib import Path

import pytest

from tests.releases.programs import COMMITS
from tests.tiers.times import GATE_S, PINNED_QUICK_S, QUICK_S, name_of, read_times

# The stages for slow cases in these files. All other slow cases are in the stage `slow`.
SUBJECTS = {
    "tests/system/test_chaos.py": "chaos",
    "tests/system/test_expiry.py": "chaos",
    "tests/system/test_*attacks.py": "attacks",
    "tests/fuzz/*": "attacks",
    "tests/examples/*": "examples",
    "tests/benchmarks/*": "benchmarks",
}
# The stages for all cases in these folders.
FOLDERS = {"tests/windows/": "wine", "tests/cuda/": "cuda"}
STAGES = (
    *("quick", "long", "slow"),
    *dict.fromkeys(SUBJECTS.values()),
    "older-releases",
    *FOLDERS.values(),
)


def stage_of(item, seconds):
    """Return a case's stage. `seconds` is 0 if it is quick, or has not been timed."""
    file = item.nodeid.partition("::")[0]
    parameters = item.name.partition("[")[2]
    for folder, stage in FOLDERS.items():
        if file.startswith(folder):
            return stage
    # This comes before the markers, so that a pinned test has only the last release in the gate.
    # A case of tests/releases may look quick because the case before it has run the release.
    is_older = any(commit in parameters for commit in COMMITS[:-1])
    if is_older and (seconds > QUICK_S or file.startswith("tests/releases/")):
        return "older-releases"

    if seconds <= QUICK_S or item.get_closest_marker("quick"):
        # `make test` downloads nothing, and has no quiet machine.
        needs_more = "hub" in item.fixturenames or item.get_closest_marker("alone")
        return "long" if needs_more or seconds > PINNED_QUICK_S else "quick"
    if seconds <= GATE_S or item.get_closest_marker("gate"):
        return "long"
    return next((stage for files, stage in SUBJECTS.items() if fnmatch(file, files)), "slow")


def pytest_addoption(parser):
    parser.addoption("--stage", action="append", choices=STAGES, help="select this stage's cases")
    parser.addoption("--note-passed", type=Path, help="add the cases that pass to this file")
    parser.addoption("--omit-passed", type=Path, help="leave out the cases in this file")


def pytest_collection_modifyitems(config, items):
    has_paths = config.args_source == pytest.Config.ArgsSource.ARGS
    stages = config.option.stage or (STAGES if has_paths else ["quick"])
    times = read_times(config.rootpath)
    passed = set()
    if config.option.omit_passed:
        passed.update(config.option.omit_passed.read_text("utf-8").splitlines())

    selected = []
    others = []
    for item in items:
        name = name_of(item)
        if stage_of(item, times.get(name, 0.0)) in stages and name not in passed:
            selected.append(item)
        else:
            others.append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = selected


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    """Note a case that passes. `make test` skips what needs optional packages, so the gate's next
    stage runs each quick case that is not noted."""
    result = yield
    if path := item.config.option.note_passed:
        with path.open("a", encoding="utf-8") as file:
            file.write(f"{name_of(item)}\n")
    return result
