"""Train with the scripts in examples/scripts, which are built like well-known public ones.

    python -m benchmarks.training_scripts [NAME …]

Two owners with unequal data run each script beside a daemon of their own, and also alone. Prints a
table. LINES are those that use gossipd. EQUAL says whether both daemons have the same final model.
The losses are on new data of both owners' kinds; for GAN and actor-critic, they are distances.
"""

from __future__ import annotations

import argparse
import contextlib
import multiprocessing
import os
import re
import runpy
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from cli.local.daemons import (
    LocalPeer,
    distance_of_exports,
    interrupt_on_sigterm,
    is_finished,
    local_peer,
    wait_until,
)
from cli.tables import table

FOLDER = Path(__file__).parents[1] / "examples" / "scripts"
SCRIPTS = {
    "gan": "GAN", "detector": "detector with a dictionary of losses", "lora": "LoRA",
    "unet": "U-Net", "actor_critic": "actor-critic",
    "accumulation": "transformer, accumulated gradients, AMP", "diffusion": "diffusion model, EMA",
    "graph_network": "graph network", "early_stopping": "early stopping",
    "best_checkpoint": "validation loop, best checkpoint",
}  # fmt: skip
# Importing torch takes longer than most of the scripts, so their processes are copies of one that
# has done it.
PRELOADED = ["torch", "torch._dynamo", "sklearn.datasets"]
LIMIT_S = 300.0
MUCH_DATA = 0  # the owners' numbers
LITTLE_DATA = 1


@dataclass(frozen=True, slots=True)
class Result:
    """Of one script. `alone` has the loss of each owner that has also trained alone."""

    lines: int
    is_equal: bool
    together: float
    alone: tuple[float, ...]


def main(argv: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(prog="benchmarks.training_scripts")
    parser.add_argument("names", nargs="*", metavar="NAME", help="default: all of them")
    names = parser.parse_args(argv).names or [*SCRIPTS]
    interrupt_on_sigterm()
    rows, is_right = [], True
    with (
        tempfile.TemporaryDirectory(prefix="gossipd-") as folder,
        two_owners(Path(folder)) as peers,
    ):
        for name in names:
            found = trial(name, peers)
            losses = [f"{loss:.3f}" for loss in (found.together, *found.alone)]
            is_equal = "yes" if found.is_equal else "no"
            rows.append((SCRIPTS[name], str(found.lines), is_equal, *losses))
            is_right = is_right and found.is_equal and found.lines <= 3
    heads = ("SCRIPT", "LINES", "EQUAL", "TOGETHER", "MUCH DATA ALONE", "LITTLE DATA ALONE")
    print(table(heads, rows))
    return 0 if is_right else 1


@contextmanager
def two_owners(folder: Path) -> Iterator[list[LocalPeer]]:
    """Two daemons in one network, without a job."""
    with (
        local_peer("much", folder / "much") as one,
        local_peer("little", folder / "little", ["--join", one.ticket]) as two,
    ):
        yield [one, two]


def trial(
    name: str, peers: Sequence[LocalPeer], *, alone: Sequence[int] = (MUCH_DATA, LITTLE_DATA)
) -> Result:
    """Run one of SCRIPTS at both owners together, then without a network at the owners in `alone`.

    Raises RuntimeError if a script fails, and TimeoutError."""
    job = {"name": name, "algorithm": "dpsgd", "model": {"name": "script"}, "plan": {"auto": False}}
    peers[0].call("job.submit", job=job | {"training": {"min_peers": 2}}, fresh=True)
    beside_daemon = {
        owner: {"GOSSIPD_DATA_DIR": str(peer.data_dir)} for owner, peer in enumerate(peers)
    }
    together = outputs(name, beside_daemon)
    exports = [peer.data_dir / f"{name}.safetensors" for peer in peers]
    for peer, path in zip(peers, exports, strict=True):
        wait_until(partial(_has_ended, peer), LIMIT_S, "the job ends")
        peer.call("model.export", path=str(path))
    losses = outputs(name, {owner: {"GOSSIPD_ALONE": "1"} for owner in alone})
    return Result(lines_of(name), distance_of_exports(exports) == 0, together[0], tuple(losses))


def _has_ended(peer: LocalPeer) -> bool:
    return is_finished(peer.call("train.status"))


def lines_of(name: str) -> int:
    """How many lines of one of SCRIPTS use gossipd."""
    text = (FOLDER / f"{name}.py").read_text()
    return len(re.findall(r"^.*\b(?:gossipd|peer)\b.*$", text, re.MULTILINE))


def outputs(name: str, environments: Mapping[int, Mapping[str, str]]) -> list[float]:
    """Run a script at several owners at once, each with its environment. Returns their losses."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(PRELOADED)
    with tempfile.TemporaryDirectory(prefix="gossipd-") as folder:
        files = [Path(folder, str(owner)) for owner in environments]
        running = [
            context.Process(target=_run, args=(name, owner, dict(environment), file))
            for (owner, environment), file in zip(environments.items(), files, strict=True)
        ]
        for process in running:
            process.start()
        try:
            for process in running:
                process.join(LIMIT_S)
                if process.exitcode != 0:
                    raise RuntimeError(f"{name} ended with {process.exitcode}")
            return [float(file.read_text().split()[-1]) for file in files]
        finally:
            for process in running:
                process.kill()


def _run(name: str, owner: int, environment: dict[str, str], file: Path) -> None:
    """In a new process: run the script as its owner does, with its output in `file`."""
    os.environ.update(environment)
    sys.argv = [f"{name}.py", "--owner", str(owner)]
    sys.path.insert(0, str(FOLDER))
    with file.open("w") as text, contextlib.redirect_stdout(text):
        runpy.run_path(str(FOLDER / f"{name}.py"), run_name="__main__")


if __name__ == "__main__":
    sys.exit(main())
