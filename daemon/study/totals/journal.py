"""The files from which a site resumes the totals of a run. All methods may raise OSError."""

from __future__ import annotations

import os
import shutil
from pathlib import Path


class Journal:
    """Named values, each of which is on the disk completely or not at all."""

    def __init__(self, data_dir: Path, run: str) -> None:
        self._folder = data_dir / "totals" / run

    def has(self, name: str) -> bool:
        """Whether a value is stored."""
        return os.path.exists(self._folder / name)

    def read(self, name: str) -> bytes:
        """Empty if there is none."""
        try:
            return (self._folder / name).read_bytes()
        except FileNotFoundError:
            return b""

    def keep_first(self, name: str, value: bytes) -> bytes:
        """The value that has this name. If there is none yet, `value` is stored and returned."""
        if found := self.read(name):
            return found
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        partial = self._folder / f"{name}.partial"
        with partial.open("wb") as file:
            file.write(value)
            file.flush()
            os.fsync(file.fileno())
        partial.replace(self._folder / name)
        folder = os.open(self._folder, os.O_RDONLY)
        try:
            os.fsync(folder)
        finally:
            os.close(folder)
        return value

    def tidy(self, *, is_needed: bool) -> None:
        """Remove the journals of other runs, and this one unless it `is_needed`."""
        for folder in self._folder.parent.glob("*"):
            if folder != self._folder or not is_needed:
                shutil.rmtree(folder)
