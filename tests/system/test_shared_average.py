"""`Daemon.average` through shared memory, with a real daemon that averages alone."""

import errno
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import numpy as np
import pytest
import torch

import gossipd
from benchmarks.rounds.network import open_daemons
from cli.local.daemons import wait_until
from gossipd import averaging, kept_memory
from gossipd.client import request
from gossipd.system import channels
from gossipd.system.passed_memory import new_memory

pytestmark = [
    pytest.mark.xdist_group("shared average"),
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux passes memory"),
]

COUNT = 1_100_000  # enough for large pages
SHARED, PLAIN = "/average/shared", "/average"
FORKING = """
import os, sys, gossipd, numpy
from gossipd import kept_memory

def is_right(number):
    x = numpy.full(300_000, number, "f4")
    return (daemon.average(x, key=str(number), min_peers=1, grace=0).value == x).all()

daemon = gossipd.connect(sys.argv[1])
assert is_right(1) and kept_memory._idle
if os.fork() == 0:
    os._exit(bool(kept_memory._idle) or not is_right(2))
assert is_right(3)
assert os.wait()[1] == 0
"""


@pytest.fixture(scope="module")
def peer():
    with open_daemons(1, flags=lambda _: ["--no-learner"]) as peers:
        yield peers[0]


@pytest.fixture
def paths(monkeypatch):
    """The paths of the requests so far."""
    paths = []

    def noted(target, verb, path, *arguments, **options):
        paths.append(path.partition("?")[0])
        return request(target, verb, path, *arguments, **options)

    monkeypatch.setattr(averaging, "request", noted)
    return paths


def mean_of(peer, x, key="k"):
    return gossipd.connect(peer.data_dir).average(x, key=key, min_peers=1, grace=0).value


def open_files(pid):
    files = set()
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            status = link.stat()
            files.add((status.st_dev, status.st_ino))
    return files


def test_large_tensors_take_the_memory_and_their_means_never_change(peer, paths):
    given = {"flag": torch.tensor([True]), "none": torch.zeros(0), "w": torch.randn(COUNT)}
    first = mean_of(peer, given)
    assert not mean_of(peer, np.zeros(COUNT // 2)).any()
    assert mean_of(peer, np.ones(3)).all()
    assert all(torch.equal(first[name], given[name]) for name in given)
    assert paths == [SHARED, SHARED, PLAIN]


def test_each_thread_gets_its_own_mean(peer):
    def is_right(number):
        x = np.full(COUNT, number, "f4")
        return all((mean_of(peer, x, key=f"thread {number}") == x).all() for _ in range(3))

    with ThreadPoolExecutor(3) as threads:
        assert all(threads.map(is_right, range(3)))


def test_a_forked_child_has_its_own_memory(peer):
    subprocess.run([sys.executable, "-c", FORKING, peer.data_dir], check=True, timeout=120)


def test_an_error_is_not_tried_again_over_http(peer, paths):
    with pytest.raises(gossipd.AverageFailed, match="NaN"):
        mean_of(peer, np.full(COUNT, np.nan, "f4"))
    assert paths == [SHARED]


@pytest.mark.parametrize(
    ("module", "forbidden", "expected"),
    [(kept_memory, "new_memory", [PLAIN]), (channels, "send", [SHARED, PLAIN])],
)
def test_http_serves_in_a_sandbox(peer, paths, monkeypatch, module, forbidden, expected):
    def refuse(*_):
        raise OSError(errno.EPERM, "Operation not permitted")

    monkeypatch.setattr(module, forbidden, refuse)
    assert mean_of(peer, np.ones(COUNT, "f4")).all()
    assert paths == expected


def test_the_daemon_keeps_no_descriptor_and_takes_only_memory(peer):
    head = f"POST {SHARED}?key=k HTTP/1.1\r\nHost: localhost\r\n".encode()
    rest = b"Content-Length: 0\r\nShared-Length: 99\r\n\r\n"

    def status(descriptors):
        with gossipd.connect(peer.data_dir).target.connect() as sock, sock.makefile("rb") as answer:
            socket.send_fds(sock, [head], descriptors)
            socket.send_fds(sock, [rest], descriptors)
            return int(answer.readline().split()[1])

    near, far = socket.socketpair()
    with near, far, closing(new_memory()) as memory:
        assert status([near.fileno(), memory.descriptor]) == 404
        assert status([memory.descriptor, *[near.fileno()] * 20]) == 422  # it is empty
        statuses = map(os.fstat, [near.fileno(), memory.descriptor])
        passed = {(status.st_dev, status.st_ino) for status in statuses}
        assert passed <= open_files(os.getpid())
        wait_until(lambda: not passed & open_files(peer.process.pid), 60, "they are closed")
