"""Starts the scripts of a simulated run, and controls each one through a trainer.

Rules kept here:
- the first owner's script starts alone, so that only one process downloads data or reports a
  mistake. Like the leader of a real network, it decides the run's length and gives the initial
  weights;
- no script is told that the run has finished. Its process is killed instead, so that it does not
  save the model of a mere trial. The code after a script's training loop runs only if that loop
  ends before the run does;
- a script that fails ends the run, and the error has its last output.
"""

from __future__ import annotations

import json
import os
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from gossipd.client import LABORATORY
from gossipd.parts import PART, SEED
from gossipd.script.laboratory.attachment import POLL_S, PROPOSAL, SETUP
from gossipd.script.laboratory.owner_process import Start
from gossipd.script.runs.config_values import SET
from gossipd.script.transport.handshake import Hello
from gossipd.system.files import remove_tree
from gossipd.system.processes import exit_reason, may_have_lacked_memory
from gossipd.system.shared_memory import map_memory
from gossipd.trial.folders import Mirrors
from gossipd.trial.mirror import Mirror
from gossipd.trial.writes import MIRROR, ORIGINALS, WRITES, WRITES_LOG
from learner import seeds
from learner.data.dataset import Dataset
from learner.errors import LearnerError
from learner.job.lengths import leaving_length_open
from learner.job.settings import Job
from learner.lab.scripts.pooling import BACKWARD, STEP, GradientPool
from learner.lab.scripts.processes import Common, OwnerProcess, common_environment
from learner.lab.scripts.script import Script
from learner.model.fragments import Ranges
from learner.schema import as_table
from learner.script.attachment import NOT_FINITE
from learner.script.trainer import ScriptTrainer
from learner.training.evaluation import Evaluation, scored, scoring_of
from learner.training.local_training import Progress

EXIT_S = 5.0  # how long a script that has closed its connection gets to print its error and exit
# An empty data set for the code that needs one. The scripts hold the real data.
NO_RECORDS = Dataset(*[torch.empty(0)] * 4, classes=0)  # type: ignore[arg-type, misc]
NO_EVALUATE = (
    "the script gives gossipd.attach no `evaluate`, so its models cannot be scored. Write"
    ' gossipd.attach(…, evaluate=lambda: {"accuracy": …, "loss": …}). A Trainer needs an'
    " evaluation set, or its callback gets that `evaluate`"
)
HAS_TRAINED = (
    "the script has trained its model already, so a job with secure aggregation cannot begin from"
    " its weights. Attach before the first backward pass"
)


@dataclass(frozen=True, slots=True)
class Proposal:
    """A script's proposal, as `gossipd.script.laboratory.attachment` writes it."""

    job: dict[str, Any]  # the job's table, with the script's number of rounds and steps
    uncorrected: str  # why the script cannot correct its gradients for SCAFFOLD; '' if it can
    has_samples: bool  # whether it has told its number of training samples
    has_gradients: bool  # whether its model has PyTorch parameters that need gradients
    has_single_steps: bool  # whether it can stop after any step; a Flower client cannot
    asked_for_part_at: float  # the Unix time of its `gossipd.part` or `gossipd.split`; 0 for never
    steps: int  # the number of steps that it wants; 0 if that is unknown
    best: str = ""  # its argument `best`, with the sign

    @classmethod
    def read(cls, folder: Path) -> Proposal:
        return cls(**json.loads((folder / PROPOSAL).read_bytes()))


class Owner(ScriptTrainer):
    """The trainer that controls one owner's script."""

    def __init__(
        self, job: Job, number: int, folder: Path, process: OwnerProcess, pool: GradientPool
    ) -> None:
        """Wait until the script has attached. Raises LearnerError."""
        self.number = number
        self.process = process
        self.writes_log = folder / WRITES_LOG  # what the script writes outside its folder
        self.steps = 0  # in all turns so far
        self.step_times_s: list[float] = []  # for each turn, the duration of one step
        self.guard_warnings: list[str] = []
        self.last_metrics: dict[str, float] = {}  # from the last evaluation
        # Each evaluation, with the rounds that were done then.
        self.evaluations: list[tuple[int, Evaluation]] = []
        self._pool = pool
        # Two views of the script's shared memory, if the run pools.
        self._gradients = self._statistics = torch.empty(0)
        self._scoring = scoring_of(job, NO_RECORDS)
        try:
            super().__init__(
                job,
                part=number,
                path=folder / "control.script",
                run=folder,
                known=None,
                wait=lambda reason, refusal: check_running(process, number),
            )
        except BaseException:
            # The base class may have failed before or after it opened its socket.
            if hasattr(self, "attached"):
                self.close()
            raise
        self.proposal = Proposal.read(folder)
        self.attached.warnings.clear()  # these warnings are about partners on a real network
        self.between_steps = self._serve_pool  # the base class calls it while the script trains

    @property
    def has_ended(self) -> bool:
        """Whether the script has stopped training."""
        return self.attached.has_ended

    @property
    def hello(self) -> Hello:
        """The script's description of itself."""
        return self.attached.hello

    def check_same_model(self, other: Owner) -> None:
        """Raise LearnerError (layout) if a real network would refuse to train this owner's model
        together with that of `other`.
        """
        try:
            self.model.admit(other.hello)
        except LearnerError as error:
            # Cut off the error's advice, which is for owners on a real network.
            finding = str(error).partition(". Start the run's")[0]
            hint = "All owners must build the same model, with the same frozen weights"
            raise LearnerError("layout", f"owner {other.number}: {finding}. {hint}") from None

    def run(self, steps: int) -> None:
        """Let the script take a turn. Raises LearnerError with the owner's number if that fails."""
        try:
            super().run(steps)
        except LearnerError as error:
            if str(error) == NOT_FINITE:
                raise LearnerError("model", f"owner {self.number}: {NOT_FINITE}") from None
            raise self._failure() from error
        finally:
            self._pool.end_turn(self.number)
        self.mark_joint()  # see `put`
        if self.dialog.guard is not None and (
            warning := self.dialog.guard.take_warning(self._round)
        ):
            self.guard_warnings.append(str(warning))

    def put(self, x: Tensor, ranges: Ranges | None = None) -> None:
        """Give the script a model. In the laboratory, a script gets only the results of rounds, so
        its `peer.is_joint` is always true."""
        super().put(x, ranges)
        self.mark_joint()

    def _serve_pool(self) -> None:
        """Answer the script's requests (`gossipd.script.laboratory.pooled_gradients`), if any."""
        server = self.attached.server
        if (shared := server.take("pool")) is not None:
            segment = server.take_segment()
            memory = map_memory(segment, shared["size_bytes"])
            os.close(segment)
            self._gradients = torch.frombuffer(memory, dtype=torch.float32, count=shared["values"])
            self._statistics = torch.frombuffer(memory, dtype=torch.float64, count=len(memory) // 8)
        if (offer := server.take("gradients")) is not None:
            self._average(self._gradients, STEP if offer["is_step"] else BACKWARD)
        if (offer := server.take("statistics")) is not None:
            count = offer["values"]
            self._average(self._statistics[:count], f"call {offer['call']} with {count} values")

    def _average(self, values: Tensor, place: str) -> None:
        weight = self.attached.hello.batch_size or 1
        owners = self._pool.average(self.number, values, weight=weight, place=place)
        self.attached.server.send("pooled", owners=owners)

    def take_progress(self) -> Progress:
        progress = super().take_progress()
        self.steps += progress.steps
        if progress.step_s:
            self.step_times_s.append(progress.step_s)
        return progress

    def evaluate(self, data: Dataset = NO_RECORDS, *, keeps: bool = False) -> list[Evaluation]:
        """Let the script run its `evaluate`. If that returns the model's outputs, compute the
        metrics from them.
        """
        evaluations = super().evaluate(data)
        if not evaluations:
            raise self._failure()
        evaluation = scored(evaluations[0], self._scoring, NO_RECORDS)
        self.last_metrics = evaluation.metrics
        evaluation = replace(evaluation, predictions=None)
        self.evaluations.append((self._round + self.turn.span - 1, evaluation))
        return [evaluation]

    def _failure(self) -> LearnerError:
        """Return the error that explains why the script does not answer."""
        return _failure_of(self.process, self.number, wait_s=EXIT_S)


def check_running(process: OwnerProcess, number: int) -> None:
    """Raise LearnerError (script) if a script has exited. Call this only before it has attached."""
    code = process.exit_code()
    if code == 0:
        hint = "It must call gossipd.attach, without alone=True (gossipd manual scripts)"
        raise LearnerError("script", f"the script has ended without training together. {hint}")
    if code is not None:
        raise _failure_of(process, number)


def _failure_of(process: OwnerProcess, number: int, *, wait_s: float = 0.0) -> LearnerError:
    """Wait `wait_s` for the script's exit. Return an error with its reason and the last output."""
    code = process.exit_code(wait_s)
    finding = f"the script of owner {number} has left its run, or does not answer"
    if code:
        finding = f"the script of owner {number} has failed ({exit_reason(code)})"
    if code and may_have_lacked_memory(code):
        finding += "; if memory was short, take fewer owners"
    output = process.last_output()
    if "ModuleNotFoundError: " in output:
        finding += "; if another environment has the package, name its python before the script"
    return LearnerError("script", f"{finding}:\n{output}" if output else finding)


@dataclass(frozen=True, slots=True)
class Owners:
    """All owners of one run."""

    job: Job  # as completed by the first owner's proposal
    trainers: list[Owner]  # one for each owner, in the order of their numbers
    executor: ThreadPoolExecutor  # has one thread for each owner that may work at the same time
    pool: GradientPool  # averages the gradients, if the run pools them

    def evaluate(self, numbers: Sequence[int]) -> list[Evaluation]:
        """Let the owners with these numbers evaluate their models. Raises LearnerError (script)."""
        return list(self.executor.map(lambda number: self.trainers[number].evaluate()[0], numbers))

    def put(self, model: Tensor, numbers: Sequence[int] = ()) -> None:
        """Give `model`, float32 [1, d], to the owners with these numbers, or to all. They drop the
        steps of any overlap, but their optimizers keep their state.
        """
        for number in numbers or range(len(self.trainers)):
            self.trainers[number].put(model)
            self.trainers[number].reset_optimizer()


@contextmanager
def open_owners(
    script: Script,
    written: Job,
    decide: Callable[[Proposal], Job],
    *,
    pools: bool = False,
    threads: int = 1,
    at_once: int = 1,
    mirrors: Mirrors | None = None,
    python: str = sys.executable,
) -> Iterator[Owners]:
    """Start one process of the script for each owner, and end them all after the block.

    `written` is the job as the user wrote it. `decide` gets the first owner's proposal, and returns
    the job that is run. `at_once` owners work at the same time, but all of them do if the run
    `pools` gradients. Each owner has `threads` threads. Without `mirrors`, all run in the script's
    folder. `python` is their interpreter. Raises LearnerError.
    """
    count = written.partition.parts
    pool = GradientPool()
    # The stack cleans up in reverse order: it kills the scripts, waits for the threads, closes the
    # trainers, and removes the folder.
    with ExitStack() as stack:
        folder = Path(tempfile.mkdtemp(prefix="gossipd-lab-"))
        stack.callback(remove_tree, folder, ignore_errors=True)
        starter = _Starter(
            script, written, folder, mirrors, pools=pools, threads=threads, python=python
        )
        stack.callback(starter.close)
        start_executor = stack.enter_context(ThreadPoolExecutor(at_once))
        work_executor = stack.enter_context(ThreadPoolExecutor(count if pools else at_once))
        # This callback runs first, because the executors' threads wait for the scripts.
        stack.callback(starter.kill)

        first_process = starter.start(0)
        job = decide(starter.await_proposal(first_process))
        first = starter.attach(job, 0, first_process, pool)
        if not first.hello.evaluates:
            raise LearnerError("script", NO_EVALUATE)
        if first.model.awaits_weights:
            raise LearnerError("script", HAS_TRAINED)

        def start_other(number: int) -> Owner:
            return starter.attach(job, number, starter.start(number), pool)

        others = list(start_executor.map(start_other, range(1, count)))
        for other in others:
            first.check_same_model(other)
        owners = Owners(job, [first, *others], work_executor, pool)
        owners.put(first.x)
        yield owners


class _Starter:
    """Starts the owners of one run, and later ends them. Several threads may use it.

    `mirrors` gives each owner a *mirror*: its own copy of the user's folder, to run in.
    """

    def __init__(
        self,
        script: Script,
        written: Job,
        folder: Path,
        mirrors: Mirrors | None,
        *,
        pools: bool,
        threads: int,
        python: str,
    ) -> None:
        # The script fills in the number of rounds and steps, unless the user has set them.
        job_table = leaving_length_open(as_table(written), written)
        # The seed that all owners share. `start` also gives each owner a seed of its own.
        self._seed = seeds.integer(written.seed, seeds.SHARED, "script")
        self._setup = {"job": job_table, "pools": pools, "shared_seed": self._seed}
        self._script = script
        self._job = written
        self._folder = folder
        self._mirrors = mirrors
        self._mirror_of: dict[int, Mirror] = {}
        directory = str(Path(script.directory).absolute())
        self._common = Common(
            python, script.shared_imports(), directory, common_environment(threads)
        )
        self._processes: list[OwnerProcess] = []
        self._trainers: list[Owner] = []
        self._lock = threading.Lock()  # ensures that no process starts after `kill`
        self._is_killed = False

    def start(self, number: int) -> OwnerProcess:
        """Create an owner's folder with its setup file, and start its script."""
        folder = self._folder / str(number)
        folder.mkdir()
        setup = self._setup | {"own_seed": seeds.integer(self._job.seed, number, "script")}
        (folder / SETUP).write_text(json.dumps(setup), "utf-8")
        # The script learns its situation from these environment variables.
        variables = {
            LABORATORY: str(folder),
            PART: f"{number + 1}/{self._job.partition.parts}",
            SEED: str(self._job.seed),
            SET: json.dumps(self._script.config),
            WRITES: str(folder / WRITES_LOG),
        }
        script = replace(self._script, directory=self._common.directory)
        if self._mirrors is not None:  # move the script and its working directory into a mirror
            with _explaining_copy_errors():
                mirror = self._mirror_of[number] = self._mirrors.add(number)
            directory = mirror.place_of(self._mirrors.directory)
            file = os.path.relpath(self._mirrors.script, self._mirrors.directory)
            script = replace(script, file=file, directory=str(directory))
            variables |= {MIRROR: str(mirror.root), "PWD": str(directory)}
            variables[ORIGINALS] = self._mirrors.originals.to_text()
        start = Start(
            script.words,
            script.directory,
            self._common.environment | variables,
            str(folder / "script.log"),
            self._seed,
        )
        with self._lock:
            if self._is_killed:
                raise LearnerError("script", "the run has ended")
            self._processes.append(OwnerProcess(start, self._common))
            return self._processes[-1]

    def await_proposal(self, process: OwnerProcess) -> Proposal:
        """Wait until the first owner's script has written its proposal, and return that."""
        folder = self._folder / "0"
        while not (folder / PROPOSAL).exists():
            check_running(process, 0)
            time.sleep(POLL_S)
        proposal = Proposal.read(folder)
        if self._mirrors is not None:
            with _explaining_copy_errors():
                # Give the other owners what this script has downloaded. Files that it wrote after
                # it learnt its part may depend on that part, and are not shared.
                until = proposal.asked_for_part_at or time.time()
                self._mirrors.share_downloads(self._mirror_of[0], until=until)
        return proposal

    def attach(self, job: Job, number: int, process: OwnerProcess, pool: GradientPool) -> Owner:
        """Create an owner's trainer. This waits until its script has attached."""
        trainer = Owner(job, number, self._folder / str(number), process, pool)
        self._trainers.append(trainer)
        return trainer

    def kill(self) -> None:
        """Kill all scripts, and refuse to start further ones."""
        with self._lock:
            self._is_killed = True
        for process in self._processes:
            process.kill()

    def close(self) -> None:
        """Close the trainers, and wait for the processes to exit."""
        for trainer in self._trainers:
            trainer.close()
        for process in self._processes:
            with suppress(LearnerError):
                process.exit_code(EXIT_S)
        if self._mirrors is not None:
            for mirror in self._mirror_of.values():
                self._mirrors.prune(mirror)  # keeps only what the script has written


@contextmanager
def _explaining_copy_errors() -> Iterator[None]:
    """Turn an OSError in making a mirror into LearnerError (disk)."""
    try:
        yield
    except OSError as error:
        hint = "set TMPDIR to a folder with more room"
        raise LearnerError("disk", f"cannot give an owner its folder: {error}; {hint}") from None
