"""Replaces a script's gradients by the mean of all owners', for the pooled baseline.

As with DistributedDataParallel, the gradients are averaged at the end of each backward pass. So
clipping and a GradScaler see the mean. They are averaged again before each optimizer step, because
owners may accumulate different numbers of batches, and must meet there.

The script and the laboratory (`learner.lab.scripts.pooling`) exchange these messages:
- `pool`, from the script, passes a segment of float32 values: the gradients of all parameters, and
  then for each parameter 1 if it has a gradient, else 0;
- `gradients`, from the script, says that the segment now holds this owner's gradients. Its field
  `is_step` is true if an optimizer is about to use them;
- `statistics`, from the script, says that the segment begins with so many float64 `values` of a
  BatchNorm layer. `call` counts these messages since the last step;
- `pooled` is the laboratory's answer. The segment holds the mean of so many `owners`, unless that
  number is 0.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

from gossipd.script.hooks.gradient_hooks import GradientHooks
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.protocol import JsonChannel
from gossipd.script.transport.segments import BYTES_PER_VALUE
from gossipd.system.shared_memory import map_memory, new_segment

if TYPE_CHECKING:
    from torch import Tensor

MIN_BYTES = 1 << 21  # of the segment: room for the statistics of 131,072 channels


class PooledGradients:
    """The hooks of one script. They do nothing before `begin`."""

    def __init__(self, parameters: Sequence[Tensor], optimizers: Optimizers | None) -> None:
        import torch

        sizes = [weight.numel() for weight in parameters]
        self._count = sum(sizes) + len(sizes)
        self._size_bytes = max(BYTES_PER_VALUE * self._count, MIN_BYTES)
        self._segment = new_segment(self._size_bytes)
        memory = map_memory(self._segment, self._size_bytes)
        values = torch.frombuffer(memory, dtype=torch.float32, count=self._count)
        self._statistics = torch.frombuffer(memory, dtype=torch.float64, count=MIN_BYTES // 8)
        self._calls = 0
        *parts, self._has_gradient = torch.split(values, [*sizes, len(sizes)])
        self._parameters = parameters
        self._shared = [
            part.view(weight.shape) for part, weight in zip(parts, parameters, strict=True)
        ]
        self._channel: JsonChannel | None = None
        self._is_paused = False
        self._is_backward_running = False
        for weight in parameters:
            weight.register_post_accumulate_grad_hook(self._on_gradient)  # type: ignore[no-untyped-call]
        self._hooks = None if optimizers is None else GradientHooks(optimizers, self._before_step)

    def begin(self, channel: JsonChannel) -> None:
        """Give the laboratory the shared memory. Raises ChannelClosed."""
        sizes = {"size_bytes": self._size_bytes, "values": self._count}
        channel.send("pool", segments=[self._segment], **sizes)
        os.close(self._segment)
        self._channel = channel

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Pool nothing in this block, as during an evaluation."""
        self._is_paused = True
        try:
            yield
        finally:
            self._is_paused = False

    def _on_gradient(self, weight: Tensor) -> None:
        """Ask autograd for a call at the end of this backward pass, as DDP does."""
        from torch.autograd import Variable

        if not self._is_backward_running:
            self._is_backward_running = True
            Variable._execution_engine.queue_callback(self._after_backward)  # noqa: SLF001

    def _after_backward(self) -> None:
        self._is_backward_running = False
        self._average(is_step=False)

    def average_statistics(self, own: Tensor) -> tuple[Tensor, int] | None:
        """See `gossipd.script.laboratory.pooled_statistics.Average`."""
        if self._channel is None or self._is_paused:
            return None
        shared = self._statistics[: len(own)].copy_(own)
        self._calls += 1
        owners = self._ask("statistics", values=len(own), call=self._calls)
        return shared.to(own.device, copy=True), owners

    def _before_step(self, optimizer: Any) -> None:
        self._calls = 0
        self._average(is_step=True)

    def _average(self, *, is_step: bool) -> None:
        if self._channel is None or self._is_paused:
            return
        self._write()
        if self._ask("gradients", is_step=is_step):
            self._read()

    def _ask(self, kind: str, **fields: Any) -> int:
        """Send a message, and return the answer's number of owners."""
        assert self._channel is not None
        self._channel.send(kind, **fields)
        answer = self._channel.receive()
        assert answer is not None
        assert answer["kind"] == "pooled", "the laboratory sends nothing else within a turn"
        return int(answer["owners"])

    def _write(self) -> None:
        for weight, shared in zip(self._parameters, self._shared, strict=True):
            if weight.grad is None:
                shared.zero_()
            else:
                shared.copy_(weight.grad.detach().to_dense())
        flags = [weight.grad is not None for weight in self._parameters]
        self._has_gradient.copy_(self._has_gradient.new_tensor(flags))

    def _read(self) -> None:
        rows = zip(self._parameters, self._shared, self._has_gradient.tolist(), strict=True)
        # The flags were averaged too, so a flag is 0 only if no owner has a gradient.
        for weight, mean, fraction_with_gradient in rows:
            if not fraction_with_gradient:
                continue
            if weight.grad is None:
                weight.grad = mean.to(weight, copy=True)
            elif weight.grad.is_sparse:
                weight.grad = mean.to(weight).to_sparse(weight.grad.sparse_dim())
            else:
                weight.grad.detach().copy_(mean)
