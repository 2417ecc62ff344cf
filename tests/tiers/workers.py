"""Shares the cases among processes: the two halves of `make test`, or the workers of xdist."""

import sys
import zlib
from pathlib import Path

import pytest

# The cases of a file in these folders may share networks or observations, so they stay together.
GROUPED_BY_FILE = ("tests/system/", "tests/releases/", "tests/deploy/", "tests/examples/")


def pytest_addoption(parser):
    parser.addoption("--half", type=int, choices=(1, 2), help="collect only half of the files")


def pytest_ignore_collect(collection_path, config):
    if config.option.half and collection_path.suffix == ".py":
        half = 1 + zlib.crc32(collection_path.name.encode()) % 2
        if half != config.option.half:
            return True
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    for item in items:
        if item.get_closest_marker("xdist_group") or item.get_closest_marker("alone"):
            continue
        if item.nodeid.startswith(GROUPED_BY_FILE):
            item.add_marker(pytest.mark.xdist_group(item.path.stem))
    items.sort(key=_place_in_order)


def _place_in_order(item):
    """Groups take the longest, so they begin first. What needs a quiet machine comes last."""
    return bool(item.get_closest_marker("alone")), not item.get_closest_marker("xdist_group")


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item):
    """Run no other worker's case beside one marked `alone`. The wait is outside the time limit."""
    if not hasattr(item.config, "workerinput") or sys.platform == "win32":
        return (yield)
    import fcntl

    folder_of_all_workers = Path(item.config.option.basetemp).parent
    with (folder_of_all_workers / "machine.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX if item.get_closest_marker("alone") else fcntl.LOCK_SH)
        try:
            return (yield)
        finally:
            fcntl.flock(lock, fcntl.LOCK_UN)  # a fork of the case may still have the file open
