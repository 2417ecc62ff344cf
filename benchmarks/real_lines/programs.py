"""What the processes of a run do: an owner's script with gossipd, or Flower's client or server.

`trial` starts each as `python -c START SETUP`, where SETUP is the JSON of a `Setup`. The script
also runs with 0.8.0's gossipd.
"""

from __future__ import annotations

import json
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import torch

import gossipd
from benchmarks.real_lines.runs import FLOWER, Run
from benchmarks.real_lines.tasks import TASKS, load_weights, script_of, weights_of
from benchmarks.real_lines.timing import PaddedSteps, Trace

START = f"from {__name__} import main; main()"


@dataclass(frozen=True, slots=True)
class Setup:
    """A process reads the folder `data`, and writes the file `trace`. Flower's server listens at
    `address`, and is no `owner`."""

    run: Run
    data: str
    trace: str
    owner: int | None
    address: str = ""


def train_with_gossipd(setup: Setup, owner: int) -> Trace:
    """Train as an ordinary script does. Keep the model whenever the network has changed it."""
    run = setup.run
    script = script_of(run, Path(setup.data), owner)
    trace = Trace()
    steps = PaddedSteps(script, trace, step_s=run.step_ms / 1000)
    peer = gossipd.attach(script.model, script.optimizer, steps=run.steps, samples=script.samples)
    while trace.steps < run.steps and not peer.finished:
        is_mixed = peer.step(loss=steps.step())
        if is_mixed and not run.is_reference:
            trace.take_snapshot(script.model)
    peer.wait()
    trace.ended_at = time.monotonic()
    trace.take_snapshot(script.model)
    return trace


def train_with_flower(setup: Setup, owner: int) -> Trace:
    """Be a client. It keeps its optimizer's state and its schedule from round to round."""
    import flwr

    run = setup.run
    script = script_of(run, Path(setup.data), owner)
    trace = Trace()
    steps = PaddedSteps(script, trace, step_s=run.step_ms / 1000)

    class Client(flwr.client.NumPyClient):  # type: ignore[misc]
        def fit(self, parameters: Any, config: Any) -> tuple[Any, int, dict[str, Any]]:
            load_weights(script.model, [torch.tensor(array) for array in parameters])
            for _ in range(min(run.round_steps, run.steps - trace.steps)):
                steps.step()
            return [tensor.numpy() for tensor in weights_of(script.model)], script.samples, {}

    flwr.client.start_client(
        server_address=setup.address, client=Client().to_client(), insecure=True
    )
    return trace


def serve_flower(setup: Setup) -> Trace:
    """Run FedAvg over all clients, and keep the model of each round."""
    import flwr

    run = setup.run
    torch.manual_seed(run.seed)
    first_weights = [tensor.numpy() for tensor in weights_of(TASKS[run.task].model())]
    trace = Trace()

    def after_round(number: int, arrays: Any, _config: Any) -> None:
        if number:
            trace.ended_at = time.monotonic()
            trace.snapshots.append((trace.ended_at, [torch.tensor(array) for array in arrays]))

    flwr.server.start_server(
        server_address=setup.address,
        config=flwr.server.ServerConfig(-(-run.steps // run.round_steps)),
        strategy=flwr.server.strategy.FedAvg(
            fraction_evaluate=0,
            min_fit_clients=run.owners,
            min_available_clients=run.owners,
            initial_parameters=flwr.common.ndarrays_to_parameters(first_weights),
            evaluate_fn=after_round,
            accept_failures=False,
        ),
    )
    return trace


def main() -> None:
    """Do what the command line's setup says, and write the trace."""
    fields = json.loads(sys.argv[1])
    setup = Setup(**fields | {"run": Run(**fields["run"])})
    torch.set_num_threads(1)
    torch.set_flush_denormal(True)
    if setup.owner is None:
        trace = serve_flower(setup)
    elif setup.run.way == FLOWER:
        trace = train_with_flower(setup, setup.owner)
    else:
        trace = train_with_gossipd(setup, setup.owner)
    trace.write(Path(setup.trace))
