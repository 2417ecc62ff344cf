"""`gossipd open` and `gossipd manual`, as programs."""

import os
import signal
import subprocess
import sys
import urllib.request

import pytest

pytestmark = pytest.mark.usefixtures("environment")


def gossipd(*words):
    command = [sys.executable, "-m", "cli.gossipd", *map(str, words)]
    return subprocess.run(command, capture_output=True, text=True, timeout=120)


def test_open_starts_one_daemon_that_outlives_it_or_says_why_not(tmp_path_factory):
    folder = tmp_path_factory.mktemp("open")
    words = ["open", "--no-browser", "--data-dir", folder, "--listen", "127.0.0.1:0"]
    failed = gossipd(*words, "--data", folder / "absent.csv")
    assert failed.returncode == 2
    assert "no such file" in failed.stderr

    first = gossipd(*words)
    pid = int((folder / "lock").read_text())
    try:
        second = gossipd(*words)
        assert "runs already. To use --listen" in second.stderr
        assert os.getsid(pid) == pid
        (address,) = {done.stdout.split()[-1].partition("#")[0] for done in (first, second)}
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(address) as page:
            assert page.status == 200
    finally:
        os.kill(pid, signal.SIGKILL)


def test_manual_shows_a_page_or_lists_them():
    assert gossipd("manual", "studies").stdout.startswith("# Studies")
    unknown = gossipd("manual", "study")
    assert unknown.returncode == 2
    assert "reference/job" in unknown.stderr
