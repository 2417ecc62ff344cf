"""Run the benchmarks that guard what users choose gossipd for.

    python -m benchmarks --data DIR [--only GUARD …] [--all] [--into FOLDER]

A *guard* has bounds that hold with a margin on two quiet cores. All together take about half an
hour. They need root, `ip`, `tc`, `iptables`, `make install-all` and Debian's dataset-fashion-mnist.
DIR has MNIST/raw, banking-questions, heart and breast-cancer-survival.

With --all, the other commands of docs/measurements/ follow, which take hours. A second call leaves
out those that have passed. The guards always run.

Each command's output goes to a file in FOLDER, with the machine, its duration and its exit code.
Exit code 1 if a command has failed or missed a bound.
"""

from __future__ import annotations

import argparse
import gzip
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from benchmarks.helpers.processes import machine

ROOT = Path(__file__).parents[1]
PROGRAMS = {"python": [sys.executable], "gossipd": [sys.executable, "-m", "cli.gossipd"]}
SHOWN_LINES = 12  # of a failed command's output
ON_LINES = "real_lines --data DIR --tasks words --ways gossipd fedavg --no-loopback"
# What follows `python -m benchmarks.`. Each benchmark's code has its bounds.
GUARDS = {
    "non-iid": "quality --data DIR --tasks adam-one-class disjoint short-sgd iid-sgd heads"
    " --rates falling --methods fedavg default --seeds 1 --processes 2",
    "slow-lines": f"{ON_LINES} --cases four drops",
    "many-owners": f"{ON_LINES} --cases eight",
    "latency": "rounds trips",
    "large-models": "real_size --only learner daemons --millions 25",
    "stragglers": "goodput --only pytorch",
    "crashes": "detection --peers 10 --kills 3 --idle-s 5 --busy-s 15",
    "healing": "healing --worlds 200 --members 40",
    "secure-sums": "secure_sums heart bytes --data DIR --seeds 3",
    "privacy": "privacy mlp images --data-dir DIR --seeds 1",
    "byzantine": "robustness --rules nna mean",
    "tables": "real_tables --data DIR heart breast-cancer-survival",
    "statistics": "statistics --data DIR --only heart cancer",
}


def main(arguments: list[str] | None = None) -> int:
    """Run the commands. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--data", type=Path, required=True, metavar="DIR")
    add("--only", nargs="+", choices=GUARDS, default=list(GUARDS))
    add("--all", action="store_true", help="also measure all other figures of the manual")
    add("--into", type=Path, default=ROOT / "build/measurements", metavar="FOLDER")
    given = parser.parse_args(arguments)
    if not given.data.is_dir():
        parser.error(f"--data must name the folder with the data sets, and {given.data} is none")
    given.into.mkdir(parents=True, exist_ok=True)

    due = {name: f"python -m benchmarks.{GUARDS[name]}" for name in given.only}
    if given.all:
        due |= _due_figures(given.into)
    with tempfile.TemporaryDirectory(prefix="gossipd-") as folder:
        data = Path(folder)
        provide_data(given.data.resolve(), data)
        failed = [name for name in due if measure(due[name], data, given.into / f"{name}.txt")]
    print(f"failed: {', '.join(failed)}" if failed else f"all {len(due)} have passed")
    return int(bool(failed))


def provide_data(source: Path, folder: Path) -> None:
    """Link the data sets into `folder`. Unpack MNIST, because torchvision reads no .gz file."""
    for entry in source.iterdir():
        if entry.name != "MNIST":
            (folder / entry.name).symlink_to(entry)
    raw = folder / "MNIST" / "raw"
    raw.mkdir(parents=True)
    for file in source.glob("MNIST/raw/*"):
        if file.suffix == ".gz":
            (raw / file.stem).write_bytes(gzip.decompress(file.read_bytes()))
        else:
            shutil.copyfile(file, raw / file.name)


def _due_figures(into: Path) -> dict[str, str]:
    """Return the manual's commands that have not passed yet, by the names of their files."""
    due = {}
    for page in sorted(ROOT.glob("docs/measurements/*.md")):
        for command in commands(page.read_text()):
            name = re.sub(r"\W+", "-", command.removeprefix("python -m "))
            if not has_passed(into / f"{name}.txt"):
                due[name] = command
    return due


def commands(page: str) -> list[str]:
    """The commands in the sections of a page, each once."""
    spans = (" ".join(span.split()) for span in page.partition("\n## ")[2].split("`")[1::2])
    return list(dict.fromkeys(s for s in spans if s.startswith(("python ", "gossipd demo"))))


def has_passed(file: Path) -> bool:
    """Whether `measure` has written this file for a command that has ended with 0."""
    return file.exists() and bool(re.search(r"exit code 0 after \d+ s\n\Z", file.read_text()))


def measure(command: str, data: Path, file: Path) -> int:
    """Run a command, with its output in `file`. Returns its exit code."""
    program, *words = (str(data) if word == "DIR" else word for word in shlex.split(command))
    began = time.monotonic()
    with file.open("w") as output:
        print(command, machine(), sep="\n", file=output, flush=True)
        code = subprocess.call([*PROGRAMS[program], *words], cwd=ROOT, stdout=output, stderr=output)
        end = f"exit code {code} after {time.monotonic() - began:.0f} s"
        print(end, file=output)
    if code:
        print(*file.read_text().splitlines()[-SHOWN_LINES - 1 : -1], f"(see {file})", sep="\n")
    print(f"{file.stem}: {end}", flush=True)
    return code


if __name__ == "__main__":
    sys.exit(main())
