"""The programs of all releases, from the git history, and what they do with the same inputs.

A probe is a script in `probes/` that runs with any of these programs. It gets the commit of its
program ("today" for the working tree) and further arguments, and leaves its observations in the
variable OBSERVED: plain data by the names of its cases, with {"refused": message} for an input
that the program does not take.
"""

import atexit
import functools
import io
import json
import math
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from tests.releases.differences import CORRECTED

ROOT = Path(__file__).parents[2]
PROBES = Path(__file__).parent / "probes"
TODAY = "today"


@dataclass(frozen=True)
class Release:
    commit: str
    version: str
    protocol: int


RELEASES = (
    Release("0410fba", "0.1.0", 5),
    Release("10f101a", "0.1.0", 12),
    Release("0396abb", "0.1.0", 17),
)
COMMITS = tuple(release.commit for release in RELEASES)

# An editable installation would supply today's modules where a release has none of that name.
RUNNER = """
import json, runpy, sys
sys.meta_path[:] = [f for f in sys.meta_path if "__editable__" not in getattr(f, "__module__", "")]
result, sys.argv = sys.argv[1], sys.argv[2:]
observed = runpy.run_path(sys.argv[0], run_name="__main__")["OBSERVED"]
with open(result, "w") as file:
    json.dump(observed, file)
"""


@functools.cache
def source_of(commit):
    """A folder with all files of a release, for PYTHONPATH. Skips the test without git history."""
    if commit == TODAY:
        return ROOT
    packed = subprocess.run(["git", "-C", ROOT, "archive", commit], capture_output=True)
    if packed.returncode:
        pytest.skip(f"no git history with {commit}: {packed.stderr.decode()[:200].strip()}")
    folder = Path(tempfile.mkdtemp(prefix=f"gossipd-{commit}-"))
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    with tarfile.open(fileobj=io.BytesIO(packed.stdout)) as tar:
        tar.extractall(folder, filter="data")
    return folder


def observe(probe, commit, *arguments, path=(), cwd=None):
    """What a probe observes with one program. `path`: more folders with modules, which come
    first."""
    variables = {
        "PYTHONPATH": os.pathsep.join(map(str, [*path, source_of(commit)])),
        "GOSSIPD_OVERLAY_MAP_PORT": "false",
    }
    with tempfile.TemporaryDirectory() as folder:
        result = Path(folder) / "observed.json"
        command = [sys.executable, "-P", "-c", RUNNER, result, PROBES / f"{probe}.py", commit]
        done = subprocess.run(
            [*command, *map(str, arguments)],
            env=os.environ | variables,
            cwd=cwd or folder,
            capture_output=True,
            text=True,
            timeout=1200,
        )
        assert done.returncode == 0, f"{probe} with {commit}:\n{done.stderr[-3000:]}"
        return json.loads(result.read_text())


def is_refused(observation):
    return isinstance(observation, dict) and "refused" in observation


def unexplained(kind, commit, then, now, *, tolerance=1e-5):
    """A line for each case that a release took and today's program treats otherwise, unless the
    table of corrected results has it; and for each row of that table that explains nothing."""
    found = {
        case: difference
        for case, observation in then.items()
        if not is_refused(observation)
        and (difference := _difference(observation, now.get(case), tolerance))
    }
    rows = [row for row in CORRECTED if row.kind == kind and commit in row.releases]
    lines = [
        f"{case}{difference}"
        for case, difference in found.items()
        if not any(fnmatchcase(case, row.cases) for row in rows)
    ]
    return lines + [
        f"{row.cases}: in the table of corrected results, but equal"
        for row in rows
        if not any(fnmatchcase(case, row.cases) for case in found)
    ]


def _difference(then, now, tolerance):
    """Where two observations differ first, '' if they do not."""
    if isinstance(then, dict) and isinstance(now, dict) and then.keys() == now.keys():
        parts = ((key, then[key], now[key]) for key in then)
    elif isinstance(then, list) and isinstance(now, list) and len(then) == len(now):
        parts = zip(range(len(then)), then, now, strict=True)
    else:
        if isinstance(then, float) and isinstance(now, float):
            is_close = math.isclose(then, now, rel_tol=tolerance, abs_tol=tolerance)
            if is_close or (math.isnan(then) and math.isnan(now)):
                return ""
        return "" if then == now else f": was {then!r:.300}, is {now!r:.300}"
    for key, before, after in parts:
        if difference := _difference(before, after, tolerance):
            return f"[{key!r}]{difference}"
    return ""
