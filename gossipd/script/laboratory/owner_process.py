"""Runs the script of one simulated owner, or a fork server that starts many of them cheaply.

    python -P -m gossipd.script.laboratory.owner_process run START      one owner; START is JSON
    python -P -m gossipd.script.laboratory.owner_process serve MODULE…  a server that imports these

Importing PyTorch takes seconds and hundreds of MB. The server does it once, and its forks share
that memory. It reads requests from standard input, and answers each with a line:

    {"start": START}  →  the id of a new process
    {"poll": ID}      →  its exit code, or null while it runs

Rules kept here:
- a fork cannot use a GPU that its parent has opened. So if an import opens the GPU, or fails, each
  owner starts a new Python interpreter;
- the server ends when its standard input closes, and an owner ends with its parent process;
- this module is in the package `gossipd`, because the script may have modules of its own that are
  called `learner` or `cli`.
"""

from __future__ import annotations

import atexit
import gc
import importlib
import json
import os
import random
import runpy
import sys
import threading
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from types import ModuleType

from gossipd.script.processes.process_peers import attached_peers, end_all
from gossipd.system import processes
from gossipd.trial import writes
from gossipd.trial.after_import import after_import

MODULE = "gossipd.script.laboratory.owner_process"
GPU_DEVICES = ("/dev/nvidia", "/dev/kfd", "/dev/dri/", "/dev/dxg", "/dev/accel")


@dataclass(frozen=True, slots=True)
class Start:
    """How to start one owner's script.

    - `words`: the arguments after `python`, such as ["train.py", "--lr", "0.1"];
    - `directory`: the working directory;
    - `log`: the file that gets all output;
    - `seed`: the seed for random, numpy and torch.
    """

    words: Sequence[str]
    directory: str
    environment: dict[str, str]
    log: str
    seed: int

    def command(self, python: str) -> list[str]:
        """Return the command of a new process. Pass the `environment` separately, because other
        users of the machine can read a command line."""
        without_environment = asdict(replace(self, environment={}))
        return [python, "-P", "-m", MODULE, "run", json.dumps(without_environment)]


def run(start: Start) -> None:
    """Run the script in this process, as Python would."""
    threading.Thread(target=_exit_with_parent, args=(os.getppid(),), daemon=True).start()
    _seed_generators(start.seed)
    # The script's peers are ended below, and not by `end_all` at the exit. There the script's
    # `evaluate` could start no threads, and its errors would be lost.
    atexit.unregister(end_all)
    try:
        if start.words[0] == "-m":
            sys.argv = list(start.words[1:])
            sys.path.insert(0, os.getcwd())
            runpy.run_module(start.words[1], run_name="__main__", alter_sys=True)
        else:
            sys.argv = list(start.words)
            _run_file(Path(start.words[0]))
    except SystemExit as exit:
        if exit.code not in (None, 0):
            raise
    for peer in attached_peers():
        peer.end()


def _run_file(file: Path) -> None:
    """Run a file as `__main__`. Unlike with `runpy`, the module stays `__main__` afterwards, so
    that a later `evaluate` can pickle its data."""
    sys.path.insert(0, str(file.resolve().parent))
    module = ModuleType("__main__")
    module.__file__ = str(file.absolute())
    sys.modules["__main__"] = module
    exec(compile(file.read_bytes(), module.__file__, "exec", dont_inherit=True), vars(module))


def _exit_with_parent(parent: int) -> None:
    processes.wait_for_parent(parent)
    os._exit(1)


def _seed_generators(seed: int) -> None:
    """Seed each library when the script imports it. An import here would be too early: the script
    may first set environment variables that the library reads at its import."""
    random.seed(seed)
    after_import("numpy.random", lambda module: module.seed(seed % 2**32))
    after_import("torch", lambda torch: torch.manual_seed(seed))


def serve(modules: Sequence[str]) -> None:
    """Answer requests until the input ends. Each fork runs the script instead."""
    # Keep standard output for the answers alone, because a package may print when it is imported.
    answers = os.fdopen(os.dup(sys.stdout.fileno()), "w", encoding="utf-8")
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
    can_fork = _import_packages(modules)
    gc.freeze()  # otherwise a fork's garbage collection would touch, and so copy, the shared memory
    for line in sys.stdin:
        request = json.loads(line)
        answer: int | None
        if "poll" in request:
            answer = processes.poll_fork(request["poll"])
        else:
            answer = processes.fork()
            if not answer:  # this is the new process
                answers.close()
                _become_owner(Start(**request["start"]), needs_new_python=not can_fork)
                return
        print(json.dumps(answer), file=answers, flush=True)


def _become_owner(start: Start, *, needs_new_python: bool) -> None:
    with open(os.devnull, "rb") as no_input, open(start.log, "ab") as log:
        os.dup2(no_input.fileno(), sys.stdin.fileno())
        os.dup2(log.fileno(), sys.stdout.fileno())
        os.dup2(log.fileno(), sys.stderr.fileno())
    os.chdir(start.directory)
    if needs_new_python or _is_bad_fork():
        command = start.command(sys.executable)
        processes.replace_process(command, start.environment)  # does not return
    os.environ.update(start.environment)
    # Watch which files the script writes. A new interpreter begins that when it imports `gossipd`.
    writes.watch()
    run(start)


def _import_packages(modules: Sequence[str]) -> bool:
    """Import what all owners need. Returns False if an import has failed or has opened the GPU."""
    try:
        for name in modules:
            importlib.import_module(name)
    except Exception:  # each owner's own import shows the error, if it has one
        return False
    return not _has_touched_gpu()


def _has_touched_gpu() -> bool:
    """Whether PyTorch or any other library has opened a GPU's driver in this process."""
    torch = sys.modules.get("torch")
    if torch is not None and torch.cuda.is_initialized():
        return True
    open_files = map(os.path.realpath, Path("/proc/self/fd").glob("*"))
    return any(file.startswith(GPU_DEVICES) for file in open_files)


def _is_bad_fork() -> bool:
    """Whether PyTorch refuses its GPU in this fork, as it may if the server has merely counted the
    devices."""
    backends = (sys.modules.get(name) for name in ("torch.cuda", "torch.xpu"))
    return any(backend._is_in_bad_fork() for backend in backends if backend)  # noqa: SLF001


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve(sys.argv[2:])
    else:
        run(Start(**json.loads(sys.argv[2])))
