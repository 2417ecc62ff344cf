"""Imports modules once, and forks a process for each request of `client.py`.

    python server.py OWNER SOURCE MODULE…

A MODULE that ends in `.*` stands for a whole package.

The standard input is the listening socket. A connection brings a request and its open files. It
gets the fork's id, and later its wait status. When the process OWNER has ended, the server kills
its forks and ends.
"""

import atexit
import fcntl
import gc
import importlib
import io
import json
import os
import pkgutil
import runpy
import select
import signal
import socket
import sys
import tempfile
import threading
import time
import weakref
from contextlib import suppress
from pathlib import Path

HERE = Path(__file__).parent
ENDLESS_ROUNDS = 5000  # no test waits for the end of such a job
PAUSE_GROWTH_S = 0.005  # with each round
MAX_PAUSE_S = 0.25


def load(source, modules):
    sys.path.insert(0, source)
    finders = [*sys.meta_path]
    # An editable installation would supply today's modules where a release has none of that name.
    sys.meta_path[:] = [f for f in finders if "__editable__" not in getattr(f, "__module__", "")]
    for name in modules:
        with suppress(ImportError):  # a fork that needs the module reports it
            if name == "torchvision":
                importlib.import_module("gossipd.bases.libraries").torchvision()
            module = importlib.import_module(name.removesuffix(".*"))
            if name.endswith(".*"):
                for inner in pkgutil.walk_packages(module.__path__, f"{module.__name__}."):
                    importlib.import_module(inner.name)
    sys.meta_path += [finder for finder in finders if finder not in sys.meta_path]
    sys.path.remove(source)


def skip_finalizers_at_exit():
    """PyTorch would unregister all its operators in each fork, which takes half a second."""
    for finalizer in weakref.finalize._registry:
        finalizer.atexit = False


def serve(listener, owner):
    """Returns only in a fork: its request."""
    forks = {}  # the connection for each id
    woken, wake = os.pipe2(os.O_NONBLOCK)
    signal.set_wakeup_fd(wake)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    while os.path.exists(f"/proc/{owner}"):
        ready = select.select([listener, woken], [], [], 1)[0]
        if woken in ready:
            os.read(woken, 4096)
        while forks and (ended := os.waitpid(-1, os.WNOHANG))[0]:
            with forks.pop(ended[0]) as connection, suppress(OSError):
                connection.send(b"%d" % ended[1])
        if listener not in ready:
            continue
        connection = listener.accept()[0]
        text, files, _, _ = socket.recv_fds(connection, 1 << 18, 64)
        if not text:  # the client was killed
            connection.close()
        elif pid := os.fork():
            forks[pid] = connection
            for file in files:
                os.close(file)
        else:
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            for file in (woken, wake, *(one.detach() for one in (listener, *forks.values()))):
                os.close(file)
            request = json.loads(text)
            if request.pop("new_session"):
                os.setsid()
            # As with a real Popen, the caller gets the id only when the files are in place.
            caller = fcntl.fcntl(connection, fcntl.F_DUPFD, max(request["files"]) + 1)
            connection.close()
            place(dict(zip(request.pop("files"), files, strict=True)))
            os.write(caller, b"%d" % os.getpid())
            os.close(caller)
            return request
    for pid in forks:
        os.kill(pid, signal.SIGKILL)
    os._exit(0)


def place(files):
    """Give each descriptor the number that is its key."""
    copies = {n: fcntl.fcntl(file, fcntl.F_DUPFD, max(files) + 1) for n, file in files.items()}
    for file in files.values():
        os.close(file)
    for number, file in copies.items():
        os.dup2(file, number)
        os.close(file)


def open_streams(env):
    """Open the standard streams as Python does at its start."""
    encoding, _, errors = env.get("PYTHONIOENCODING", "").partition(":")
    errors = errors or ("strict" if encoding else sys.stdout.errors)
    encoding = encoding or sys.stdout.encoding
    is_unbuffered = bool(env.get("PYTHONUNBUFFERED"))
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        buffering = 0 if number and is_unbuffered else -1
        raw = open(number, "wb" if number else "rb", buffering, closefd=False)  # noqa: SIM115
        stream = io.TextIOWrapper(
            raw,
            encoding,
            "backslashreplace" if name == "stderr" else errors,
            line_buffering=name == "stderr" or raw.isatty(),
            write_through=is_unbuffered,
        )
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


def prepare(cwd, env, path):
    """Give the fork what a new interpreter would have."""
    open_streams(env)
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(env)
    tempfile.tempdir = None
    sys.path[:0] = path
    signal.signal(signal.SIGINT, signal.default_int_handler)
    os.nice = lambda _: 0  # at a low priority, it would wait for every other test
    if caller := os.environ.pop("TESTS_FORKS_CALLER", None):
        os.getppid = lambda: int(caller) if is_running(caller) else 1
    if torch := sys.modules.get("torch"):
        torch.default_generator.seed()
    if random := sys.modules.get("numpy.random"):
        random.seed()
    if rounds := env.get("TESTS_DRAFTED_ROUNDS"):
        shorten_drafts(rounds)
    if env.get("TESTS_SHARE_THE_CPU"):
        slow_down_endless_jobs()


def is_running(pid):
    try:
        return Path("/proc", pid, "stat").read_text().rpartition(") ")[2][0] != "Z"
    except OSError:
        return False


def shorten_drafts(rounds):
    """Add a number of rounds to each drafted job, as its owner might in a file: the page has no
    field for it. See the fixture `short_drafts`."""
    if drafts := sys.modules.get("gossipd_study.drafts.drafted_job"):
        length_lines = drafts.length_lines
        drafts.length_lines = lambda *arguments: f"{length_lines(*arguments)}rounds = {rounds}\n"


def slow_down_endless_jobs():
    """Pause before each round of a job that only runs in the background of a test. At full speed,
    it would take the CPU from all other tests. Early rounds, for which tests wait, pause less."""
    module = sys.modules.get("learner.learner")
    if module is None:
        return
    answer = module.Learner.answer
    is_endless = False

    def answer_slowly(learner, command, payload):
        nonlocal is_endless
        kind = type(command).__name__  # a release has other modules
        if kind == "Configure":
            training = json.loads(command.job).get("training", {})
            is_endless = training.get("rounds", 0) >= ENDLESS_ROUNDS
        elif kind == "RunLocal" and is_endless:
            time.sleep(min(command.round * PAUSE_GROWTH_S, MAX_PAUSE_S))
        return answer(learner, command, payload)

    module.Learner.answer = answer_slowly


def run(argv):
    """Run the program. Returns its exit code."""
    try:
        if argv[0] == "-m":
            sys.argv = argv[1:]
            sys.modules.pop(argv[1], None)
            runpy.run_module(argv[1], run_name="__main__", alter_sys=True)
        else:
            sys.argv = argv
            runpy.run_path(os.path.abspath(argv[0]), run_name="__main__")
    except SystemExit as end:
        if isinstance(end.code, int | None):
            return end.code or 0
        print(end.code, file=sys.stderr)
    except BaseException as error:
        sys.last_value = error
        sys.excepthook(type(error), error, error.__traceback__)
    else:
        return 0
    return 1


def main(owner, source, *modules):
    if os.fork():
        return
    os.setsid()
    gc.disable()
    runpy.run_path(str(HERE / "client.py"))["install"]()  # a release has other `tests`
    load(source, modules)
    skip_finalizers_at_exit()
    gc.freeze()
    gc.enable()
    request = serve(socket.socket(fileno=os.dup(0)), owner)
    argv = request.pop("argv")
    prepare(**request)
    code = run(argv)
    threading._shutdown()
    atexit._run_exitfuncs()
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError):
            stream.flush()
    os._exit(code)  # freeing the modules would copy all their memory


if __name__ == "__main__":
    main(*sys.argv[1:])
