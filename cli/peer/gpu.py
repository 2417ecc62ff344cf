"""The command `gossipd gpu`, which tests this machine's GPU and prints a report for the developers.

The tests run in a child process. They are repeated in the sandbox that confines a job's own code.
"""

from __future__ import annotations

import argparse
import sys
from typing import Any

from cli.arguments import described

WITHOUT_GPU = 'To train without the GPU, set learner.device = "cpu". A script chooses its device.'
ONLY_CONFINED = (
    "Built-in models and your own scripts can use the GPU. Offered scripts and code that a job"
    " brings cannot do what has failed above."
)


def add_commands(commands: Any) -> None:
    """Declare the command."""
    about = described(
        "try this machine's GPU, time a step and a sync, and print a report", "gossipd gpu"
    )
    command = commands.add_parser("gpu", **about)
    command.add_argument(
        "--device",
        default="auto",
        type=_device_name,
        help="such as cuda:1; default: the first that works",
    )
    command.set_defaults(run=_test_gpu)


def _device_name(name: str) -> str:
    if name == "cpu":
        raise argparse.ArgumentTypeError("name a GPU, such as cuda; it is compared with the CPU")
    return name


def _test_gpu(arguments: argparse.Namespace) -> int:
    from learner import programs  # imported here: --help should not wait for them
    from learner.protocol.libraries import NO_TORCH, lacks_torch
    from learner.questions import Checked, TryGpu
    from learner.sandbox.confinement import HAS_SANDBOX, Reach

    if lacks_torch():
        sys.exit(f"gossipd: {NO_TORCH}")
    print("Looking for a GPU and trying small jobs on it; this may take minutes.", file=sys.stderr)
    try:
        report = programs.ask(TryGpu(arguments.device))
    except (programs.ProgramFailed, OSError) as error:
        print(f"gossipd: {error}", file=sys.stderr)
        return 1
    print(*report.lines, sep="\n", flush=True)
    if not HAS_SANDBOX:
        confined = Checked(True, ["Confined code was not tried: this system cannot confine it."])
    else:
        try:  # `reach` turns the sandbox on
            confined = programs.ask(TryGpu(arguments.device, is_confined=True), reach=Reach())
        except (programs.ProgramFailed, OSError) as error:
            confined = Checked(False, [f"FAILED  confined code: {error}"])
    print(*confined.lines, sep="\n")
    works = report.fits and confined.fits
    if not report.fits:
        print(WITHOUT_GPU)
    else:
        print("No trial has failed." if works else ONLY_CONFINED)
    print("Please send this report to gossipd's developers. None of your data were read.")
    return 0 if works else 1
