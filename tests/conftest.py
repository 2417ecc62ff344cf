"""What all tests share: hypothesis tries the same examples every time, however long a busy machine
takes, Trio runs tasks in the same order, networks begin with the same weights, and the garbage
collector leaves alone what importing all tests has made. No test reaches the Hugging Face Hub or
the user's bases, unless it asks for `hub`."""

import atexit
import functools
import gc
import json
import logging
import os
import random
import re
import shutil
import sys
import tempfile
import threading
from pathlib import Path

import pytest
import trio
from hypothesis import HealthCheck, settings

from gossipd.bases.hub import cache
from gossipd.launch import has_study
from tests import published_api

if sys.platform == "linux":
    from tests.forks import client as forks

pytest_plugins = [f"tests.tiers.{name}" for name in ("times", "stages", "skips", "workers")]

# Tests run beside each other, and threads of PyTorch and numpy spin while they wait for a core.
os.environ.setdefault("OMP_NUM_THREADS", "1")
LARGE_LIBRARY_MODULES = 100
SEED = int(os.environ.get("TESTS_SEED", "0"))  # `.ci/run full` draws it
OUTSIDE = "TESTS_HUB_SETTINGS"  # how the hub was reached before it was hidden


def hide_the_hub():
    """By variables, which other processes inherit, and which the hub's client reads only once. The
    caches of other programs (fonts, browsers) stay."""
    caches = Path(tempfile.mkdtemp(prefix="gossipd-tests-"))
    atexit.register(shutil.rmtree, caches, ignore_errors=True)
    for one in Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache").glob("*"):
        if one.name not in ("gossipd", "huggingface"):
            (caches / one.name).symlink_to(one)
    before = {"HF_HUB_OFFLINE": os.environ.get("HF_HUB_OFFLINE", "0"), "HF_HUB_CACHE": str(cache())}
    os.environ[OUTSIDE] = json.dumps(before)
    os.environ.update(XDG_CACHE_HOME=str(caches), HF_HUB_CACHE=f"{caches}/hub", HF_HUB_OFFLINE="1")
    os.environ.pop("GOSSIPD_BASES", None)


if OUTSIDE not in os.environ:  # else this is a worker of xdist
    hide_the_hub()
    # `gossipd open` registers its data directory there.
    os.environ["XDG_DATA_HOME"] = os.path.join(os.environ["XDG_CACHE_HOME"], "gossipd-data")
    os.environ.pop("SSH_CONNECTION", None)  # the home page would ask for tunnels
    if sys.platform == "linux":
        os.environ[forks.SETTINGS] = forks.settings(os.environ["XDG_CACHE_HOME"])
FORKS = os.environ.get(forks.SETTINGS) if sys.platform == "linux" else None

settings.register_profile(
    "tests",
    max_examples=40,
    deadline=None,
    derandomize=SEED == 0,
    database=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("tests")


@pytest.fixture(autouse=True)
def same_order_of_tasks():
    """Trio picks the order of ready tasks at random; these are its switches for test tools."""
    trio._core._run._ALLOW_DETERMINISTIC_SCHEDULING = True
    trio._core._run._r.seed(SEED)


@pytest.fixture(autouse=True)
def same_random_numbers():
    """Seed the global generators, so that no test depends on chance or on the tests before it."""
    random.seed(0)
    if numpy_random := sys.modules.get("numpy.random"):
        numpy_random.seed(0)
    if torch := sys.modules.get("torch"):
        torch.default_generator.manual_seed(0)


@pytest.fixture(autouse=True)
def no_log_to_closed_streams():
    """A library that is first imported under `capsys` logs to that test's stderr for good. Each of
    its later lines would put a traceback into another test's output."""
    for reference in list(logging._handlerList):
        handler = reference()
        if type(handler) is logging.StreamHandler and getattr(handler.stream, "closed", False):
            handler.stream = sys.__stderr__
            vars(handler).pop("flush", None)  # transformers binds the old stream's


@pytest.fixture(autouse=True)
def no_kept_memory():
    """Free the memory of `average` now, and not while a later test counts its descriptors."""
    yield
    if kept_memory := sys.modules.get("gossipd.kept_memory"):
        for timer in list(kept_memory._idle):
            timer.cancel()
            timer.function()


@pytest.fixture(autouse=True)
def no_script_trains_on():
    """Stop the `Script` threads that a test leaves running. Without its learner, one trains alone,
    and would attach to whatever a later test puts in the daemon's place."""
    earlier = set(threading.enumerate())
    yield
    if scripts := sys.modules.get("tests.gossipd.conftest"):
        for thread in threading.enumerate():
            if isinstance(thread, scripts.Script) and thread not in earlier:
                thread.stop()


@pytest.fixture(autouse=True)
def api_as_published():
    """Fail a test that has met an answer, an error or an event unlike its declaration."""
    yield
    violations = sorted(published_api.violations)
    published_api.violations.clear()
    if violations:
        pytest.fail("\n".join(["gossipd/api or @method says otherwise:", *violations]), False)


@functools.cache
def uses_releases(file):
    return file.parent.name in ("releases", "deploy") or "tests.releases" in file.read_text("utf-8")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item):
    """Begin to watch the API before any fixture calls it."""
    published_api.checks_clients = not uses_releases(item.path)
    published_api.watch_clients()
    if "daemon.events" in sys.modules:  # other tests need not wait for the daemon's imports
        published_api.watch_peers()


@pytest.fixture
def hub(monkeypatch):
    """The processes that the test starts can download, and see Hugging Face's cache."""
    for name, value in json.loads(os.environ[OUTSIDE]).items():
        monkeypatch.setenv(name, value)


def pytest_addoption(parser):
    parser.addoption("--cold", action="store_true", help="start no program from a fork server")
    parser.addoption("--record-releases", action="store_true", help="renew tests/releases/recorded")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    """Skip what this system lacks. On Linux, the programs that tests start are forks."""
    if sys.platform == "win32" and (mark := item.get_closest_marker("posix")):
        pytest.skip(mark.args[0])
    if not FORKS:
        return
    os.environ.pop(forks.SETTINGS, None)
    is_cold = item.config.option.cold or item.get_closest_marker("cold")
    if not is_cold:
        forks.install()
        os.environ[forks.SETTINGS] = FORKS
        os.environ["TESTS_SHARE_THE_CPU"] = "" if item.get_closest_marker("alone") else "1"


@functools.cache
def imports_study(file):
    """Whether a module of the tests imports the study, also through another one."""
    for name in re.findall(r"^from ([\w.]+) import", file.read_text("utf-8"), re.MULTILINE):
        if name.startswith(("gossipd_study", "tests.study")):
            return True
        imported = Path(__file__).parents[1].joinpath(*name.split(".")).with_suffix(".py")
        if name.startswith("tests.") and imported.exists() and imports_study(imported):
            return True
    return False


def pytest_ignore_collect(collection_path):
    """Without the study (.ci/without-study), leave out the files that import it."""
    if collection_path.suffix == ".py" and not has_study() and imports_study(collection_path):
        return True
    return None


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Import without the garbage collector, and let it skip the million objects that remain: each
    of its full passes would take half a second."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(20_000)  # most objects of a test are gone before a pass
        gc.enable()


@pytest.fixture(autouse=True, scope="module")
def frozen_libraries():
    """The same for the large libraries that tests import later."""
    before = len(sys.modules)
    yield
    if len(sys.modules) > before + LARGE_LIBRARY_MODULES:
        gc.collect()
        gc.freeze()


class Progress:
    """A line for each tenth of the tests, in place of a dot for each that passes."""

    def __init__(self, config):
        self._config, self._total, self._done = config, 0, 0

    def pytest_collection_finish(self, session):
        self._total = len(session.items)

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids):
        self._total = len(ids)

    def pytest_report_teststatus(self, report):
        if report.when == "call" and report.passed and not hasattr(report, "wasxfail"):
            return "passed", "", "PASSED"
        return None

    def pytest_runtest_logfinish(self):
        self._done += 1
        if self._done % max(self._total // 10, 50) == 0:
            terminal = self._config.pluginmanager.get_plugin("terminalreporter")
            terminal.write_line(f"{self._done:,} of {self._total:,} tests done")


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config):
    if SEED:
        config.option.hypothesis_seed = SEED
    if config.get_verbosity() < 0 and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Progress(config))
