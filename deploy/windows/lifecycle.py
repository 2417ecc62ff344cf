"""The steps of the Windows installer that need Python, and the menu entry.

    python lifecycle.py stop|resume FILE
    python lifecycle.py register|unregister|open

This file lies beside python.exe, in `app` or, during an upgrade, in `new`.

Rules kept here:
- only daemons that `gossipd open` has started from this installation are stopped, through the API;
- no process is killed. If another one uses the installation, the installer changes nothing;
- FILE says how to start the stopped daemons again. It may have a ticket, so it is never printed.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

assert sys.platform == "win32"

import winreg

import psutil
import pywintypes
import win32api
import win32con
import win32process
from distlib.scripts import ScriptMaker

from daemon.config.remembered import recall
from gossipd.client import ControlError, Target, call
from gossipd.launch import module_command
from gossipd.system.private import is_private, make_private
from gossipd_study.home.directories import data_directories
from learner.schema import SchemaError

INSTALLATION = Path(__file__).resolve().parents[1]
COMMANDS = INSTALLATION / "bin"
STOP_S = 120.0  # for the last checkpoint of a large model
LINK_S = 15.0  # the menu entry's window shows the link, in case no browser opens
IN_BACKGROUND = "--log-format=text"  # `gossipd open` puts this before its daemon's other flags


def stop(file: Path) -> None:
    """Stop the daemons in the background, and note in `file` how they were started."""
    daemons = dict(_background_daemons())
    others = [
        process
        for process in _running_programs()
        if daemons.keys().isdisjoint(_with_parents(process))
    ]
    _require_end(others, LINK_S)
    starts = []
    for process, target in daemons.items():
        words = process.cmdline()
        flags = words[words.index(IN_BACKGROUND) + 1 :]
        starts.append({"flags": flags, "folder": process.cwd(), "variables": process.environ()})
        file.write_text(json.dumps(starts), encoding="utf-8")
        call(target, "node.stop")
    _require_end(_running_programs(), STOP_S)


def _running_programs() -> list[psutil.Process]:
    """List the other processes of this installation. `Process.exe` does not work under Wine."""
    programs = []
    rights = win32con.PROCESS_QUERY_INFORMATION | win32con.PROCESS_VM_READ
    for process in psutil.process_iter():
        with suppress(pywintypes.error, OSError):  # it has ended, or is another user's
            handle = win32api.OpenProcess(rights, False, process.pid)
            file = Path(win32process.GetModuleFileNameEx(handle, 0))
            if process.pid != os.getpid() and file.parent.samefile(INSTALLATION / "app"):
                programs.append(process)
    return programs


def _with_parents(process: psutil.Process) -> list[psutil.Process]:
    try:
        return [process, *process.parents()]
    except psutil.Error:  # it has just ended
        return [process]


def _background_daemons() -> Iterator[tuple[psutil.Process, Target]]:
    programs = {process.pid: process for process in _running_programs()}
    for data_dir in data_directories():
        with suppress(ControlError, SchemaError):  # if it runs, it counts as another program
            config = recall(None, flags={"node.data_dir": str(data_dir)}, environ={}).config
            target = Target(config.control_socket)
            process = programs.get(call(target, "node.info")["pid"])
            if process and IN_BACKGROUND in process.cmdline():
                yield process, target


def _require_end(processes: list[psutil.Process], limit_s: float) -> None:
    _, running = psutil.wait_procs(processes, limit_s)
    if running:
        ids = ", ".join(str(process.pid) for process in running)
        sys.exit(f"gossipd is still in use (process {ids}). Stop it, and try again.")


def resume(file: Path) -> None:
    """Start again the daemons that `stop` has stopped."""
    failures = []
    for start in json.loads(file.read_bytes()) if file.exists() else []:
        opening = subprocess.run(
            [*module_command("cli.gossipd"), "open", "--json", *start["flags"]],
            cwd=start["folder"] if os.path.isdir(start["folder"]) else Path.home(),
            env=start["variables"],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=False,
        )
        if opening.returncode:
            failures.append(opening.stderr.decode(errors="replace"))
    if failures:
        sys.exit(
            "\n".join(["A study was not resumed. Open gossipd from the Start menu.", *failures])
        )


def register() -> None:
    """Close the installation to other users, make the two commands, and add them to the PATH."""
    if not is_private(INSTALLATION):  # directly below C:\, other users could replace python.exe
        make_private(INSTALLATION)
    maker = ScriptMaker(None, str(COMMANDS))
    maker.clobber = True
    maker.variants = {""}
    for name in ("gossipd", "gossipctl"):
        maker.make(f"{name} = gossipd.launch:{name}", {"interpreter_args": ["-E"]})
    _edit_path(has_commands=True)


def _edit_path(*, has_commands: bool) -> None:
    """Edit this user's PATH. NSIS itself would cut a long one short."""
    with winreg.CreateKey(winreg.HKEY_CURRENT_USER, "Environment") as key:
        try:
            value, kind = winreg.QueryValueEx(key, "Path")
        except FileNotFoundError:
            value = ""
            kind = winreg.REG_EXPAND_SZ
        folders = [folder for folder in value.split(";") if folder and Path(folder) != COMMANDS]
        if has_commands:
            folders.append(str(COMMANDS))
        winreg.SetValueEx(key, "Path", 0, kind, ";".join(folders))


def open_page() -> None:
    """Run `gossipd open`, and keep its window until its text can have been read."""
    if subprocess.call([*module_command("cli.gossipd"), "open"]):
        input("gossipd could not be opened. Press Enter to close this window.")
        sys.exit(1)
    time.sleep(LINK_S)


def main() -> None:
    """Do the step that the arguments name."""
    match sys.argv[1:]:
        case ["stop", file]:
            stop(Path(file))
        case ["resume", file]:
            resume(Path(file))
        case ["register"]:
            register()
        case ["unregister"]:
            _edit_path(has_commands=False)
        case ["open"]:
            open_page()
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    try:
        main()
    except (ControlError, OSError, psutil.Error) as error:
        sys.exit(f"gossipd: {error}")
