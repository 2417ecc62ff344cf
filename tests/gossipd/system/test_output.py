"""A message that cannot be written neither ends a script nor changes its exit code."""

import os
import subprocess
import sys

import pytest

pytestmark = pytest.mark.cold

FULL = "os.open('/dev/full', os.O_WRONLY)"
needs_full = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has /dev/full")
BREAKS = [
    pytest.param(f"os.dup2({FULL}, 2)", marks=needs_full, id="full disk"),
    pytest.param(f"sys.stderr = open({FULL}, 'w')", marks=needs_full, id="own log"),
    pytest.param("r, w = os.pipe(); os.dup2(w, 2); os.close(r)", id="no reader"),
    pytest.param("sys.stderr.close()", id="closed"),
    pytest.param("sys.stderr = None", id="none"),
]
SPEAKERS = {
    "script": "from gossipd.script.terminal import say; say('news')",
    "launcher": "from cli.launcher.display import open_display\n"
    "with open_display('gossipd run') as display: display.say('news')",
}


def run(code):
    variables = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}
    command = [sys.executable, "-c", f"import os, sys\n{code}"]
    return subprocess.run(command, capture_output=True, text=True, env=variables)


@pytest.mark.parametrize("breaking", BREAKS)
def test_a_script_goes_on_and_succeeds(breaking):
    done = run(f"{breaking}\n{SPEAKERS['script']}\nprint('saved')")
    assert (done.stdout, done.returncode) == ("saved\n", 0)


@needs_full
def test_a_launcher_goes_on_and_succeeds():
    done = run(f"os.dup2({FULL}, 2)\n{SPEAKERS['launcher']}\nprint('ended')")
    assert (done.stdout, done.returncode) == ("ended\n", 0)


@needs_full
@pytest.mark.parametrize(
    "speaker",
    [
        "from cli.local.progress import Progress; Progress(1, quiet=False).say('news')",
        "from cli.local.run import ProgressLine; ProgressLine(shown=True).show('news')",
        "from cli.local import scripts; scripts.shared_files_note = lambda logs: 'news'\n"
        "scripts._name_shared_files([])",
    ],
)
def test_a_trial_goes_on_and_succeeds(speaker):
    escaping = "from gossipd.printable import escape_output; escape_output()"
    assert run(f"os.dup2({FULL}, 1); os.dup2(1, 2)\n{escaping}\n{speaker}").returncode == 0


def test_a_message_follows_the_scripts_own_text_and_fits_its_encoding():
    done = run(
        "from gossipd.script.terminal import say\n"
        "sys.stderr = open(2, 'w', encoding='ascii')\n"
        "sys.stderr.write('own ')\n"
        "say('\\u03b5 is 1')"
    )
    assert done.stderr == "own gossipd: \\u03b5 is 1\n"
