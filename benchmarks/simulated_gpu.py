"""Count what streaming costs a script on a device, with ResNet-50's 161 tensors.

    python -m benchmarks.simulated_gpu [--width N]

The device is that of tests/fake_gpu.py. One turn is counted, without its first leg.
Bytes are those for each weight of the counted fragments, and memory is the peak
beyond the script's own. `benchmarks.helpers.device_counts` says what a kernel is. A second model of
twice the width gives the memory for each further weight. Exit code 1 if a count exceeds its bound.
"""

from __future__ import annotations

import argparse
import gc
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import torch
from torch import nn

import gossipd
from benchmarks.helpers.device_counts import DEVICE, CheapAdam, Counting, install_device, resnet_50
from learner.echo_run import FRAGMENTS, open_echo_run

LEG_STEPS = 3  # the first gets the lookahead, the second is ordinary, and the third has a sync
CARD_COUNTS = ("waits", "bytes_to_cpu", "bytes_to_gpu", "blocking_bytes")
BOUNDS = {
    "kernels_per_step": 15,
    "waits_without_sync": 0,
    "bytes_down": 8.1,  # a weight and its mean gradient, and some buffers
    "blocking_bytes": 0.1,
    "memory_bytes_for_further_weights": 8,
}


@contextmanager
def _counted(card: Any, counts: Counter[str]) -> Iterator[None]:
    """Add a block's operations to `counts`."""
    before = {name: getattr(card, name) for name in CARD_COUNTS}
    with Counting() as counting:
        yield
    counts.update({name: getattr(card, name) - earlier for name, earlier in before.items()})
    counts["kernels"] += counting.kernels.total() - 1  # one is the optimizer's


def count_legs(model: nn.Module, card: Any) -> dict[str, float]:
    """Stream a model that is on the device, and return the figures. `card` is the device's."""
    optimizer = CheapAdam(list(model.parameters()))
    loss = torch.ones((), device=DEVICE)
    own_bytes = card.used_bytes
    first, ordinary, syncing = by_step = [Counter[str]() for _ in range(LEG_STEPS)]
    with (
        open_echo_run(leg_steps=LEG_STEPS) as run,
        closing(gossipd.attach(model, optimizer, data_dir=run.folder)) as peer,
    ):

        def step() -> None:
            optimizer.step()
            peer.step(loss=loss)

        for _ in range(run.first_steps):
            step()
        for _ in range(FRAGMENTS):  # until each fragment has a correction and a lookahead
            run.exchange()
            for _ in range(LEG_STEPS):
                step()
        run.exchange()
        step()
        card.peak_bytes = card.used_bytes
        for _ in range(FRAGMENTS - 1):
            for counts in (ordinary, syncing, first):
                with _counted(card, counts):
                    step()
            run.exchange()
        peak_bytes = card.peak_bytes - own_bytes
    legs = FRAGMENTS - 1
    weights = sum(weight.numel() for weight in model.parameters())
    moved_weights = weights * legs / FRAGMENTS
    total = sum(by_step, Counter[str]())
    return {
        "kernels_per_step": ordinary["kernels"] / legs,
        "further_kernels_per_leg": (total["kernels"] - LEG_STEPS * ordinary["kernels"]) / legs,
        "waits_without_sync": first["waits"] + ordinary["waits"],
        "waits_per_sync": syncing["waits"] / legs,
        "bytes_down": total["bytes_to_cpu"] / moved_weights,
        "bytes_up": total["bytes_to_gpu"] / moved_weights,
        "blocking_bytes": total["blocking_bytes"] / moved_weights,
        "memory_bytes": peak_bytes / weights,
        "weights": weights,
    }


def main() -> int:
    """Print the counts. Returns the exit code."""
    parser = argparse.ArgumentParser(
        prog="benchmarks.simulated_gpu",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--width", type=int, default=64, help="of the first layer; less is quicker")
    width = parser.parse_args().width
    torch.set_num_threads(1)
    card = install_device()
    counts = count_legs(resnet_50(width).to(DEVICE), card)
    gc.collect()  # frees the first model
    wider = count_legs(resnet_50(2 * width).to(DEVICE), card)
    small_bytes, large_bytes = (each["memory_bytes"] * each["weights"] for each in (counts, wider))
    further_weights = wider["weights"] - counts["weights"]
    counts["memory_bytes_for_further_weights"] = (large_bytes - small_bytes) / further_weights
    for name, count in counts.items():
        bound = f" (bound: {BOUNDS[name]})" if name in BOUNDS else ""
        print(f"{name.replace('_', ' ')}: {round(count, 2)}{bound}")
    return int(any(counts[name] > bound for name, bound in BOUNDS.items()))


if __name__ == "__main__":
    sys.exit(main())
