"""Watches which files a script writes, from within its process.

Before each change, it replaces the mirror's links on the path by copies (`Mirror.detach`). If the
path is outside the mirror, it keeps a copy of the user's file (`originals`) and logs the path.

It sees Python's own functions through an audit hook (PEP 578), `torch.save`, TorchScript and
safetensors. Other compiled code, and programs that the script starts, write unseen.
"""

from __future__ import annotations

import contextlib
import functools
import os
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

from gossipd.trial.after_import import after_import
from gossipd.trial.mirror import Mirror, files_in
from gossipd.trial.originals import Originals

# Environment variables.
WRITES = "GOSSIPD_WRITES"  # the log of the paths written outside a mirror, each ended by \0
MIRROR = "GOSSIPD_MIRROR"  # the mirror's root
ORIGINALS = "GOSSIPD_ORIGINALS"  # `Originals.to_text`

WRITES_LOG = "writes"  # the usual file name of the log in WRITES
DELETIONS_LOG = "deletions"  # a second log beside it, in the same format

FLAGS_INDEX = 2  # the audit event "open" has the arguments (path, mode, flags)
WRITING = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
# These audit events change their first argument, or its target if it is a link.
CHANGES = ("os.truncate", "os.chmod", "os.utime", "os.rmdir", "shutil.rmtree", "sqlite3.connect")
# These change only a folder's entries. By event: which arguments are such entries.
ENTRIES = {
    "os.remove": [0],
    "os.mkdir": [0],
    "os.rename": [0, 1],
    "os.link": [1],
    "os.symlink": [1],
}
DELETIONS = ("os.remove", "shutil.rmtree")
# These may destroy a file's content, so the user's file is copied first. `os.utime` is listed
# because `Originals` knows the user's files by their age, and would not copy this one later.
OVERWRITES = ("open", "os.truncate", "os.utime", "sqlite3.connect")
REMOVALS = (*DELETIONS, "os.rename")
# Databases and memory maps are often opened for writing, but only read. Above this size, such a
# file is taken for a data set, and gets no copy.
MAX_UNSURE_BYTES = 256 << 20
CLOCK_TICK_S = 0.02  # the times of files lag behind the clock by up to this much
EVENTS = frozenset(("open", *CHANGES, *ENTRIES))
# The classes of `torch.jit` that have a `save` of their own, with the name of its argument.
TORCHSCRIPT_SAVERS = {
    "ScriptModule": "f",
    "RecursiveScriptModule": "f",
    "ScriptFunction": "filename",
}


@functools.cache
def watch() -> None:
    """Begin to watch, as the environment says."""
    root = os.environ.get(MIRROR)
    originals = os.environ.get(ORIGINALS)
    watcher = _Watcher(
        Path(os.environ[WRITES]),
        mirror=Mirror(Path(root)) if root else None,
        originals=Originals.from_text(originals) if originals else None,
    )

    def on_event(event: str, arguments: tuple[Any, ...]) -> None:
        if event in EVENTS:
            watcher.on_event(event, arguments)

    def announcing(save: Callable[..., Any], keyword: str) -> Callable[..., Any]:
        @functools.wraps(save)
        def announce_and_save(*arguments: Any, **options: Any) -> Any:
            # Compiled code raises no audit event, so report one. The file is the second argument.
            file = arguments[1] if len(arguments) > 1 else options.get(keyword)
            watcher.on_event("open", (file, "w", os.O_TRUNC))
            return save(*arguments, **options)

        return announce_and_save

    def watch_torch(torch: Any) -> None:
        torch.save = torch.serialization.save = announcing(torch.save, "f")
        # `torch.jit.save` calls these too. TorchScript is deprecated, so they may go.
        for name, keyword in TORCHSCRIPT_SAVERS.items():
            if scripted := getattr(getattr(torch, "jit", None), name, None):
                scripted.save = announcing(scripted.save, keyword)

    def watch_safetensors(module: ModuleType) -> None:
        # Libraries import `save_file` by name, so replace the function that it calls.
        vars(module)["serialize_file"] = announcing(module.serialize_file, "filename")

    sys.addaudithook(on_event)
    after_import("torch", watch_torch)
    after_import("safetensors.torch", watch_safetensors)


class _Watcher:
    def __init__(self, log: Path, mirror: Mirror | None, originals: Originals | None) -> None:
        self._log = log
        self._mirror = mirror
        self._originals = originals
        self._logged: set[Path] = set()
        self._began_at = time.time()
        self._begin_process()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._begin_process)

    def _begin_process(self) -> None:
        """Make a new lock, because a forked child may inherit one that another thread holds."""
        self._lock = threading.RLock()
        self._is_busy = False  # true in `on_event`, whose own work causes events too

    def on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Called before the change. An error here keeps the script from making it."""
        if event == "open" and not arguments[FLAGS_INDEX] & WRITING:
            return
        with self._lock:
            if self._is_busy:
                return
            self._is_busy = True
            try:
                for index in ENTRIES.get(event, [0]):
                    if isinstance(arguments[index], str | bytes | os.PathLike):
                        path = Path(os.fsdecode(arguments[index])).absolute()
                        self._before_change(event, path, arguments)
            finally:
                self._is_busy = False

    def _before_change(self, event: str, path: Path, arguments: tuple[Any, ...]) -> None:
        """Detach the path. If it is outside the mirror, copy the user's files, and log the path."""
        if "__pycache__" in path.parts or (event == "os.mkdir" and path.exists()):
            return
        if self._mirror is not None:
            truncates = event == "open" and arguments[FLAGS_INDEX] & os.O_TRUNC
            changed = path.parent if event in ENTRIES else path
            self._mirror.detach(changed, keeps_content=not truncates)
            if event == "os.link":  # a write to the new name would change the old one
                self._mirror.detach(Path(os.fsdecode(arguments[0])).absolute())
        path = path.parent.resolve() / path.name  # if the last name is a link, it is not followed
        if self._mirror is not None and path.is_relative_to(self._mirror.root):
            return
        if self._originals is not None:
            for file in _endangered(event, path, arguments):
                self._originals.keep(file)
        if event in ("open", "os.rename", "sqlite3.connect") and path not in self._logged:
            self._logged.add(path)
            _append(path, self._log)
        elif event in DELETIONS and self._mirror is not None and self._is_older_than_script(path):
            _append(path, self._log.with_name(DELETIONS_LOG))

    def _is_older_than_script(self, path: Path) -> bool:
        """Tell the user's files from the script's temporary ones."""
        return os.path.exists(path) and path.stat().st_mtime < self._began_at - CLOCK_TICK_S


def _endangered(event: str, path: Path, arguments: tuple[Any, ...]) -> list[Path]:
    """Return the files whose content an event may destroy."""
    may_only_read = event == "sqlite3.connect" or (
        event == "open" and arguments[FLAGS_INDEX] & (os.O_RDWR | os.O_TRUNC) == os.O_RDWR
    )
    if may_only_read and os.path.isfile(path) and path.stat().st_size > MAX_UNSURE_BYTES:
        return []
    if event in OVERWRITES:
        return [Path(os.path.realpath(path))]
    return files_in(path) if event in REMOVALS else []


def logged_paths(log: Path) -> set[Path]:
    """Read a log of writes or deletions."""
    entries = log.read_bytes().split(b"\0")[:-1] if log.exists() else []
    return {Path(os.fsdecode(entry)) for entry in entries}


def _append(path: Path, log: Path) -> None:
    with contextlib.suppress(OSError), log.open("ab") as file:  # the trial may be over
        file.write(os.fsencode(path) + b"\0")
