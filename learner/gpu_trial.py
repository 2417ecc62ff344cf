"""Implements `gossipd gpu`: trains small jobs on a GPU, and compares the results with the CPU's.

A *trial* here is one check: a function that returns its text for the report, or raises an exception
if it fails. The other trials then still run. The jobs use the built-in digits or random points, so
the report has nothing of the owner's data.
"""

from __future__ import annotations

import gc
import os
import platform
import shutil
import tempfile
import traceback
from collections.abc import Callable
from functools import partial
from importlib import metadata
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from gossipd.script.processes.process_peers import ALONE
from gossipd.secret_noise import Secret
from learner import gpu_libraries, lab
from learner.data.dataset import load_job
from learner.errors import LearnerError
from learner.gpu_cost import describe_cost
from learner.job.reading import job_from_table
from learner.job.settings import Job
from learner.lab import comparison
from learner.protocol import messages
from learner.protocol.comparison import WAYS, Request, Result
from learner.questions import Checked, TryGpu
from learner.session import Session
from learner.training.assembly import one_peer_on
from learner.training.device import CHECK, CPU, choose

# The allowed difference from the CPU, relative to the change that training makes. A guess: TF32 and
# bfloat16 round each product by up to 0.4%, which turns some ReLUs on or off, and a wrong kernel is
# off by about 100%.
TOLERANCE = 0.2
LARGE = {"name": "mlp", "options": {"hidden": [1570] * 5}}  # 10 million parameters
# The trials in the laboratory, each with the settings that it adds to `_job`.
JOBS: dict[str, dict[str, Any]] = {
    "convolutions": {"model": {"name": "convnet"}},
    "many peers at once": {},
    "AdamW": {"algorithm": "dpsgd", "optimizer": {"name": "adamw", "lr": 0.001}},
    "bfloat16": {"training": {"precision": "bf16"}},
    "masked sums": {"privacy": {"secure_aggregation": True}},
}
SCRIPT = Path(__file__).with_name("gpu_script.py")  # a small training script
# The plan is fixed, because a measured one would differ between the devices.
SCRIPT_JOB = {"model": {"name": "script"}, "partition": {"parts": 2}, "plan": {"bits": 2}}


class WrongResult(Exception):
    """A trial's result on the GPU is wrong."""


def answer(question: TryGpu) -> Checked:
    """Run the trials, and return the report. Raises LearnerError (model) if no GPU works."""
    if (device := choose(question.device)) == CPU:
        raise LearnerError("model", f"PyTorch {torch.__version__} finds no GPU that works; {CHECK}")
    os.environ.pop(ALONE, None)  # with it, the trials' scripts would never attach
    trials: dict[str, Callable[[torch.device], str]]
    if question.is_confined:
        # A job's own code runs in a sandbox, so `gossipd gpu` asks a second time in a sandboxed
        # process. One job is enough to show that the GPU also works there.
        lines = []
        trials = {"confined code": partial(_in_laboratory, JOBS["convolutions"])}
        trials |= {f"confined {name}": trial for name, trial in gpu_libraries.TRIALS.items()}
    else:
        lines = _machine(device)
        trials = {"script with autocast and --compare": _script}
        trials |= {name: partial(_in_laboratory, table) for name, table in JOBS.items()}
        trials["private step"] = _private_step
        trials |= {
            f"large model, {algorithm}": partial(_as_peer, algorithm)
            for algorithm in ("qg-dsgdm", "dpsgd")
        }
        trials["cost"] = describe_cost
    works = True
    for name, trial in trials.items():
        try:
            lines += f"ok      {name}: {trial(device)}".splitlines()
        except gpu_libraries.KnownLimit as limit:
            lines.append(f"limit   {name}: {limit}")
        except Exception as error:  # any driver or kernel may fail
            works = False
            frames = traceback.extract_tb(error.__traceback__)[-4:]
            places = ", ".join(f"{Path(frame.filename).name}:{frame.lineno}" for frame in frames)
            lines += f"FAILED  {name}: {type(error).__name__}: {error} ({places})".splitlines()
    return Checked(works, lines)


def _machine(device: torch.device) -> list[str]:
    """Return the report's first lines: the versions, and the GPU's name."""
    # PyTorch's backend for Apple GPUs has no `get_device_name`.
    name_of = getattr(torch.get_device_module(device), "get_device_name", None)
    return [
        f"gossipd {metadata.version('gossipd')}, PyTorch {torch.__version__},"
        f" Python {platform.python_version()}, {platform.platform()}",
        f"{device}: {name_of(device)}" if name_of else str(device),
    ]


def _job(table: dict[str, Any]) -> Job:
    """Return a job of two short rounds for three peers, with the settings in `table` added."""
    defaults = {"model": {"name": "mlp"}, "partition": {"kind": "iid", "parts": 3}}
    training = {"rounds": 2, "local_steps": 2, **table.get("training", {})}
    return job_from_table(defaults | table | {"training": training}, source="the trial")


def _compare(on_gpu: Tensor, on_cpu: Tensor) -> str:
    """Describe the relative difference. Raises WrongResult if it exceeds TOLERANCE or is NaN."""
    difference = float((on_gpu - on_cpu).norm() / on_cpu.norm())
    text = f"differs from the CPU by {difference:.2%}"
    if not difference <= TOLERANCE:
        raise WrongResult(text)
    return text


def _script(device: torch.device) -> str:
    """Train SCRIPT in each way of `gossipd local --compare`, such as alone or pooled. As metrics,
    it reports how training has changed some outputs. These must be close to the CPU's.
    """
    on_gpu = _results_by_way(device)
    on_cpu = _results_by_way(CPU)
    lines = [
        f"{on_gpu['gossipd'].algorithm}, compressed to {on_gpu['gossipd'].plan['bits']:g} bits"
    ]
    for way in WAYS:
        expected = on_cpu[way].metrics
        changes = [on_gpu[way].metrics.get(name, torch.nan) for name in expected]
        try:
            text = _compare(torch.tensor(changes), torch.tensor(list(expected.values())))
        except WrongResult as error:
            raise WrongResult(f"{way} {error}") from None
        lines.append(f"          {way} {text}")
    return "\n".join(lines)


def _results_by_way(device: torch.device) -> dict[str, Result]:
    with tempfile.TemporaryDirectory() as folder:
        # Python looks for imports in a script's folder first. Run a copy, so that the learner's
        # modules do not hide installed ones of the same name.
        file = shutil.copy(SCRIPT, folder)
        request = Request(str(file), (str(device),), config={}, job=SCRIPT_JOB, seeds=(0,))
        results = list(comparison.compare(request, lambda progress: None))
    for result in results:
        if result.failure:
            raise WrongResult(f"{result.way} on {device}: {result.failure}")
    return {result.way: result for result in results}


def _in_laboratory(table: dict[str, Any], device: torch.device) -> str:
    """Simulate a job on the GPU and on the CPU, and compare how the models have changed."""
    job = _job(table)
    changes = []
    for where in (device, CPU):
        outcome = lab.run(job, device=str(where), snapshots=job.training.rounds)
        if outcome.error:
            raise WrongResult(f"on {where}, {outcome.error}")
        changes.append(outcome.snapshots[-1].mixed - outcome.snapshots[0].start)
    return _compare(*changes)


def _private_step(device: torch.device) -> str:
    """Check a step with differential privacy: the clipped gradients must equal the CPU's, and the
    noise must have the right standard deviation.
    """
    job = _job({"model": {"name": "convnet"}, "privacy": {"mechanism": "records"}})
    data = load_job(job)
    batch = torch.arange(8)

    def gradients(where: torch.device, noise: float) -> Tensor:
        trainer = one_peer_on(job, data, 0, where, Secret())
        trainer.use_noise(noise)
        return trainer.compute.gradients_and_losses(trainer.x, [batch])[0].cpu()

    clipped = gradients(device, noise=0.0)
    # With a noise multiplier of 1, the noise in a mean gradient should have the standard deviation
    # clip / batch_size. Rescale the noise, so that 1 is expected.
    noise = (gradients(device, noise=1.0) - clipped) * job.training.batch_size / job.privacy.clip
    text = f"the noise has {float(noise.std()):.1%} of its size"
    # The standard deviation of k normal values has the standard error 1 / sqrt(2k). Allow 7 such
    # errors. NaN fails too.
    if not abs(noise.std() - 1) < 7 * (2 * noise.numel()) ** -0.5:
        raise WrongResult(text)
    return f"{_compare(clipped, gradients(CPU, noise=0.0))}; {text}"


def _as_peer(algorithm: str, device: torch.device) -> str:
    """Run rounds as a daemon would, and measure their time and memory. Then check that the
    checkpoint gives the same model on the CPU.
    """
    job = _job({"model": LARGE, "algorithm": algorithm})
    backend = torch.get_device_module(device)
    if counts_memory := hasattr(backend, "max_memory_allocated"):  # Apple GPUs lack this
        gc.collect()  # frees the models of earlier trials
        backend.reset_peak_memory_stats(device)
        earlier_bytes = backend.memory_allocated(device)
    with tempfile.TemporaryDirectory() as folder:
        configure = partial(
            messages.Configure,
            job=job.to_json(),
            source="",
            data_dir="",
            part=0,
            checkpoint_dir=folder,
            resume=True,
            threads=0,
        )
        session = Session(configure(device=str(device)), lambda working: None)
        empty = bytearray()  # the payload of a command that has none
        for number in range(1, job.training.rounds + 1):
            done, message = session.run_local(messages.RunLocal(number), empty)
            # This peer's own message stands in for a neighbour's. Both have the weight 0.5.
            session.mix(messages.Mix.of_whole(number, 0.5, (0.5,)), bytearray(message))
            session.evaluate(messages.Evaluate(), empty)
        session.save(messages.SaveCheckpoint(), empty)
        resumed = Session(configure(device="cpu"), lambda working: None)
        saved, loaded = (
            each_session.hash_model(messages.HashModel(), empty)
            for each_session in (session, resumed)
        )
    if saved != loaded:
        raise WrongResult("the checkpoint has another model")
    assert isinstance(done, messages.LocalDone)
    text = f"{done.seconds:.2f} s for a round of {done.steps} steps"
    if counts_memory:
        peak_bytes = backend.max_memory_allocated(device) - earlier_bytes
        text += (
            f"; memory for {peak_bytes / len(message):.2f} models of {len(message) / 1e6:.0f} MB"
        )
    return text
