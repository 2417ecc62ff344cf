"""gossipd beside published figures, and beside the methods of the literature.

    python -m benchmarks.published [TABLE ...] --data DIR [--rounds N] [--seeds N]

`tram-fl`, `niid-bench` and `fedavg` repeat settings of published tables on MNIST, in a few minutes
each, so with fewer steps. A row has the published accuracy and ours, and the megabytes that a peer
sent. `fashion-mnist` and `cifar-10` do the same with the owner's copies, if they are in DIR.
`methods` compares algorithms on the same data, with equally many steps: on the digits, which need
no DIR; `methods-mnist` on MNIST. Without TABLE, all run for which there is data.

Exit code 0; 2 if MNIST or the data of a given TABLE is missing.
"""

from __future__ import annotations

import argparse
import sys
import time
from dataclasses import replace

from benchmarks.published.comparison import COMPARISONS, compare
from benchmarks.published.figures import TABLES, Figure, Setting
from benchmarks.published.measuring import Result, measure
from learner.errors import LearnerError
from learner.lab.run import torch_threads

OPTIONAL = ("fashion-mnist", "cifar-10")
HEADER = (
    "| setting | method | published, % | ours, % | published, MB | ours, MB | differs | source |\n"
    "|---|---|---:|---:|---:|---:|---|---|"
)


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.published",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    known = [*TABLES, *COMPARISONS]
    parser.add_argument("tables", nargs="*", metavar="TABLE", help=f"{', '.join(known)}")
    parser.add_argument("--data", default="", metavar="DIR", help="torchvision folder with MNIST")
    parser.add_argument("--threads", type=int, default=1, help="PyTorch threads (default 1)")
    parser.add_argument("--rounds", type=int, default=0, help="default: depends on the row")
    parser.add_argument(
        "--seeds", type=int, default=0, help="of methods; default: 5, and 3 on MNIST"
    )
    given = parser.parse_args(arguments)
    if unknown := [name for name in given.tables if name not in known]:
        parser.error(f"there is no table {unknown[0]!r}; known: {', '.join(known)}")
    missing = False
    with torch_threads(given.threads):
        for name in given.tables or known:
            print(f"\n{name}\n", flush=True)
            try:
                if name in COMPARISONS:
                    compare(name, given.data, rounds=given.rounds, seeds=given.seeds)
                else:
                    _repeat(TABLES[name], given.data, given.rounds)
            except LearnerError as error:
                if error.kind != "data":
                    raise
                print(error.message, file=sys.stderr)
                missing |= name in given.tables or name not in OPTIONAL
    return 2 if missing else 0


def _repeat(settings: tuple[Setting, ...], data_dir: str, rounds: int) -> None:
    print(HEADER, flush=True)
    for setting in settings:
        began = time.monotonic()
        job = setting.job(data_dir)
        training = replace(job.training, rounds=rounds or job.training.rounds)
        ours = measure(replace(job, training=training), data_dir=data_dir)
        for figure in setting.figures:
            print(row(setting, figure, ours))
        took = time.monotonic() - began
        print(f"{setting.title}: {took:.0f} s", file=sys.stderr, flush=True)


def row(setting: Setting, figure: Figure, ours: Result) -> str:
    """A row of the table; the published bytes are those of all peers, divided by their number."""
    peers = setting.table["partition"]["parts"]
    rounds = f", {figure.rounds} rounds" if figure.rounds else ""
    sent = f"{1000 * figure.gigabytes / peers:,.0f}" if figure.gigabytes else ""
    return (
        f"| {setting.title} | {figure.method}{rounds} | {figure.accuracy:.1f} | {ours.mean:.1f}"
        f" | {sent} | {ours.megabytes:,.1f} | {setting.differs} | {figure.source} |"
    )


if __name__ == "__main__":
    sys.exit(main())
