"""How a program is stopped, and what becomes of its standard streams."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

PIPE = subprocess.PIPE
IMPORTS = "import sys, threading, time; from gossipd.system import console, signals\n"
# The thread waits for the loop: an exception inside `Thread.start` may become a RuntimeError.
UNTIL_STOPPED = """
def deliver():
    while not is_looping:
        time.sleep(0.01)
    {}

is_looping = False
signals.on_termination(lambda number: sys.exit(128 + number))
threading.Thread(target=deliver, daemon=True).start()
is_looping = True
for _ in range(2000):
    time.sleep(0.01)
"""


def start(code, stdin=subprocess.DEVNULL):
    return subprocess.Popen(
        [sys.executable, "-c", IMPORTS + code],
        stdin=stdin,
        stdout=PIPE,
        stderr=PIPE,
        cwd=Path(__file__).parents[3],
        env=os.environ | {"LC_ALL": "C.UTF-8", "PYTHONIOENCODING": "", "PYTHONUTF8": "0"},
    )


def test_a_thread_stops_its_process_in_order():
    with start(UNTIL_STOPPED.format("signals.stop_this_process()")) as process:
        assert process.wait(60) == 143


@pytest.mark.skipif(sys.platform != "win32", reason="events of Windows' console")
@pytest.mark.parametrize(("event", "exit_code"), [(1, 149), (2, 143)], ids=["break", "close"])
def test_the_console_stops_a_process_in_order(event, exit_code):
    """Windows delivers an event by calling CtrlRoutine in a new thread."""
    deliver = f"ctypes.windll.kernelbase.CtrlRoutine({event})"
    with start("import ctypes" + UNTIL_STOPPED.format(deliver)) as process:
        assert process.wait(60) == exit_code, process.stderr.read()


def test_a_closed_output_ends_a_program_quietly():
    code = "sys.exit(signals.run_until_output_closes(lambda: print('x' * 10**7)))"
    with start(code) as process:
        process.stdout.close()
        assert process.stderr.read() == b""
        assert process.wait(60) in (-13, 141)


def test_pipes_carry_utf8_with_plain_line_ends():
    code = "console.prepare_streams(); console.wait_for_input(); print(input().upper())"
    with start(code, stdin=PIPE) as process:
        assert process.communicate("ε ≤ ö\n".encode(), 60) == ("ε ≤ ö\n".upper().encode(), b"")


def test_the_null_device_is_no_terminal():
    with start("console.prepare_streams(); print(sys.stdin.isatty())") as process:
        assert process.communicate(timeout=60) == (b"False\n", b"")
