"""Measures the curvature of a model's loss: the largest eigenvalue and the trace of its Hessian.

The Hessian is too large to build, so both are estimated from Hessian-vector products, with the
library `curvlinops`.
"""

from __future__ import annotations

import math
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor, nn

from gossipd.installing import install_command
from learner.errors import LearnerError
from learner.experiments.landscape.evaluator import Evaluator, Samples
from learner.training.objective import Objective

ESTIMATES = 4  # independent estimates of the trace
PRODUCTS = 4  # Hessian-vector products for each estimate
LANCZOS = 10  # Hessian-vector products between two restarts of the Lanczos iteration
RESTARTS = 10
TOLERANCE = 1e-2  # relative, of the largest eigenvalue


@dataclass(frozen=True, slots=True)
class Estimate:
    """A mean of random values, and its standard error."""

    value: float
    error: float


class _MeanLoss(nn.Module):
    """An objective as curvlinops expects it."""

    reduction = "mean"

    def __init__(self, objective: Objective) -> None:
        super().__init__()
        self._objective = objective

    def forward(self, outputs: Tensor, y: Tensor) -> Tensor:
        return self._objective.loss(outputs, y)


@contextmanager
def hessian(evaluator: Evaluator, vector: Tensor, samples: Samples) -> Iterator[Any]:
    """Yield the Hessian at the model `vector` as a linear operator. It covers the trained
    parameters, and not the buffers. Raises LearnerError if curvlinops is not installed.
    """
    with warnings.catch_warnings():
        # torch 2.13 warns of its own parts when it first computes such products.
        warnings.simplefilter("ignore", DeprecationWarning)
        try:
            from curvlinops import HessianLinearOperator
        except ImportError:
            message = f"curvature needs curvlinops: {install_command('lab')}"
            raise LearnerError("job", message) from None
        with evaluator.module(vector) as model:
            parameters = [p for p in model.parameters() if p.requires_grad]
            yield HessianLinearOperator(
                model, _MeanLoss(evaluator.objective), parameters, [samples],
                check_deterministic=False,
            )  # fmt: skip


def top_eigenvalue(evaluator: Evaluator, vector: Tensor, samples: Samples) -> float:
    """The largest eigenvalue, by Lanczos iterations; NaN if they do not converge."""
    from scipy.sparse.linalg import ArpackNoConvergence, eigsh

    with hessian(evaluator, vector, samples) as operator:
        start = torch.randn(operator.shape[1], generator=torch.Generator().manual_seed(0)).numpy()
        try:
            values = eigsh(
                operator.to_scipy(), k=1, which="LA", tol=TOLERANCE, v0=start, ncv=LANCZOS,
                maxiter=RESTARTS, return_eigenvectors=False,
            )  # fmt: skip
        except ArpackNoConvergence:
            return math.nan
    return float(values[0])


def trace(evaluator: Evaluator, vector: Tensor, samples: Samples) -> Estimate:
    """Estimate the Hessian's trace with XTrace (Epperly et al. 2024)."""
    with hessian(evaluator, vector, samples) as operator, torch.random.fork_rng(devices=[]):
        from curvlinops import xtrace

        torch.default_generator.manual_seed(0)
        estimates = torch.stack([xtrace(operator, PRODUCTS) for _ in range(ESTIMATES)]).double()
    return Estimate(float(estimates.mean()), float(estimates.std()) / math.sqrt(ESTIMATES))
