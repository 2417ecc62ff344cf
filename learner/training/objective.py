"""Computes a job's loss, and sets the floating-point precision of the forward pass.

`gossipd.tasks.task` defines the shapes of each task's outputs and targets.
"""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass

import torch
from torch import Tensor

from gossipd import tasks
from learner.job.settings import Job


@dataclass(frozen=True, slots=True)
class Objective:
    """A task and a precision. Losses are always computed in float32."""

    target: str = tasks.DEFAULT  # the name of the task
    precision: str = "fp32"  # any other value means bfloat16

    @classmethod
    def of(cls, job: Job) -> Objective:
        """Take both fields from the job's settings."""
        return cls(job.data.target, job.training.precision)

    @property
    def task(self) -> tasks.Task:
        """The task that `target` names. Raises ValueError if the name is unknown."""
        return tasks.task_named(self.target)

    def losses(self, outputs: Tensor, y: Tensor) -> Tensor:
        """The loss of each sample, float32 [..., b], for outputs [..., b, k]."""
        return self.task.losses(outputs.float(), y)

    def batch_losses(self, outputs: Tensor, y: Tensor, sample_weights: Tensor) -> Tensor:
        """The mean loss of each of n padded batches, float32 [n]; see `Task.batch_losses`."""
        return self.task.batch_losses(outputs.float(), y, sample_weights)

    def loss(self, outputs: Tensor, y: Tensor, reduction: str = "mean") -> Tensor:
        """The mean or the sum of the samples' losses, float32 []."""
        return self.task.loss(outputs.float(), y, reduction)

    def computing(self, device: torch.device) -> AbstractContextManager[object]:
        """In this context the forward pass has the job's precision. Weights and gradients stay
        float32."""
        if self.precision == "fp32":
            return nullcontext()
        return torch.autocast(device.type, torch.bfloat16)
