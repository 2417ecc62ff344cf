"""The measured times of the cases, in `times.json`. `pytest --record-times` renews those that pass.

A case's time is what it would take by itself: it includes the fixtures that it shares with its
module, and leaves out the wait for a free core. The file omits cases that are quick.
"""

import json
import time
from collections import defaultdict
from pathlib import Path

import pytest

FILE = Path("tests", "tiers", "times.json")
# The longest cases of `make test` and of the gate. They follow from the limits of these tiers: 350
# CPU seconds, and 30 minutes on two cores.
QUICK_S = 0.05
PINNED_QUICK_S = 0.75  # with the marker `quick`
GATE_S = 0.5
SCHEDULER_STATISTICS = Path("/proc/thread-self/schedstat")


def name_of(item):
    """A case's node id, without the group that xdist appends."""
    return f"{item.parent.nodeid}::{item.name}"


def read_times(root):
    """Return the seconds of the cases that are not quick, by their names."""
    files = json.loads((root / FILE).read_text("utf-8"))
    return {f"{file}::{case}": seconds for file in files for case, seconds in files[file].items()}


def write_times(root, times):
    """Write the file, without quick cases and without deleted functions."""
    files = defaultdict(dict)
    for name, seconds in sorted(times.items()):
        file, _, case = name.partition("::")
        rounded = float(f"{seconds:.2g}")
        if rounded > QUICK_S and _defines(root / file, case):
            files[file][case] = rounded
    (root / FILE).write_text(json.dumps(files, indent=1) + "\n", "utf-8")


def _defines(file, case):
    function = case.partition("[")[0].rpartition("::")[2]
    return file.exists() and f"def {function}(" in file.read_text("utf-8")


def clock_s():
    """A clock that, on Linux, stands still while this thread waits for a core."""
    if not SCHEDULER_STATISTICS.exists():
        return time.monotonic()
    waited_ns = int(SCHEDULER_STATISTICS.read_text().split()[1])
    return time.monotonic() - waited_ns / 1e9


class Stopwatch:
    """Times each case where it runs, and adds the result to its last report."""

    def __init__(self):
        self._began = 0.0
        self._has_passed = True
        self._shared_s = {}  # the set-up of each fixture of a module

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self):
        self._began = clock_s()
        self._has_passed = True

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef):
        if fixturedef.scope == "function":
            return (yield)
        began = clock_s()
        value = yield
        seconds = clock_s() - began
        self._began += seconds  # the first user pays no more than the others
        if fixturedef.scope == "module":
            self._shared_s[fixturedef] = seconds
        return value

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item, call):
        report = yield
        self._has_passed &= report.passed
        if call.when == "teardown" and self._has_passed:
            fixtures = item._fixtureinfo.name2fixturedefs.values()
            shared_s = sum(self._shared_s.get(overrides[-1], 0.0) for overrides in fixtures)
            report.times = {name_of(item): clock_s() - self._began + shared_s}
        return report


class Recorder:
    """Collects the times of all workers."""

    def __init__(self):
        self._times = {}

    def pytest_runtest_logreport(self, report):
        self._times |= getattr(report, "times", {})

    def pytest_sessionfinish(self, session):
        root = session.config.rootpath
        write_times(root, read_times(root) | self._times)


def pytest_addoption(parser):
    parser.addoption("--record-times", action="store_true", help=f"renew {FILE}")


def pytest_configure(config):
    if config.option.record_times:
        config.pluginmanager.register(Stopwatch())
        if not hasattr(config, "workerinput"):
            config.pluginmanager.register(Recorder())
