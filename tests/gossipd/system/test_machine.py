"""The contract of `machine`."""

import os
import sys

import pytest

from gossipd.system import machine, processes


def run(code):
    code = f"import sys, time\nfrom gossipd.system import machine\n{code}"
    return processes.run([sys.executable, "-c", code], capture_output=True, timeout=60)


def test_the_figures_are_plausible():
    assert 1 <= machine.usable_cores() <= os.cpu_count()
    assert 1 << 20 < machine.rss_bytes() < machine.usable_memory_bytes()


def test_nothing_fails_without_proc(monkeypatch, tmp_path):
    monkeypatch.setattr(machine, "OWN_PROCESS", tmp_path / "absent")
    assert machine.usable_cores() >= 1
    assert machine.usable_memory_bytes() > 0
    assert (machine.rss_bytes() is None) == (sys.platform == "linux")


def test_a_process_cannot_exceed_its_limit_of_memory():
    done = run(
        "machine.limit_own_memory(20 << 20, exit_code=4)\n"
        "print(len(b'x' * 1000000), flush=True)\n"
        "data = b'x' * (60 << 20)\n"
        "time.sleep(30 if sys.platform == 'darwin' else 0)"
    )
    assert done.stdout.strip() == b"1000000"
    if sys.platform == "win32" and "WINEPREFIX" in os.environ:
        pytest.skip("Wine accepts the limit, but ignores it")
    assert b"MemoryError" in done.stderr or done.returncode == 4


@pytest.mark.posix("imitates macOS")
def test_on_macos_a_thread_ends_a_process_that_exceeds_its_limit():
    done = run(
        "import psutil; sys.platform = 'darwin'\n"
        "machine.limit_own_memory(10 << 20, exit_code=4)\n"
        "data = b'x' * (30 << 20)\n"
        "time.sleep(30)"
    )
    assert done.returncode == 4


@pytest.mark.skipif(sys.platform != "linux", reason="reads Linux's files")
@pytest.mark.parametrize(
    ("high", "stat", "free"),
    [
        ("max", "anon 1000\nshmem 0", 9 * 1024),
        ("5000", "anon 1000\nfile 3500\nshmem 500", 3500),
        ("5000", "shmem 1\ntotal_rss 2000\ntotal_shmem 500", 2500),
        ("5000", "anon 6000", 0),
    ],
)
def test_free_memory_is_the_least_of_machine_and_groups(tmp_path, monkeypatch, high, stat, free):
    (tmp_path / "meminfo").write_text("MemFree: 1 kB\nMemAvailable:   9 kB\n")
    (tmp_path / "memory.high").write_text(high)
    (tmp_path / "memory.stat").write_text(stat)
    monkeypatch.setattr(machine, "MEMINFO", tmp_path / "meminfo")
    monkeypatch.setattr(machine, "THROTTLING_CGROUPS", ((tmp_path, "memory.high"),))
    assert machine.free_memory_bytes() == free
