"""Measures what gossipd adds to a script's steps on a GPU, for the report of `gossipd gpu`.

A transformer is trained with AdamW and autocast: first by itself, and then while it is streamed.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from statistics import median

import torch
from torch import Tensor, nn

import gossipd
from learner.echo_run import FRAGMENTS, EchoRun, open_echo_run

# Half of GPT-2's layers, so that a card of 8 GB has room.
LAYERS = 6
WIDTH = 768
HEAD_WIDTH = 64
BATCH = (8, 512)  # sequences, and their tokens
QUIET_STEPS = 5  # of each leg, without a sync
# These steps are timed with a sync: the one that ends a leg, and the one that gets the lookahead.
SYNC_STEPS = 2
LEGS = 2 * FRAGMENTS


def describe_cost(device: torch.device) -> str:
    """Measure, and return the lines for the report."""
    layer = nn.TransformerEncoderLayer(
        WIDTH, WIDTH // HEAD_WIDTH, 4 * WIDTH, dropout=0.0, batch_first=True
    )
    model = nn.TransformerEncoder(layer, LAYERS, enable_nested_tensor=False).to(device)
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-4)
    inputs, targets = torch.randn(2, *BATCH, WIDTH).to(device)

    def step() -> Tensor:
        with torch.autocast(device.type):
            loss = nn.functional.mse_loss(model(inputs).float(), targets)
        optimizer.zero_grad()
        loss.backward()  # type: ignore[no-untyped-call]
        optimizer.step()
        return loss

    seconds = partial(_seconds, device)
    plain_s = median(seconds(step, QUIET_STEPS) for _ in range(LEGS)) / QUIET_STEPS
    with (
        open_echo_run(leg_steps=QUIET_STEPS + SYNC_STEPS) as run,
        closing(gossipd.attach(model, optimizer, data_dir=run.folder)) as peer,
    ):
        legs = _time_legs(run, lambda: peer.step(loss=step()), seconds)
    learner_s, quiet_s, with_sync_s = map(median, zip(*legs, strict=True))
    step_s = quiet_s / QUIET_STEPS
    sync_s = max(0.0, with_sync_s - SYNC_STEPS * step_s)
    millions = sum(weight.numel() for weight in model.parameters()) / 1e6
    return (
        f"a transformer with {millions:.0f} million weights, in {FRAGMENTS} fragments\n"
        f"          a step takes {1000 * step_s:.1f} ms, and {1000 * plain_s:.1f} ms without"
        f" gossipd: {step_s / plain_s:.2f} times as long\n"
        f"          a fragment's sync delays the steps by {1000 * sync_s:.1f} ms\n"
        f"          the learner mixes it beside them in {1000 * learner_s:.0f} ms, with"
        f" {torch.get_num_threads()} threads"
    )


def _time_legs(
    run: EchoRun, step: Callable[[], object], seconds: Callable[[Callable[[], object], int], float]
) -> list[tuple[float, float, float]]:
    """Return for each leg the seconds of its exchange, of QUIET_STEPS, and of SYNC_STEPS."""
    seconds(step, run.first_steps + SYNC_STEPS - 1)
    legs = []
    for _ in range(LEGS):
        run.wait_for_fragment()
        legs.append(
            (seconds(run.exchange, 1), seconds(step, QUIET_STEPS), seconds(step, SYNC_STEPS))
        )
    return legs


def _seconds(device: torch.device, work: Callable[[], object], count: int) -> float:
    """Time some calls of `work`, with their kernels. The device is idle before and afterwards."""
    backend = torch.get_device_module(device)
    wait = backend.synchronize if device.type == "mps" else partial(backend.synchronize, device)
    wait()
    began = time.perf_counter()
    for _ in range(count):
        work()
    wait()
    return time.perf_counter() - began
