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
import select
import signal
import subprocess
import sys
import tarfile
import tempfile
from contextlib import suppress
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from gossipd.system.locks import locked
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
    Release("f1725ee7", "0.2.0", 18),
    Release("eed4b687", "0.3.0", 19),
    Release("20fd53d9", "0.4.0", 20),
    Release("e15a8e4d", "0.5.0", 21),
    Release("623938d7", "0.6.0", 22),
    Release("b7cd5bc0", "0.7.0", 23),
    Release("4993cb2be", "0.8.0", 25),
    Release("34447cd3e", "0.9.0", 26),
)
COMMITS = tuple(release.commit for release in RELEASES)
LAST = RELEASES[-1]  # the only release whose daemons link with today's

# What the probes import besides PyTorch, in this order. The server imports it once for all.
LIBRARIES = {
    "jobs": ("sklearn.datasets",),
    "own_code": ("sklearn.datasets", "ignite.engine"),
    "models": ("torchvision", "timm"),
    "scripts": (
        "torchvision",
        "lightning",
        "peft",
        "transformers.trainer",
        "transformers.models.gpt2.modeling_gpt2",
        "bitsandbytes",  # peft imports it for the first adapter
        "opacus",
        "sklearn.datasets",
    ),
}
LIMIT_S = 500
# The workers of xdist share this folder, which `conftest` makes and removes.
SOURCES = Path(os.environ["XDG_CACHE_HOME"]) / "gossipd-releases"


def beside_today(commit):
    """The program of a peer that is not upgraded unless it must be, to link with today's."""
    return commit if commit == LAST.commit else TODAY


def source_of(commit):
    """A folder with all files of a release, for PYTHONPATH; tests must not change them. Skips the
    test without git history."""
    if commit == TODAY:
        return ROOT
    SOURCES.mkdir(exist_ok=True)
    with (SOURCES / "lock").open("w") as lock, locked(lock.fileno()):
        if not (SOURCES / commit).exists():
            packed = subprocess.run(["git", "-C", ROOT, "archive", commit], capture_output=True)
            if packed.returncode:
                pytest.skip(f"no git history with {commit}: {packed.stderr.decode()[:200].strip()}")
            folder = Path(tempfile.mkdtemp(dir=SOURCES))
            with tarfile.open(fileobj=io.BytesIO(packed.stdout)) as tar:
                tar.extractall(folder, filter="data")
            folder.rename(SOURCES / commit)
    return SOURCES / commit


@functools.cache
def _server():
    """The process that runs the probes (`probe_server`); it ends with this one."""
    variables = os.environ | {"GOSSIPD_OVERLAY_MAP_PORT": "false"}
    variables.pop("PYTHONDONTWRITEBYTECODE", None)  # each release is compiled once
    server = subprocess.Popen(
        [sys.executable, "-P", Path(__file__).with_name("probe_server.py")],
        env=variables,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )
    atexit.register(_end, server)
    return server


def _end(server):
    """End the server, and a probe that still runs."""
    if server.returncode is None:
        with suppress(subprocess.TimeoutExpired):
            server.communicate(timeout=5)
    if server.returncode is None:
        os.killpg(server.pid, signal.SIGKILL)
        server.communicate()


def _exit_code(request):
    server = _server()
    try:
        print(json.dumps(request, default=str), file=server.stdin, flush=True)
        assert select.select([server.stdout], [], [], LIMIT_S)[0], "the probe hangs"
        return int(server.stdout.readline())
    except BaseException:
        _server.cache_clear()
        _end(server)
        raise


def observe(probe, commit, *arguments, path=(), cwd=None):
    """What a probe observes with one program. `path`: more folders with modules, which come
    first."""
    with tempfile.TemporaryDirectory() as folder:
        result, log = Path(folder) / "observed.json", Path(folder) / "errors.log"
        request = {
            "libraries": ["torch", *LIBRARIES.get(probe, ())],
            "path": [*path, source_of(commit)],
            "cwd": cwd or folder,
            "arguments": [*map(str, [PROBES / f"{probe}.py", commit, *arguments])],
            "result": result,
            "log": log,
        }
        assert _exit_code(request) == 0, f"{probe} with {commit}:\n{log.read_text()[-3000:]}"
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
