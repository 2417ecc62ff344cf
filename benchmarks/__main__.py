"""Measure all figures of docs/measurements/ again, one command after the other.

    python -m benchmarks --data DIR [--into FOLDER]

The commands are those on those pages that begin with `python` or `gossipd demo`; DIR is where
torchvision finds MNIST. Each one's output goes to a file in FOLDER, with the machine, its duration
and its exit code. A second call goes on with the commands that have no file yet. Some need root.
Exit code 1 if a command of this call has failed or missed a bound.
"""

from __future__ import annotations

import argparse
import re
import shlex
import subprocess
import sys
import time
from pathlib import Path

from benchmarks.helpers.processes import machine

ROOT = Path(__file__).parents[1]
PROGRAMS = {"python": [sys.executable], "gossipd": [sys.executable, "-m", "cli.gossipd"]}


def main(arguments: list[str] | None = None) -> int:
    """Run the commands. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--data", type=Path, required=True, metavar="DIR")
    parser.add_argument("--into", type=Path, default=ROOT / "build/measurements", metavar="FOLDER")
    given = parser.parse_args(arguments)
    given.into.mkdir(parents=True, exist_ok=True)
    pages = [file.read_text() for file in sorted(ROOT.glob("docs/measurements/*.md"))]
    all_commands = dict.fromkeys(command for page in pages for command in commands(page))
    codes = [measure(command, given.data.resolve(), given.into) for command in all_commands]
    return int(any(codes))


def commands(page: str) -> list[str]:
    """The commands in the sections of a page, each once."""
    spans = (" ".join(span.split()) for span in page.partition("\n## ")[2].split("`")[1::2])
    return list(dict.fromkeys(s for s in spans if s.startswith(("python ", "gossipd demo"))))


def measure(command: str, data: Path, into: Path) -> int:
    """Run a command, unless its file is there. Returns its exit code."""
    file = into / (re.sub(r"\W+", "-", command.removeprefix("python -m benchmarks.")) + ".txt")
    if file.exists():
        return 0
    program, *words = (str(data) if word == "DIR" else word for word in shlex.split(command))
    unfinished, began = file.with_suffix(".part"), time.monotonic()
    with unfinished.open("w") as output:
        print(command, machine(), sep="\n", file=output, flush=True)
        code = subprocess.call([*PROGRAMS[program], *words], cwd=ROOT, stdout=output, stderr=output)
        end = f"exit code {code} after {time.monotonic() - began:.0f} s"
        print(end, file=output)
    unfinished.replace(file)
    print(f"{command}: {end}", flush=True)
    return code


if __name__ == "__main__":
    sys.exit(main())
