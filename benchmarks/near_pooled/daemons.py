"""A task's script at several owners, each with a real daemon, and what that costs.

The scripts of `tasks` attach with one line. For LoRA, the script is examples/fine_tuning/train.py
itself. The task LARGE serves only to measure memory.
"""

from __future__ import annotations

import contextlib
import json
import multiprocessing
import os
import runpy
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from multiprocessing.process import BaseProcess
from pathlib import Path

import torch
from torch.optim.optimizer import register_optimizer_step_post_hook

import gossipd
from benchmarks.helpers.processes import descendants, peak_mb, tree_cpu_s
from benchmarks.near_pooled import records
from benchmarks.near_pooled.runs import LOCAL_STEPS, METHODS, Figures, Run
from benchmarks.near_pooled.scripts import script_of
from benchmarks.near_pooled.tasks import TASKS, Script, mlp
from cli.local.daemons import LocalPeer, is_finished, local_peer, wait_until
from learner import imports

EXAMPLE = Path(__file__).parents[2] / "examples" / "fine_tuning" / "train.py"
LARGE = "large"
LARGE_WIDTH = 3162  # ten million weights
LARGE_MB = 4 * LARGE_WIDTH**2 / 1e6
PRELOADED = ["torch", "torch._dynamo"]  # their import takes longer than most scripts
LIMIT_S = 3600.0


def train_with_daemons(run: Run, data: Path) -> Figures:
    """Returns the first owner's score and costs, and the algorithm that its job had. Raises
    RuntimeError if a script fails, PeerFailed and TimeoutError."""
    training = {
        "rounds": run.rounds,
        "local_steps": run.local_steps,
        "min_peers": run.owners,
    }
    job = {"model": {"name": "script"}, "training": training} | METHODS[run.method]
    with tempfile.TemporaryDirectory(prefix="gossipd-") as name, ExitStack() as stack:
        folders = [Path(name) / f"owner{owner}" for owner in range(run.owners)]
        first = stack.enter_context(local_peer(folders[0].name, folders[0] / "daemon"))
        first.call("job.submit", job=job)
        peers = [first]
        for folder in folders[1:]:
            flags = ["--join", first.ticket]
            peers.append(stack.enter_context(local_peer(folder.name, folder / "daemon", flags)))
            peers[-1].approve()

        context = multiprocessing.get_context("forkserver")
        context.set_forkserver_preload(PRELOADED)
        scripts: list[BaseProcess] = []
        for owner, folder in enumerate(folders):
            arguments = (run, data, owner, folder, peers[owner].process.pid)
            scripts.append(context.Process(target=_run_script, args=arguments))
            scripts[-1].start()
            stack.callback(scripts[-1].kill)
        wait_until(partial(_have_ended, scripts, folders), LIMIT_S, "the scripts end", poll_s=0.2)
        wait_until(lambda: is_finished(first.call("train.status")), LIMIT_S, "the job ends")
        figures: Figures = json.loads((folders[0] / "figures.json").read_text())
        return figures | _figures_of_daemon(first, run)


def _have_ended(scripts: list[BaseProcess], folders: list[Path]) -> bool:
    for script, folder in zip(scripts, folders, strict=True):
        if script.exitcode:
            output = (folder / "script.log").read_text()[-2000:]
            raise RuntimeError(f"the script of {folder.name} has failed:\n{output}")
    return all(script.exitcode == 0 for script in scripts)


def _figures_of_daemon(peer: LocalPeer, run: Run) -> Figures:
    algorithm = peer.call("job.show")["job"]["algorithm"]
    history = peer.call("metrics.get", limit=run.steps)["history"]
    sent = [row["bytes_sent"] for row in history if row.get("bytes_sent")]
    return {
        "algorithm": algorithm["name"],
        "weighting": algorithm["weighting"],
        "round_bytes": statistics.median(sent),
    }


class Meter:
    """Notes the costs of a script and of its daemon, once in each round's steps."""

    def __init__(self, daemon_pid: int) -> None:
        self._daemon_pid = daemon_pid
        self._steps = 0
        self._script_s: list[float] = []
        self._daemon_s: list[float] = []
        self._learner_mb = 0.0
        register_optimizer_step_post_hook(self._after_step)

    def _after_step(self, *_: object) -> None:
        self._steps += 1
        if self._steps % LOCAL_STEPS != 1:
            return
        self._script_s.append(time.process_time())
        self._daemon_s.append(tree_cpu_s([self._daemon_pid]))
        for pid in descendants(self._daemon_pid):
            with contextlib.suppress(OSError):  # it has just ended
                self._learner_mb = max(self._learner_mb, peak_mb(pid))

    def figures(self) -> Figures:
        """CPU times of a step with its share of the exchange, and the peaks of memory."""
        return {
            "script_ms": _step_ms(self._script_s),
            "daemon_ms": _step_ms(self._daemon_s),
            "script_mb": peak_mb(os.getpid()),
            "learner_mb": self._learner_mb,
        }


def _step_ms(readings_s: list[float]) -> float | None:
    """The median over the rounds, which other work on the machine disturbs less than the mean."""
    rounds_s = torch.tensor(readings_s, dtype=torch.float64).diff().tolist()
    return 1000 * statistics.median(rounds_s) / LOCAL_STEPS if rounds_s else None


def _run_script(run: Run, data: Path, owner: int, folder: Path, daemon_pid: int) -> None:
    """In a new process: train, and write the figures and all output to `folder`."""
    with (folder / "script.log").open("w") as log:
        os.dup2(log.fileno(), sys.stdout.fileno())
        os.dup2(log.fileno(), sys.stderr.fileno())
    os.environ["GOSSIPD_DATA_DIR"] = str(folder / "daemon")
    torch.set_num_threads(1)
    torch.set_flush_denormal(True)
    meter = Meter(daemon_pid)
    score = _fine_tune(run, data, owner, folder) if run.task == "lora" else _train(run, data, owner)
    (folder / "figures.json").write_text(json.dumps({"score": score} | meter.figures()))


def _train(run: Run, data: Path, owner: int) -> float | None:
    script = _large_script(run, data, owner) if run.task == LARGE else script_of(run, data, owner)
    peer = gossipd.attach(script.model, script.optimizers, samples=script.samples)
    for _ in range(run.rounds * run.local_steps):
        loss = script.step()
        if run.reports_loss:
            peer.step(loss=loss)
    peer.wait()
    return script.score()


def _large_script(run: Run, data: Path, owner: int) -> Script:
    task = replace(TASKS["regression"], model=partial(mlp, LARGE_WIDTH), rate=1e-4)
    divided = task.load(data, max(run.owners, records.BANK_OWNERS), run.seed)
    # The test must not set the peak of memory.
    divided = replace(divided, test_x=divided.test_x[:32], test_y=divided.test_y[:32])
    return Script(task, divided, owner, steps=run.steps, seed=run.seed)


def _fine_tune(run: Run, data: Path, owner: int, folder: Path) -> float | None:
    """Run the example. Only the first owner tests the model."""
    files = records.question_files(data)
    topics = {row["category"] for file in files for row in records.read_table(file)}
    (folder / "topics.txt").write_text("\n".join(sorted(topics)), encoding="utf-8")
    arguments = [files[owner], "--topics", folder / "topics.txt", "--steps", run.steps]
    arguments += ["--output", folder / "adapter"]
    if owner == 0:
        arguments += ["--test", files[-1]]
    imports.torchvision()  # PEFT imports it
    runpy.run_path(str(EXAMPLE))["main"]([str(argument) for argument in arguments])
    if owner != 0:
        return None
    evaluation = json.loads((folder / "adapter" / "eval_results.json").read_text())
    return 100 * float(evaluation["eval_accuracy"])
