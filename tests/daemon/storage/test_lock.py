import errno
import os
import re
import subprocess
import sys

import pytest

from daemon.storage import lock
from daemon.storage.lock import AlreadyRunning, Unusable, locked
from gossipd.system import locks

HOLDER = """
import pathlib, sys
from daemon.storage.lock import locked
with locked(pathlib.Path(sys.argv[1])):
    print("held", flush=True)
    sys.stdin.read()
"""


def test_a_second_daemon_is_refused_with_the_first_ones_process_id(tmp_path):
    holder = rf"process {os.getpid()}\)"
    with locked(tmp_path), pytest.raises(AlreadyRunning, match=holder), locked(tmp_path):
        pytest.fail("locked twice")


def test_the_error_says_what_to_do(tmp_path):
    advice = r"gossipctl stop.*--data-dir"
    with locked(tmp_path), pytest.raises(AlreadyRunning, match=advice), locked(tmp_path):
        pytest.fail("locked twice")


def test_the_lock_is_released_after_the_block(tmp_path):
    for _ in range(2):
        with locked(tmp_path):
            assert (tmp_path / "lock").read_text() == f"{os.getpid()}\n"


def test_the_lock_is_released_when_its_process_dies(tmp_path):
    command = [sys.executable, "-c", HOLDER, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline().strip() == b"held"
        with pytest.raises(AlreadyRunning, match=rf"process {holder.pid}\)"), locked(tmp_path):
            pytest.fail("locked twice")
        holder.kill()
        holder.wait(10)
    with locked(tmp_path):
        pass


def test_directories_have_separate_locks(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    one.mkdir()
    two.mkdir()
    with locked(one), locked(two):
        pass


@pytest.mark.parametrize(
    ("module", "function", "code", "advice"),
    [
        (locks, "locked", errno.ENOLCK, r"has no locks.*on a disk of this machine with --data-dir"),
        (locks, "locked", errno.ENOSYS, r"has no locks.*on a disk of this machine with --data-dir"),
        (os, "open", errno.EIO, r"Input/output error; the disk may be failing.*gossipd restore"),
        (os, "write", errno.ENOSPC, r"No space left on device; free some space"),
        (lock, "check_writable", errno.EROFS, r"Read-only file system; name another folder"),
        (lock, "check_writable", errno.EACCES, r"Permission denied; start gossipd as the user"),
    ],
)
def test_a_disk_that_cannot_be_used_is_named_with_what_to_do(
    tmp_path, monkeypatch, module, function, code, advice
):
    def fail(*_, **__):
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(module, function, fail)
    with (
        pytest.raises(Unusable, match=rf"{re.escape(str(tmp_path))} cannot be used: .*{advice}"),
        locked(tmp_path),
    ):
        pytest.fail("locked")


def test_a_data_directory_below_a_file_is_named(tmp_path):
    (tmp_path / "file").write_text("")
    with (
        pytest.raises(Unusable, match=r"Not a directory|exists"),
        locked(tmp_path / "file" / "below"),
    ):
        pytest.fail("locked")
