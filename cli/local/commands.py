"""Declares the commands `gossipd local` and `gossipd demo`.

`run`, `comparison` and `demo` do the work. They are imported late, so that --help is fast.
"""

from __future__ import annotations

import argparse
import contextlib
import math
from pathlib import Path
from typing import TYPE_CHECKING, Any

from cli.arguments import add_set_flag, described, job_of
from cli.script_command import is_script, script_command
from gossipd.system.shell import is_python

if TYPE_CHECKING:
    from cli.local.scripts import Script

SCRIPT_PEERS = 3  # the default of --peers
DEFAULT_LIMIT_S = 600.0
MAX_SEEDS = 1000


def add_commands(commands: Any) -> None:
    """Declare the commands."""
    local = commands.add_parser("local", **described(
        "run a job or a training script with several daemons on this machine",
        "gossipd local job.toml --peers 4 --png accuracy.png",
        "gossipd local --peers 3 --set lr=0.03 train.py --data ./scans",
        "gossipd local --peers 8 --compare --uplink 100 train.py",
        "gossipd local --compare --job job.toml train.py",
        "gossipd local --compare ~/my-env/bin/python train.py",
    ))  # fmt: skip
    local.set_defaults(run=_local)
    local.add_argument(
        "job",
        type=Path,
        help="a job file (TOML), a training script (.py), a Flower app's folder, or another"
        " environment's python, followed by the script",
    )
    local.add_argument(
        "arguments", nargs=argparse.REMAINDER, action=_AfterFile, help="the script's arguments"
    )
    _add_local_flags(local)

    demo = commands.add_parser("demo", **described(
        "show training with five daemons, a crash and a new peer", "gossipd demo"
    ))  # fmt: skip
    demo.set_defaults(run=_demo)
    demo.add_argument("--json", action="store_true", help="print the summary as one JSON object")
    demo.add_argument(
        "--rounds",
        type=lambda text: _count(text, "rounds"),
        default=300,
        help="rounds of training (default 300)",
    )
    demo.add_argument("--seed", type=int, default=2, help="seed of the job (default 2)")
    # This parser exists only so that `lab` appears in the list of commands. `cli.gossipd` passes
    # the arguments of `lab` on unparsed, because argparse would handle --help itself.
    commands.add_parser(
        "lab",
        help="run experiments with many peers in one process",
        description="The laboratory. `gossipd lab --help` lists its commands and their options.",
    )


def _add_local_flags(local: argparse.ArgumentParser) -> None:
    add = local.add_argument
    add("--peers", type=_count, help="number of daemons; default: one per part of the data, or"
        f" {SCRIPT_PEERS} for a script")  # fmt: skip
    add_set_flag(local)
    add("--job", type=Path, dest="job_file", metavar="FILE", help="job file (TOML) for the script")
    add("--json", action="store_true", help="print one JSON object with the metrics of every round")
    add("--png", type=Path, help="write a picture of accuracy and loss over the rounds")
    add("--export", type=Path, metavar="DIR", help="write all models to this folder (safetensors)")
    add(
        "--limit",
        type=float,
        default=DEFAULT_LIMIT_S,
        metavar="SECONDS",
        help="stop after this time; default: 600, and no limit with --compare",
    )
    add(
        "--data-dir", default="", help="folder with torchvision data sets; default: the current one"
    )
    add("--train", default="", metavar="COMMAND", help="training script that each peer runs, for"
        " jobs with [model] name = \"script\" (gossipd manual scripts)")  # fmt: skip
    add("--lie", default="", metavar="ATTACK", help="for tests: the last peers are malicious, for"
        " example SignFlipping:scale=3 (gossipd manual robustness)")  # fmt: skip
    add("--liars", type=_count, default=1, help="number of malicious peers, with --lie (default 1)")
    add(
        "--compare",
        action="store_true",
        help="train the script alone, with FedAvg, with gossipd and pooled, without daemons",
    )
    add(
        "--seeds",
        type=_seeds,
        metavar="N",
        help="with --compare: repeat it with N seeds, or with those in a list such as 4,7",
    )
    add(
        "--uplink",
        type=_uplink,
        metavar="MBIT",
        help="with --compare: plan for uplinks of so many Mbit/s, and estimate the time",
    )


class _AfterFile(argparse.Action):
    """Handles the words after the first argument. After a script, they are the script's arguments.
    After a job file, they are more flags of `gossipd local`.
    """

    def __call__(
        self, parser: argparse.ArgumentParser, namespace: argparse.Namespace, words: Any, *_: object
    ) -> None:
        if not _is_job_file(namespace.job):
            namespace.arguments = words
            return
        namespace.arguments = []
        flags = argparse.ArgumentParser(prog=f"{parser.prog} JOB")
        _add_local_flags(flags)
        flags.parse_args(words, namespace)


def _is_job_file(first_word: Path) -> bool:
    return not (is_script(first_word) or is_python(str(first_word)))


def _count(text: str, what: str = "daemons") -> int:
    if not (text.isascii() and text.isdecimal() and int(text)):
        raise argparse.ArgumentTypeError(f"{text!r} is not a number of {what}; write 1 or more")
    return int(text)


def _seeds(text: str) -> tuple[int, ...]:
    """Parse --seeds: "3" means the seeds 1, 2 and 3, "4,7" these two, and "4," only the seed 4."""
    if "," not in text:
        if (count := _count(text, "seeds")) > MAX_SEEDS:
            raise argparse.ArgumentTypeError(f"{count} seeds are too many; for this one: {count},")
        return tuple(range(1, count + 1))
    words = text.removesuffix(",").split(",")
    if not all(word.isascii() and word.isdecimal() and int(word) < 2**31 for word in words):
        raise argparse.ArgumentTypeError(f"{text!r} is no list of seeds; write 4,7")
    return tuple(dict.fromkeys(map(int, words)))


def _uplink(text: str) -> float:
    with contextlib.suppress(ValueError):
        if 0 < float(text) < math.inf:
            return float(text)
    raise argparse.ArgumentTypeError(f"{text!r} is no speed in Mbit/s; write a number, such as 100")


def _local(arguments: argparse.Namespace) -> int:
    from cli.local.run import run_local, script_job

    script = _script_of(arguments)
    if _is_job_file(arguments.job):
        job = job_of(arguments.job)
    else:
        job = script_job(arguments.peers or SCRIPT_PEERS, arguments.job_file)
    # --seeds and --uplink without --compare are mistakes, which `request_of` reports.
    if arguments.compare or arguments.seeds or arguments.uplink:
        from cli.local.comparison import request_of, run_comparison

        # `is` tells the default from a typed --limit 600, which is another float object.
        limit_s = None if arguments.limit is DEFAULT_LIMIT_S else arguments.limit
        request = request_of(arguments, job, script)
        return run_comparison(request, as_json=arguments.json, png=arguments.png, limit_s=limit_s)
    return run_local(
        job,
        source=str(arguments.job_file or arguments.job),
        peers=arguments.peers,
        as_json=arguments.json,
        png=arguments.png,
        export=arguments.export,
        limit_s=arguments.limit,
        data_dir=arguments.data_dir,
        attack=arguments.lie,
        liars=arguments.liars,
        script=script,
    )


def _script_of(arguments: argparse.Namespace) -> Script | None:
    """Return the training script that the command line names, if any: in place of the job file, or
    with --train. Only in the first case is its output shown. Raises SchemaError."""
    from cli.local.scripts import Script
    from gossipd.system import shell
    from learner.schema import Problem, SchemaError

    def mistake(word: str, finding: str, hint: str) -> SchemaError:
        return SchemaError([Problem("command line", word, finding, hint)])

    file = arguments.job
    if not _is_job_file(file):
        command = script_command(file, arguments.arguments) or (str(file), *arguments.arguments)
        if arguments.train:
            raise mistake("--train", f"{file} is the script already", "leave out one of them")
        if is_script(file) and not file.exists():
            raise mistake(str(file), "there is no such script", "check the path")
        if len(command) == 1:
            raise mistake(str(file), "lacks its script", f"write {file} train.py")
        return Script(command, arguments.set, is_shown=True)
    if arguments.job_file is not None:
        raise mistake("--job", f"{file} is the job file already", "name a script in its place")
    if not arguments.train.strip():
        if arguments.set:
            raise mistake("--set", "is for a training script", "change the job file instead")
        return None
    try:
        return Script(tuple(shell.split(arguments.train)), arguments.set)
    except ValueError as error:
        raise mistake("--train", str(error), "write --train 'python train.py'") from None


def _demo(arguments: argparse.Namespace) -> int:
    from cli.local.demo import run_demo

    return run_demo(rounds=arguments.rounds, seed=arguments.seed, as_json=arguments.json)
