"""Watches which files a script writes, from within its process.

It prepares for each change (`changes`), and logs the paths that are outside the mirror.

It sees Python's own functions through an audit hook (PEP 578), `torch.save`, TorchScript and
safetensors. Only the kernel sees other compiled code, and the programs that the script starts.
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
from gossipd.trial.changes import Change, before_change
from gossipd.trial.mirror import Mirror
from gossipd.trial.originals import Originals

# Environment variables.
WRITES = "GOSSIPD_WRITES"  # the log of the paths written outside a mirror, each ended by \0
MIRROR = "GOSSIPD_MIRROR"  # the mirror's root
ORIGINALS = "GOSSIPD_ORIGINALS"  # `Originals.to_text`

WRITES_LOG = "writes"  # the usual file name of the log in WRITES
DELETIONS_LOG = "deletions"  # a second log beside it, in the same format

FLAGS_INDEX = 2  # the audit event "open" has the arguments (path, mode, flags)
# The other audit events that change files, with the change of each of their first arguments.
EVENTS: dict[str, tuple[Change | None, ...]] = {
    "os.truncate": (Change.EDIT,),
    "os.utime": (Change.EDIT,),
    "sqlite3.connect": (Change.UPDATE,),
    "os.chmod": (Change.OTHER,),
    "os.rmdir": (Change.OTHER,),
    "os.mkdir": (Change.ADD,),
    "os.symlink": (None, Change.ADD),
    "os.link": (Change.OTHER, Change.ADD),  # a write to the new name would change the old one
    "os.remove": (Change.REMOVE,),
    "os.rename": (Change.REMOVE, Change.REMOVE),
    "shutil.rmtree": (Change.REMOVE,),
}
DELETIONS = ("os.remove", "shutil.rmtree")
CLOCK_TICK_S = 0.02  # the times of files lag behind the clock by up to this much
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
        if event == "open" or event in EVENTS:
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
        changes = (Change.of_open(arguments[FLAGS_INDEX]),) if event == "open" else EVENTS[event]
        if not any(changes):
            return
        with self._lock:
            if self._is_busy:
                return
            self._is_busy = True
            try:
                for argument, change in zip(arguments, changes, strict=False):
                    if change and isinstance(argument, str | bytes | os.PathLike):
                        self._before_change(event, Path(os.fsdecode(argument)).absolute(), change)
            finally:
                self._is_busy = False

    def _before_change(self, event: str, named: Path, change: Change) -> None:
        """Prepare for the change, and log the path if it is outside the mirror."""
        if event == "shutil.rmtree" and self._mirror is not None:
            self._mirror.detach(named)  # it refuses a link
        path = before_change(named, change, self._mirror, self._originals)
        if path is None:
            return
        if event in ("open", "os.rename", "sqlite3.connect") and path not in self._logged:
            self._logged.add(path)
            _append(path, self._log)
        elif event in DELETIONS and self._mirror is not None and self._is_older_than_script(path):
            _append(path, self._log.with_name(DELETIONS_LOG))

    def _is_older_than_script(self, path: Path) -> bool:
        """Tell the user's files from the script's temporary ones."""
        return os.path.exists(path) and path.stat().st_mtime < self._began_at - CLOCK_TICK_S


def logged_paths(log: Path) -> set[Path]:
    """Read a log of writes or deletions."""
    entries = log.read_bytes().split(b"\0")[:-1] if log.exists() else []
    return {Path(os.fsdecode(entry)) for entry in entries}


def _append(path: Path, log: Path) -> None:
    with contextlib.suppress(OSError), log.open("ab") as file:  # the trial may be over
        file.write(os.fsencode(path) + b"\0")
