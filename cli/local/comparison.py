"""Runs `gossipd local --compare`, which trains a script in four ways and shows the progress.

The ways are: each owner alone, FedAvg, gossipd, and one model on the pooled data.

The laboratory trains them in a child process, because it loads PyTorch. That process reads a
`Request` as JSON, and prints one JSON line for each report of progress and each result.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from dataclasses import asdict, replace
from pathlib import Path

from cli.launcher import display
from cli.local import comparison_report
from cli.local.daemons import PeerFailed, end_process, interrupt_on_sigterm
from cli.local.run import check_outputs
from cli.local.scripts import Script
from cli.script_command import is_script
from gossipd.client import TIMED_OUT, ControlError
from gossipd.launch import module_command
from gossipd.printable import printable
from gossipd.system import processes
from gossipd.system.output import print_or_drop
from gossipd.system.shell import is_python
from gossipd.tasks.directions import why_unclear
from gossipd.trial.folders import NO_LINKS, ComparisonFiles
from learner.job.defaults import as_submitted
from learner.job.settings import Job
from learner.protocol.comparison import PROGRAM, WAYS, Progress, Request, Result
from learner.protocol.libraries import NO_TORCH, lacks_torch
from learner.sandbox.file_changes import CannotWatch, watched
from learner.schema import Problem, SchemaError

IN_EXPERIMENT = "an experiment can have attackers and keep models: gossipd manual laboratory"


def request_of(arguments: argparse.Namespace, job: Job, script: Script | None) -> Request:
    """Check the command line of `gossipd local --compare`, and build the laboratory's request.
    Raises SchemaError.
    """

    def mistake(word: str, finding: str, hint: str) -> SchemaError:
        return SchemaError([Problem("command line", word, finding, hint)])

    if not arguments.compare:
        raise mistake("--seeds" if arguments.seeds else "--uplink", "is for --compare", "add that")
    for flag, value in (("--lie", arguments.lie), ("--export", arguments.export)):
        if value:
            raise mistake(flag, "does not go with --compare", IN_EXPERIMENT)
    if arguments.data_dir:
        raise mistake("--data-dir", "is not for a script", "give the script its own arguments")
    if script is None or not job.trains_script:
        hint = "for a built-in model, write an experiment with `kinds`: gossipd manual laboratory"
        raise mistake("--compare", "needs a training script", hint)
    if question := why_unclear(job.training.best_by, "training.best_by = "):
        raise SchemaError([Problem("job", "training.best_by", "needs a sign", question)])

    # The laboratory runs the file itself, so it needs the interpreter and the file apart.
    program, *words = script.command
    if is_script(arguments.job):
        file = str(arguments.job)
        words = arguments.arguments
    elif is_python(program) and words and words[0].endswith(".py"):
        file = words.pop(0)
    elif is_python(program) and words and words[0].startswith("-") and words[0] not in ("-m", "-c"):
        finding = "--compare cannot pass options to Python"
        raise mistake(words[0], finding, "leave it out, or set its PYTHON… environment variable")
    else:
        finding = "--compare needs a Python script, with one process"
        if arguments.train:
            raise mistake("--train", finding, "write --train 'python train.py'")
        raise mistake(program, finding, f"write {program} train.py")
    if arguments.train and Path(program).name == program:  # without a path, it is gossipd's own
        program = sys.executable
    if (python := shutil.which(program)) is None:
        raise mistake(program, "there is no such program", "check the path")
    partition = replace(job.partition, parts=arguments.peers or job.partition.parts)
    return Request(
        file=file,
        arguments=tuple(words),
        config=dict(script.values),
        job=as_submitted(replace(job, partition=partition)),
        seeds=arguments.seeds or (job.seed,),
        uplink_mbit=arguments.uplink or 0.0,
        wants_curves=arguments.png is not None,
        python=str(Path(python).absolute()),  # not resolved: that would leave its environment
    )


def run_comparison(
    request: Request, *, as_json: bool, png: Path | None, limit_s: float | None
) -> int:
    """Run the comparison and print the results. After a failure, print the results so far. Returns
    the exit code.
    """
    interrupt_on_sigterm()
    results: list[Result] = []
    code = 0
    failure = ""
    # Each simulated owner works in its own mirror of the user's folder, which needs symbolic links.
    # Without these, `root` is None, and all work in the user's folder.
    files = ComparisonFiles()
    if files.root is None:
        print_or_drop(sys.stderr, f"warning: {NO_LINKS}")
    request = replace(request, folder=str(files.root or ""))
    try:
        check_outputs(png, export=None)
        with display.open_display("gossipd local") as screen:
            for event in _events(request, files, limit_s):
                if isinstance(event, Result):
                    results.append(event)
                elif not as_json:
                    screen.show(_progress(request, event, len(results)))
    except ControlError as error:
        code = error.exit_code
        failure = str(error)
    except PeerFailed as error:
        code = 1
        failure = str(error)
    except KeyboardInterrupt:
        code = 130
        failure = "interrupted; every process was stopped"

    notes = files.end()  # these tell the user which files the scripts have written
    if results:
        summary = comparison_report.summarize(request, results)
        summary["notes"] += notes
        print(json.dumps(summary) if as_json else comparison_report.report(summary), flush=True)
        try:
            if png:
                comparison_report.draw(summary, png)
        except ControlError as error:
            code = code or error.exit_code  # an earlier failure wins
            failure = failure or str(error)
    else:
        for note in notes:
            print(f"note: {printable(note)}", file=sys.stderr)
    if failure:
        print(f"gossipd local: {failure}", file=sys.stderr)
    return code


@contextlib.contextmanager
def _laboratory(files: ComparisonFiles) -> Iterator[subprocess.Popen[bytes]]:
    """Start the laboratory so that the user's files are safe, and end it after the block."""

    def start() -> subprocess.Popen[bytes]:
        # A child of the kind APART does not get the terminal's Ctrl-C, so this process ends it.
        return processes.start(
            module_command(PROGRAM),
            processes.Kind.APART,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )

    with contextlib.ExitStack() as stack:
        try:
            process = stack.enter_context(watched(start, files.before_change))
        except CannotWatch:
            if warning := files.keep_copies():
                print_or_drop(sys.stderr, f"warning: {printable(warning)}")
            process = start()
        stack.enter_context(process)
        stack.callback(end_process, process)
        processes.end_with_this_process(process.pid)
        yield process


def _events(
    request: Request, files: ComparisonFiles, limit_s: float | None
) -> Iterator[Progress | Result]:
    """Start the laboratory, and yield what it reports. Raises PeerFailed, ControlError."""
    if lacks_torch():
        raise PeerFailed(NO_TORCH)
    # Set if the time limit has ended the laboratory, to tell that from a crash.
    is_too_late = threading.Event()

    def end_at_limit() -> None:
        is_too_late.set()
        process.terminate()

    with contextlib.ExitStack() as stack:
        process = stack.enter_context(_laboratory(files))
        assert process.stdin is not None
        assert process.stdout is not None
        if limit_s is not None:
            timer = threading.Timer(min(limit_s, threading.TIMEOUT_MAX), end_at_limit)
            timer.start()
            stack.callback(timer.cancel)
        with process.stdin:
            process.stdin.write(json.dumps(asdict(request)).encode())
        for line in process.stdout:
            match json.loads(line):
                case {"progress": progress}:
                    yield Progress(**progress)
                case {"result": result}:
                    yield Result(**result)
                case {"error": error}:
                    raise PeerFailed(error)
        code = process.wait()
    if code and is_too_late.is_set():
        raise ControlError(TIMED_OUT, f"not finished within {limit_s:g} s; raise --limit")
    if code:
        raise PeerFailed(f"the laboratory has ended ({processes.exit_reason(code)})")


def _progress(request: Request, progress: Progress, runs_done: int) -> display.Progress:
    """Convert the progress of the current run to that of the whole comparison, for the terminal.

    Each way has one run for each seed. `progress.share` is the finished fraction of the current
    run, or None while it is starting.
    """
    runs = len(WAYS) * len(request.seeds)
    fraction = (runs_done + (progress.share or 0.0)) / runs
    figures = f"{progress.way} (run {runs_done + 1} of {runs}), "
    figures += "starting" if progress.share is None else f"{100 * progress.share:.0f} %"
    return display.Progress(fraction=fraction, figures=figures)
