"""Connects a script to the laboratory in place of a daemon.

The script trains its rounds as with a daemon. Only the beginning differs, because there is no
control API. Instead, the two sides exchange two files in the owner's folder.

The laboratory writes the file SETUP, with these keys:
- `job`: the template;
- `pools`: whether this run is the pooled baseline;
- `shared_seed`: the seed with which all owners begin, so that they split a data set at random in
  the same way;
- `own_seed`: torch's seed from `attach` on, unless the script has replaced the shared seed.

The script writes the file PROPOSAL. It has the fitted job, and what the laboratory needs to choose
the algorithm. The laboratory listens for the scripts once it has read the first owner's proposal.
"""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Callable
from pathlib import Path

from gossipd.client import Target
from gossipd.parts import asked_for_part_at
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.laboratory.pooled_gradients import PooledGradients
from gossipd.script.metrics.evaluations import Metrics
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.runs.connecting import try_to_connect
from gossipd.script.runs.run_length import JobFitter
from gossipd.script.transport.connection import Attachment
from gossipd.script.transport.handshake import Hello
from gossipd.system.files import write_whole

SETUP = "setup.json"
PROPOSAL = "proposal.json"
POLL_S = 0.02
WITH_DAEMONS = "Try it with real daemons: gossipd local SCRIPT"
HAS_GROWN = f"the laboratory cannot exchange layers that are unfrozen later. {WITH_DAEMONS}"
SEVERAL_PROCESSES = f"the laboratory runs one process for each owner. {WITH_DAEMONS}"
IS_PRIVATE = f"the laboratory counts no privacy budget. {WITH_DAEMONS}"
HAS_LEFT = "the laboratory has ended this run"


class Laboratory:
    """A script's connection to the laboratory, for one call of `attach`."""

    def __init__(
        self, folder: Path, fitter: JobFitter, trained: TrainedModel, optimizers: Optimizers | None
    ) -> None:
        """Read SETUP from the owner's `folder`, and seed torch."""
        import torch
        from torch.nn.modules.batchnorm import _BatchNorm

        from gossipd.script.laboratory.pooled_statistics import pool_statistics

        setup = json.loads((folder / SETUP).read_bytes())
        self._folder = folder
        self._job = fitter.fitted(setup["job"])
        self._trained = trained
        self._wanted_steps = fitter.steps  # of the whole run; 0 if unknown
        # The time at which the script asked for its part of the data. The laboratory gives other
        # owners only the files that it wrote before, such as downloads.
        self._asked_for_part_at = asked_for_part_at()
        self._has_connected = False
        parameters = [weight for weight in trained.exchanged_parameters() if weight.requires_grad]
        self._has_gradients = bool(parameters)
        self._pooled = None
        if setup["pools"] and parameters:
            self._pooled = PooledGradients(parameters, optimizers)
            layers = (layer for module in trained.modules for layer in module.modules())
            if any(isinstance(layer, _BatchNorm) for layer in layers):
                pool_statistics(self._pooled.average_statistics, trained.declared.personal())
        if torch.initial_seed() == setup["shared_seed"]:
            torch.manual_seed(setup["own_seed"])

    def outside_training(
        self, evaluate: Callable[[], Metrics] | None
    ) -> Callable[[], Metrics] | None:
        """Wrap `evaluate`, so that it does not change the training: its gradients are not pooled,
        and the random numbers that its DataLoader draws are put back."""
        if evaluate is None:
            return None

        def evaluate_apart() -> Metrics:
            import torch

            paused = contextlib.nullcontext() if self._pooled is None else self._pooled.paused()
            with paused, torch.random.fork_rng(devices=[]):
                return evaluate()

        return evaluate_apart

    def connect(self, target: Target, hello: Hello) -> Attachment:
        """Write the proposal, wait until the laboratory listens, and attach. Raises Refused.

        A script that the laboratory cannot simulate raises SystemExit, because after Refused the
        script might go on training alone.
        """
        # A script connects a second time if it has unfrozen more layers (`has_grown`), or if it has
        # lost the connection. The laboratory supports neither.
        if self._has_connected:
            raise SystemExit(f"gossipd: {HAS_GROWN if hello.has_grown else HAS_LEFT}")
        is_private = bool(hello.sampling_rate)  # only differential privacy has a sampling rate
        if hello.processes > 1 or is_private:
            raise SystemExit(f"gossipd: {IS_PRIVATE if is_private else SEVERAL_PROCESSES}")
        proposal = {
            "job": self._job,
            "uncorrected": hello.why_uncorrected,  # why `scaffold` cannot correct it
            "has_samples": hello.samples > 1,  # its size; 1 stands for an unknown one
            "has_gradients": self._has_gradients,
            # False for a Flower client, which trains a whole round in one call.
            "has_single_steps": hello.follows_clock,
            "asked_for_part_at": self._asked_for_part_at,
            "steps": self._wanted_steps,
            "best": hello.best,
        }
        write_whole(self._folder / PROPOSAL, json.dumps(proposal).encode(), sync="nothing")
        while (attachment := try_to_connect(target, self._trained.weights, hello)) is None:
            time.sleep(POLL_S)
        self._has_connected = True
        if self._pooled is not None:
            assert attachment.channel is not None
            self._pooled.begin(attachment.channel)
        return attachment
