"""A user's program gets the API's types from the package alone, and pays nothing at run time."""

import re
import shutil
import subprocess
import sys
import venv
from pathlib import Path

import pytest

import gossipd

PACKAGE = Path(gossipd.__file__).parent
PROGRAM = """\
import gossipd
from gossipd.client import call

daemon = gossipd.connect()
done: int = daemon.call("train.status")["round"]
daemon.call("train.status")["rouds"]  # wrong
daemon.call("train.status")["loss"] + 1  # wrong
call(daemon.target, "overlay.members")[0]["name"].upper()
call(daemon.target, "metrics.get", {"limit": 1})["history"][0]["los"]  # wrong
shown = daemon.call("job.show", run="")
shown["run"]  # wrong
if shown["job"] is not None:
    shown["run"]
next(daemon.events())["knid"]  # wrong
daemon.call("of.a_later_release")["anything"]
"""


def test_mypy_finds_wrong_keys_in_a_users_program(tmp_path):
    venv.create(tmp_path / "env", symlinks=True)
    (installed,) = tmp_path.glob("env/lib/python3.??/site-packages")
    shutil.copytree(PACKAGE, installed / "gossipd")
    (tmp_path / "user.py").write_text(PROGRAM)
    command = [sys.executable, "-m", "mypy", "--strict", "--python-executable", "env/bin/python"]
    done = subprocess.run(
        [*command, "user.py"], cwd=tmp_path, env={}, capture_output=True, text=True, timeout=300
    )
    wrong = [f"user.py:{n}" for n, line in enumerate(PROGRAM.splitlines(), 1) if "# wrong" in line]
    assert re.findall(r"(\S+): error", done.stdout) == wrong, done.stdout + done.stderr


def modules_after(statement, *flags):
    command = [sys.executable, *flags, "-c", f"{statement}; import sys; print(*sys.modules)"]
    return subprocess.check_output(command, cwd=PACKAGE.parent, text=True, timeout=60).split()


def test_the_client_and_its_types_need_only_the_standard_library():
    assert "gossipd.api.study" in modules_after("import gossipd.daemon, gossipd.api.calls", "-S")


@pytest.mark.cold
def test_the_help_of_gossipctl_loads_no_types():
    modules = modules_after("import cli.gossipctl; cli.gossipctl.parser()")
    assert not [name for name in modules if name.startswith("gossipd.api.")]
