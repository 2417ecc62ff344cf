"""Reads the lock file, and prints what an image or the installer has to install, with hashes.

    python deploy/lock.py core pretrained > locked.txt
    pip install --require-hashes --no-deps --requirement locked.txt

`constraints.txt` has the version of every package. Its hashes stand in comments, because with a
single hash pip would refuse all that has none: an editable gossipd, and PyTorch, whose builds for
CPU and CUDA have the same version and come from other places.

A *group* is `core` (gossipd's dependencies), `build` (what builds its wheel), an extra, or one of
the dependency groups of pyproject.toml. An extra's group has only what `core` lacks.

This file needs only the standard library, because it runs before anything is installed.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from pathlib import Path

LOCK = Path(__file__).parents[1] / "constraints.txt"
PYTORCH = ("torch", "torchvision")


@dataclass
class Pin:
    """One version of a package. `requirement` is `name==version`, perhaps with a marker."""

    requirement: str
    groups: list[str] = field(default_factory=list)
    hashes: list[str] = field(default_factory=list)

    @property
    def name(self) -> str:
        return self.requirement.partition("==")[0]

    @property
    def release(self) -> str:
        """The requirement without its marker."""
        return self.requirement.partition(";")[0].strip()

    def with_hashes(self) -> str:
        """Return the entry of a requirements file."""
        return " \\\n    --hash=".join([self.requirement, *self.hashes])

    def as_locked(self) -> str:
        """Return the entry of the lock file."""
        return "\n    # ".join([self.requirement, f"in: {' '.join(self.groups)}", *self.hashes])


def read_pins(text: str) -> list[Pin]:
    """Parse the lock file, or a requirements file with hashes."""
    pins: list[Pin] = []
    for line in text.splitlines():
        if line[:1].isalnum():
            pins.append(Pin(line.removesuffix(" \\")))
        elif line.startswith("    # in: "):
            pins[-1].groups = line.partition(":")[2].split()
        elif digest := re.search(r"sha256:[0-9a-f]{64}", line):
            pins[-1].hashes.append(digest[0])
    return pins


def requirements_of(pins: Sequence[Pin], groups: Collection[str]) -> str:
    """Return the requirements file of these groups, without PyTorch. Raises ValueError."""
    known = {group for pin in pins for group in pin.groups}
    if not groups or not known.issuperset(groups):
        raise ValueError(f"name some of these groups: {', '.join(sorted(known))}")
    wanted = [pin for pin in pins if pin.name not in PYTORCH and set(pin.groups) & set(groups)]
    return "\n".join(pin.with_hashes() for pin in wanted)


if __name__ == "__main__":
    try:
        print(requirements_of(read_pins(LOCK.read_text("utf-8")), sys.argv[1:]))
    except ValueError as error:
        sys.exit(f"{sys.argv[0]}: {error}")
