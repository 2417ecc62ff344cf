"""Runs each probe in a fork of one process, so that PyTorch and other libraries are imported once.

A request is a line of JSON on the standard input, and its answer a line with the probe's exit code.
This process keeps no module of gossipd: each fork imports those of its own program.
"""

import gc
import importlib
import json
import os
import runpy
import sys
import traceback
from pathlib import Path

ROOT = str(Path(__file__).parents[2])
KEPT = []


def load(library):
    if library in sys.modules:
        return
    if library != "torchvision":
        importlib.import_module(library)
        return
    # Its operators may not fit the installed torch; what gossipd declares instead must stay alive.
    KEPT.append(importlib.import_module("gossipd.bases.libraries"))
    KEPT[-1].torchvision()
    for name in [name for name in sys.modules if name.partition(".")[0] == "gossipd"]:
        del sys.modules[name]


def run(path, cwd, arguments, result, log):
    """In the fork."""
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    os.dup2(os.open(log, os.O_WRONLY | os.O_CREAT), 2)
    os.chdir(cwd)
    os.environ["PYTHONPATH"] = os.pathsep.join(path)
    # An editable installation would supply today's modules where a release has none of that name.
    sys.meta_path[:] = [
        f for f in sys.meta_path if "__editable__" not in getattr(f, "__module__", "")
    ]
    sys.path[:] = [*path, *(folder for folder in sys.path if folder != ROOT)]
    importlib.invalidate_caches()
    gc.set_threshold(20_000)
    gc.enable()
    sys.argv = arguments
    observed = runpy.run_path(arguments[0], run_name="__main__")["OBSERVED"]
    Path(result).write_text(json.dumps(observed))


def serve():
    answers = os.fdopen(os.dup(1), "w", buffering=1)
    os.dup2(2, 1)  # what libraries print is no answer
    gc.disable()
    for line in sys.stdin:
        request = json.loads(line)
        for library in request.pop("libraries"):
            load(library)
        gc.freeze()
        if pid := os.fork():
            print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), file=answers)
            continue
        try:
            run(**request)
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)


if __name__ == "__main__":
    serve()
    os._exit(0)  # freeing the libraries takes seconds
