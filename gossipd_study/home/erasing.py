"""Deletes what gossipd has written into a data directory.

Rules kept here:
- only what `contents` takes for gossipd's own is deleted;
- records go first and the database last, so an interrupted deletion is still listed, and can be
  repeated.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

from daemon.config.remembered import recall, remember
from daemon.config.settings import Config
from daemon.storage import audit
from daemon.storage.database import DATABASE
from gossipd.system import files
from gossipd_study.home import inheritance
from gossipd_study.home.contents import OF_DAEMON, contents_of, is_link

LAST = ("withdrawal", f"{DATABASE}-wal", DATABASE)  # without the first, the study would go on


def erase(data_dir: Path, source: str, *, keeps_running: bool = False) -> None:
    """Delete gossipd's files, but not the owner's data `source`. The caller holds the directory.

    A daemon that `keeps_running` keeps its socket, and an empty log. Raises OSError."""
    own = contents_of(data_dir, source).own
    inner = [path for path in own if path.parent != data_dir]
    outer = [path for path in own if path.parent == data_dir and path.name not in LAST]
    last = [data_dir / name for name in LAST if data_dir / name in own]
    if keeps_running:
        outer = [path for path in outer if not re.fullmatch(OF_DAEMON, path.name)]
    for path in (*inner, *outer, *last):
        if path.is_dir() and not is_link(path):
            path.rmdir()
        else:
            files.remove(path)
    log = data_dir / "daemon.log"
    if log.is_file() and not log.is_symlink():
        log.write_bytes(b"")


def begin_anew(config: Config) -> Config:
    """Erase a running daemon's directory, and return the configuration with which it goes on.

    It keeps its file, its addresses, and what a new study would inherit. Raises OSError and
    SchemaError."""
    flags = inheritance.inherited_settings(config) | {
        "node.data_dir": str(config.data_dir),
        "control.socket": config.control.socket,
        "overlay.listen": config.overlay.listen,
        "overlay.advertise": config.overlay.advertise,
        "overlay.insecure": config.overlay.insecure,
        "learner.enabled": config.learner.enabled,
        "overlay.join": (),
    }
    flags = {
        key: list(value) if isinstance(value, tuple) else value for key, value in flags.items()
    }
    file = Path(config.file)
    start = recall(file if file.is_file() else None, flags=flags, environ=os.environ, forget=True)
    erase(config.data_dir, config.data.source, keeps_running=True)
    remember(start)
    audit.note(config.data_dir, "home.delete")
    return start.config
