"""Start the tests' Python programs as forks of servers that have done the imports.

A daemon and its learner import for longer than most tests use them. `install` changes `Popen`, so
that it asks a server (`server.py`) for the process. That is a real one, with its own id, signals,
files and environment, and it starts its own children in the same way.

A fork differs from a new interpreter: its parent, process group and command line are the server's,
it has more modules and memory, it shares the seed of `hash`, `os.nice` does nothing in it, and it
pauses between the rounds of endless jobs. Tests of these have the marker `cold`. A program also
starts cold, with all its children, if it is confined, runs behind a shell or in a namespace, or has
other variables of those that are read at the start.
"""

import fcntl
import hashlib
import json
import os
import re
import select
import shutil
import socket
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
SETTINGS = "TESTS_FORKS"  # a variable with the result of `settings`; without it, all start cold
CALLER = "TESTS_FORKS_CALLER"  # for a program that ends with its parent
READ_BY_FORK = ("PYTHONPATH", "PYTHONIOENCODING", "PYTHONUNBUFFERED")
READ_AT_START = re.compile(r"PYTHON|LD_|LC_|LANG|TZ$|OMP_|MKL_|CUDA_")

DAEMON = (
    "daemon.main",
    "cli.peer.start",
    "gossipd_study.commands.init",
    "cli.peer.run",
    "cli.local.commands",
    "gossipd_study.application",
)
# With what today's daemon imports at its first call or job. A test's own program gets only DAEMON,
# because it may replace a function before these modules import it.
WHOLE_DAEMON = (*DAEMON, "daemon.api.*", "daemon.job.*", "gossipd_study.api.*")
GRAPHS = ("numpy", "networkx", "overlay.topology.mixing_matrix", "gossipd.api.network")
LEARNER = ("learner.learner",)
# What today's learners import when a job needs it. Those of releases get few such jobs.
ON_DEMAND = (
    *("torch._dynamo", "pyarrow.csv", "pyarrow.compute", "pyarrow.parquet", "pandas", "opacus"),
    *("learner.data.loading", "learner.data.tables.source", "gossipd_study.learner_commands"),
    *("gossipd_study.drafts.answers", "gossipd_study.drafts.proposals.previews"),
)
SCRIPT = ("torch", "torch._dynamo", "sklearn.datasets", "gossipd.attaching")
TRAINERS = (*SCRIPT, "torchvision", "lightning", "peft", "transformers.trainer")
# What runs with `-m`, and its server.
PROGRAMS = {
    "cli.gossipd": DAEMON,
    "cli.child": DAEMON,
    "cli.gossipctl": DAEMON,
    "daemon.reader": DAEMON,
    "daemon.advice.graph_report": GRAPHS,
    "learner.worker": LEARNER,
    "learner.programs": LEARNER,
    "learner.experiments": LEARNER,
    "learner.lab.alone": LEARNER,
    "torch.distributed.run": SCRIPT,
    "tests.gossipd.script.sharded_processes": SCRIPT,
    "tests.gossipd.trainer_processes": TRAINERS,
}
# The first of these packages that a program imports decides its server.
BY_PACKAGE = {
    "cli": DAEMON,
    "daemon": DAEMON,
    "learner": LEARNER,
    **dict.fromkeys(("lightning", "peft", "transformers", "torchvision"), TRAINERS),
    "torch": SCRIPT,
}
# What these commands of the environment run with `-m`.
COMMANDS = {"gossipd": "cli.gossipd", "gossipctl": "cli.gossipctl"}

_execute_child = subprocess.Popen._execute_child
_try_wait, _internal_poll = subprocess.Popen._try_wait, subprocess.Popen._internal_poll


def settings(folder):
    """For servers that listen in `folder`, and end with this process."""
    return json.dumps({"folder": str(folder), "owner": os.getpid(), "state": _state(os.environ)})


def install():
    subprocess.Popen._execute_child = _start
    subprocess.Popen._try_wait = lambda self, flags: (
        self.waitpid(self.pid, flags) if hasattr(self, "waitpid") else _try_wait(self, flags)
    )
    subprocess.Popen._internal_poll = _poll


def _state(variables):
    """What a fork cannot change."""
    fixed = {
        name: value
        for name, value in variables.items()
        if READ_AT_START.match(name) and name not in READ_BY_FORK
    }
    return [fixed, os.readlink("/proc/thread-self/ns/net"), os.getuid()]


def _start(self, args, executable, preexec_fn, close_fds, pass_fds, cwd, env, *rest):
    _, _, shell, stdin, _, _, stdout, _, stderr, _, gid, _, uid, _, new_session, group = rest
    is_special = (
        executable or preexec_fn or shell or gid or uid or not isinstance(args, list | tuple)
    )
    request = None if is_special else _request(args, cwd, os.environ if env is None else env)
    if request is None:
        _execute_child(self, args, executable, preexec_fn, close_fds, pass_fds, cwd, env, *rest)
        return
    files = {n: n if fd == -1 else fd for n, fd in enumerate((stdin, stdout, stderr))}
    files |= {fd: fd for fd in pass_fds}
    request |= {"files": [*files], "new_session": new_session or group == 0}
    with _connect(request.pop("source"), request.pop("modules"), request["env"]) as server:
        socket.send_fds(server, [json.dumps(request).encode()], [*files.values()])
        try:
            self.pid, self._child_created = int(server.recv(32)), True
        except (ValueError, ConnectionError):
            log = Path(f"{server.getpeername()}.log").read_text()
            raise RuntimeError(f"the fork server has ended:\n{log}") from None
        ending = server.detach()

    def waitpid(pid, flags):
        waiting = select.poll()
        waiting.register(ending, select.POLLIN)
        if not waiting.poll(0 if flags & os.WNOHANG else None):
            return 0, 0
        with open(ending, "rb", buffering=0) as status:
            return pid, int(status.read(32))

    self.waitpid = waitpid
    self._close_pipe_fds(*rest[3:9])


def _poll(self, _deadstate=None):
    if not hasattr(self, "waitpid"):
        return _internal_poll(self, _deadstate)
    if self.returncode is None and self._waitpid_lock.acquire(blocking=False):
        try:
            if self.returncode is None and (ended := self.waitpid(self.pid, os.WNOHANG))[0]:
                self._handle_exitstatus(ended[1])
        finally:
            self._waitpid_lock.release()
    return self.returncode


def _request(args, cwd, env):
    """The request for `[env NAME=VALUE…] python [-u] [-P] (-m MODULE | FILE) …`, or None."""
    words, cwd = [*map(os.fsdecode, args)], os.path.abspath(cwd or ".")
    env = {os.fsdecode(name): os.fsdecode(value) for name, value in env.items()}
    if words[0] == "env":
        del words[0]
        while words and "=" in words[0]:
            env.update([words.pop(0).split("=", 1)])
    words = _with_interpreter(words, env)
    if words[:1] != [sys.executable] or len(words) < 2 or SETTINGS not in env:
        return None
    if words[1] == "-u":
        del words[1]
        env["PYTHONUNBUFFERED"] = "1"
    argv = words[1 + (words[1] == "-P") :]
    if argv[0].endswith("gossipd/launch.py"):  # a server has imported its own packages already
        argv[0] = "-m"
    path = [os.path.join(cwd, one) for one in env.get("PYTHONPATH", "").split(os.pathsep) if one]
    if words[1] != "-P":
        path.insert(0, cwd if argv[0] == "-m" else str(Path(cwd, argv[0]).resolve().parent))
    if _state(env) != json.loads(env[SETTINGS])["state"] or any(
        Path(folder, "sitecustomize.py").exists() for folder in path
    ):
        return None
    daemons = (Path(folder, "daemon/main.py") for folder in [*path, ROOT])
    source = next(filter(Path.exists, daemons)).resolve().parents[1]
    if not (modules := _modules(argv, cwd, source)):
        return None
    if argv[:2] == ["-m", "cli.child"]:
        env[CALLER] = str(os.getpid())
    return dict(source=str(source), modules=modules, argv=argv, cwd=cwd, env=env, path=path)


def _with_interpreter(words, env):
    """Spell out `python`, `gossipd` or `gossipctl`, if the PATH leads to those of the tests."""
    if not words or words[0] not in ("python", *COMMANDS):
        return words
    program = shutil.which(words[0], path=env.get("PATH", ""))
    if program is None or Path(program).parent != Path(sys.executable).parent:
        return words
    if words[0] == "python":
        return [sys.executable, *words[1:]]
    return [sys.executable, "-P", "-m", COMMANDS[words[0]], *words[1:]]


def _modules(argv, cwd, source):
    """What the server of a program imports; nothing if the program starts cold."""
    file = Path(cwd, argv[0])
    if argv[0] == "-m" and argv[1].startswith("benchmarks."):
        file = ROOT / f"{argv[1].replace('.', '/')}.py"
    if argv[0] == "-m" and argv[1] in PROGRAMS:
        modules = PROGRAMS[argv[1]]
    elif file.suffix == ".py" and file.is_file():
        packages = re.findall(r"(?m)^ *(?:import|from) (\w+)", file.read_text())
        modules = next((BY_PACKAGE[name] for name in BY_PACKAGE if name in packages), ())
    else:
        return ()
    if source != ROOT.resolve():
        return modules
    if modules is DAEMON and argv[0] == "-m" and argv[1] in PROGRAMS:
        return WHOLE_DAEMON
    return modules + ON_DEMAND if modules is LEARNER else modules


def _connect(source, modules, env):
    """A connection to the server with these modules, which the first caller starts."""
    key = [source, modules]
    if modules == TRAINERS:  # the Hub's client reads its variables when it is imported
        key += sorted(one for one in env.items() if one[0].startswith("HF_"))
    known, digest = json.loads(env[SETTINGS]), hashlib.sha256(repr(key).encode())
    name = f"{known['folder']}/forks-{digest.hexdigest()[:8]}"
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with open(f"{name}.lock", "a") as lock, open(f"{name}.log", "a") as log:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if connection.connect_ex(name):
            Path(name).unlink(missing_ok=True)  # of a caller that a test has killed
            with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
                listener.bind(name)
                listener.listen(128)
                server = [sys.executable, "-P", Path(__file__).with_name("server.py")]
                subprocess.run(
                    [*server, str(known["owner"]), source, *modules],
                    env={k: v for k, v in env.items() if k not in (SETTINGS, *READ_BY_FORK)},
                    cwd="/",
                    stdin=listener,
                    stdout=log,
                    stderr=log,
                    check=True,
                )
            connection.connect(name)
    return connection
