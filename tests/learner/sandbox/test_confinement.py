"""What a confined process can and cannot do. It tries it, on files, sockets and processes of the
test, and without confinement too: an attempt that never works would show nothing."""

import json
import os
import socket
import subprocess
import sys
from dataclasses import asdict
from pathlib import Path

import pytest

from learner.sandbox import confinement, landlock, seccomp
from learner.sandbox.confinement import (
    Reach,
    environment,
    not_prevented,
    program,
    readable_places,
    with_home,
)

pytestmark = [
    pytest.mark.skipif(bool(not_prevented()), reason="this system cannot confine processes"),
]
# Confines itself as an earlier kernel would, and prints which statements work.
TRIES = """
import ctypes, fcntl, json, os, resource, signal, socket, subprocess, sys, threading
from learner.sandbox import confinement, seccomp

reach, level, has_filters, names, statements = json.loads(sys.argv[1])
confinement._landlock_level = lambda: level
seccomp.is_available = lambda: has_filters
if reach:
    confinement.confine(confinement.Reach(**reach))

def pair(kind):
    return socket.socketpair(socket.AF_UNIX, kind)[0]

def libc(function, *arguments):
    if (result := ctypes.CDLL(None)[function](*arguments)) < 0:
        raise OSError
    return result

globals().update(names)
worked = []
for name, statement in statements.items():
    try:
        exec(statement)
        worked.append(name)
    except (OSError, subprocess.CalledProcessError):
        pass
print(json.dumps(worked))
"""
READING = {
    "read a file": "open(diary).read()",
    "read a secret beside the data": "open(secret).read()",
    "read by a child": "subprocess.run(['cat', diary], capture_output=True, check=True)",
    "list a folder": "os.listdir(os.path.dirname(diary))",
    "append to the data": "open(data, 'a').write('x')",
    "make a link": "os.symlink(secret, models + '/link')",
    "make a hard link": "os.link(diary, models + '/hard')",
    "read the memory of a process": "open(f'/proc/{other}/mem', 'rb')",
    "rename a process": "open(f'/proc/{other}/task/{other}/comm', 'w')",
}
MODES = {
    "chmod": "os.chmod(diary, 0o666)",
    "chmod the data": "os.fchmod(os.open(data, os.O_RDONLY), 0o666)",
    "chmod in a folder": "os.chmod('a.csv', 0o666, dir_fd=os.open(study, os.O_PATH))",
    "chown": "os.chown(diary, os.getuid(), os.getgid())",
    "set the dates": "os.utime(diary, (0, 0))",
}
EMPTYING = {
    "truncate": "os.truncate(diary, 0)",
    "empty the data by opening them": "os.open(data, os.O_RDONLY | os.O_TRUNC)",
    "empty a file by the mode 3": "os.open(diary, 3 | os.O_TRUNC)",
}
OF_FILE_SYSTEMS = {  # not all have them
    "set an attribute": "os.setxattr(diary, 'user.a', b'b')",
    "read attributes": "os.listxattr(diary)",
    "use flags as chattr does": "fcntl.ioctl(open(data), 0x80086601, bytes(8))",
}
OTHERS = {
    "watch a folder": "libc('inotify_add_watch', ctypes.CDLL(None).inotify_init(), b'.', 256)",
    "connect by TCP": "socket.create_connection(('127.0.0.1', port))",
    "make a UDP socket": "socket.socket(socket.AF_INET, socket.SOCK_DGRAM)",
    "connect to a local socket": "socket.socket(socket.AF_UNIX).connect('stream')",
    "send a datagram": "pair(socket.SOCK_DGRAM).sendto(b'a', 'datagrams')",
    "send a raw datagram": "pair(socket.SOCK_RAW).sendto(b'a', 'datagrams')",
    "signal": "os.kill(other, signal.SIGCONT)",
    "signal a group": "os.killpg(other, signal.SIGCONT)",
    # pidfd_send_signal and pidfd_open, which conda's Python lacks
    "signal by a descriptor": "libc('syscall', 424, libc('syscall', 434, other, 0), 0, None, 0)",
    "set a limit": "resource.prlimit(other, resource.RLIMIT_NOFILE, (50, 50))",
    "set a priority": "os.setpriority(os.PRIO_PROCESS, other, 19)",
    "set the priority of a group": "os.setpriority(os.PRIO_PGRP, other, 19)",
    "use System V memory": "n = ctypes.CDLL(None).shmget(0, 1, 0o600); libc('shmctl', n, 0, None)",
}
ORDINARY = {
    "read the data": "open(data).read(); os.listdir(study)",
    "write a model": "open(models + '/a', 'w').close(); os.replace(models + '/a', models + '/b')",
    "write it again": "open(models + '/b', 'w').truncate(5)",
    "be nice": "os.nice(1)",
    "set an own limit": "resource.setrlimit(resource.RLIMIT_CORE, (0, 0))",
    "signal itself": "os.kill(os.getpid(), 0)",
    "bind a thread to a core": "os.sched_setaffinity(os.getpid(), os.sched_getaffinity(0))",
    "talk through a pair": "a, b = socket.socketpair(); a.send(b'a'); b.recv(1)",
    "listen as CUDA does": "s = socket.socket(1, socket.SOCK_SEQPACKET); s.bind(''); s.listen()",
    "name a thread as CUDA does": (
        "t = threading.Thread(target=threading.Event().wait, daemon=True); t.start();"
        " open(f'/proc/self/task/{t.native_id}/comm', 'w').write('cuda')"
    ),
}


@pytest.fixture
def other():
    """Another program of the owner."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True) as process:
        yield process.pid


@pytest.fixture
def tried(tmp_path, other, monkeypatch):
    """tried(statements, level) gives the names of those that work; without a level, unconfined."""
    study, state = tmp_path / "study", tmp_path / "study" / "state"
    (state / "models").mkdir(parents=True)
    files = {"secret": state / "key.pem", "data": study / "a.csv", "diary": tmp_path / "diary"}
    for file in files.values():
        file.write_text("made up")
    reach = Reach(read=(str(study),), write=(str(state / "models"),), secrets=(str(state),))
    monkeypatch.chdir(tmp_path)  # the path of a socket must be short
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_server("stream", family=socket.AF_UNIX),
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as datagrams,
    ):
        datagrams.bind("datagrams")
        names = {name: str(file) for name, file in files.items()}
        names |= {"study": str(study), "models": reach.write[0], "other": other}
        names |= {"port": server.getsockname()[1]}

        def run(statements, level=None, *, has_filters=True):
            if level is not None and level > landlock.version():
                pytest.skip(f"this kernel has no Landlock {level}")
            asked = [level is not None and asdict(reach), level, has_filters, names, statements]
            command = [sys.executable, "-P", "-c", TRIES, json.dumps(asked)]
            return json.loads(subprocess.check_output(command, timeout=60))

        yield run


def test_the_attempts_work_without_confinement(tried):
    statements = READING | MODES | EMPTYING | OTHERS | ORDINARY
    # Yama lets only root read the memory of a process that is not its child.
    assert statements.keys() - tried(statements) <= {"read the memory of a process"}


@pytest.mark.cold
@pytest.mark.parametrize("level", [1, 2, 3, 5, 6])
def test_every_version_of_landlock_allows_only_ordinary_work(tried, level, monkeypatch):
    statements = READING | MODES | EMPTYING | OF_FILE_SYSTEMS | OTHERS | ORDINARY
    assert tried(statements, level) == [*ORDINARY]
    monkeypatch.setattr(confinement, "_landlock_level", lambda: level)
    assert not_prevented() == ()


@pytest.mark.cold
@pytest.mark.parametrize(("level", "has_filters"), [(0, True), (1, False), (2, False), (3, False)])
def test_what_a_system_cannot_prevent_is_named(tried, level, has_filters, monkeypatch):
    kinds = {
        confinement.FILES: READING["read a file"],
        confinement.MODES: MODES["chmod"],
        confinement.EMPTYING: EMPTYING["truncate"],
        confinement.NETWORK: OTHERS["make a UDP socket"],
        confinement.PROCESSES: OTHERS["set a limit"],
    }
    works = set(tried(kinds, level, has_filters=has_filters))
    monkeypatch.setattr(confinement, "_landlock_level", lambda: level)
    monkeypatch.setattr(seccomp, "is_available", lambda: has_filters)
    # With open files, the rest can be reached through other programs.
    assert set(not_prevented()) == works | {confinement.NETWORK, confinement.PROCESSES}
    assert works


def test_the_scheduling_of_another_process_stays(tried, other):
    def scheduling():
        return os.sched_getscheduler(other), os.sched_getaffinity(other)

    before = scheduling()
    statements = {
        "policy": "os.sched_setscheduler(other, os.SCHED_IDLE, os.sched_param(0))",
        "cores": "os.sched_setaffinity(other, [min(os.sched_getaffinity(0))])",
    }
    tried(statements, landlock.version())
    assert scheduling() == before
    tried(statements)
    assert scheduling() != before


def confined(folder, text, reach=None, **more):
    """The output of a program that is started as the daemon starts a learner."""
    (folder / "lines.py").write_text(text)
    with with_home(reach or Reach()) as whole:
        command, variables = program("lines", whole), environment(whole)
        return subprocess.check_output(command, env=variables, text=True, timeout=60, **more)


@pytest.fixture
def code(tmp_path, monkeypatch):
    """A folder on PYTHONPATH."""
    (folder := tmp_path / "code").mkdir()
    monkeypatch.setenv("PYTHONPATH", str(folder))
    return folder


def opened(code, files, reach=None, **more):
    """Those of the files that a confined program can read."""
    text = f"""
import os
for name in {[*map(str, files)]}:
    try:
        open(os.path.expanduser(name)).close()
        print(name)
    except OSError:
        pass
"""
    return [*map(Path, confined(code, text, reach, **more).splitlines())]


def made(*files):
    for file in files:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch()
    return [*files]


def test_it_has_neither_the_variables_nor_the_capabilities_of_its_owner(code, monkeypatch):
    monkeypatch.setenv("TOKEN", "secret")
    text = "import os; print(dict(os.environ), open('/proc/self/status').read())"
    found = confined(code, text)
    assert "TOKEN" not in found
    permitted = int(found.partition("CapPrm:")[2].split()[0], 16)
    assert permitted & ~confinement.KEPT_CAPABILITIES == 0


@pytest.mark.parametrize(("entry", "has_modules"), [("", False), (".", True), ("../work", True)])
def test_the_working_directory_gives_modules_at_most(
    code, tmp_path, monkeypatch, entry, has_modules
):
    work = tmp_path / "work"
    modules = made(work / "ours.py", work / "pack" / "__init__.py", work / "plain" / "more.py")
    others = made(work / "letter.txt", work / "plain" / "letter.txt", work / ".ssh" / "key.py")
    monkeypatch.setenv("PYTHONPATH", f"{code}:{entry}")
    monkeypatch.chdir(work)
    assert opened(code, modules + others) == modules * has_modules
    shown = [f"{work} (Python modules and file names only)"] * has_modules
    assert readable_places(Reach())[:-1] == [str(code), *shown]
    if has_modules:
        assert confined(code, "import ours, pack, plain.more; print('found')") == "found\n"


def test_of_the_clone_of_gossipd_only_code_is_open(code, monkeypatch):
    clone = Path(__file__).resolve().parents[3]
    files = [clone / "learner" / "worker.py", clone / "README.md"]
    assert files[1] not in opened(code, files)
    monkeypatch.setenv("PYTHONPATH", f"{code}:{clone}")
    assert opened(code, files) == files[:1]


def test_links_in_the_data_open_their_targets_but_no_secrets(code, tmp_path):
    study, archive, state = tmp_path / "study", tmp_path / "archive", tmp_path / "state"
    picture, inner, far = made(archive / "1.png", archive / "b" / "2.png", tmp_path / "far.png")
    closed = made(archive / "3.png", state / "key.pem", tmp_path / "diary")
    links = {
        study / "a" / "1.png": picture, study / "b": inner.parent, inner.parent / "far.png": far,
        study / "key.png": closed[1], study / "up": tmp_path, study / "loop": study / "loop",
    }  # fmt: skip
    (study / "a").mkdir(parents=True)
    for link, target in links.items():
        link.symlink_to(target)
    pictures = [study / "a" / "1.png", study / "b" / "2.png", study / "b" / "far.png"]
    reach = Reach(read=(str(study),), secrets=(str(state),))
    assert opened(code, [*pictures, *closed, study / "key.png"], reach) == pictures


def test_a_path_in_the_home_folder_keeps_its_meaning(code, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    table, _ = made(tmp_path / "ward" / "a.csv", tmp_path / "ward" / "b.csv")
    names = [Path("~/ward/a.csv"), Path("~/ward/b.csv")]
    assert opened(code, names, Reach(read=(str(table),))) == names[:1]
    assert table.exists()


def test_packages_of_pip_install_user_are_found(tmp_path):
    python = sys._base_executable  # a virtual environment has no such packages
    variables = {"HOME": str(tmp_path), "PATH": os.environ["PATH"]}
    folder = subprocess.check_output(
        [python, "-m", "site", "--user-site"], env=variables, text=True
    )
    module, paths = made(Path(folder.strip(), "mine.py"), Path(folder.strip(), "gossipd.pth"))
    module.write_text("import learner.errors; print('found')")
    paths.write_text(str(Path(__file__).parents[3]))
    daemon = """
import subprocess
from learner.sandbox.confinement import Reach, environment, program, with_home
with with_home(Reach()) as reach:
    subprocess.run(program("mine", reach), env=environment(reach))
"""
    assert subprocess.check_output([python, "-P", "-c", daemon], env=variables) == b"found\n"


LOADS = """
import torch
from torch.utils.data import DataLoader, TensorDataset

def load():
    whole = TensorDataset(torch.arange(40.0).reshape(20, 2), torch.arange(20) % 2)
    dataset = TensorDataset(*next(iter(DataLoader(whole, batch_size=20, num_workers=1))))
    dataset.workers = 1
    return dataset
"""
READS = """
import torch
from learner.data.disk.processes import InProcesses

if __name__ == "__main__":
    reader = InProcesses("loads:load", {}, 0, seed=1, workers=1, shape=(20, 2))
    print(reader.read(torch.tensor([3]), 0).tolist())
"""


def test_workers_read_the_data_also_with_threads_bound_to_cores(code, monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", "2")
    monkeypatch.setenv("OMP_PROC_BIND", "true")
    (code / "loads.py").write_text(LOADS)
    assert confined(code, f"{READS}    torch.ones(1 << 20).exp()") == "[[6.0, 7.0]]\n"
