"""Postpones a call until the running backward pass has ended. PyTorch documents no way for that."""

from __future__ import annotations

from collections.abc import Callable


def call_outside_backward(function: Callable[[], None]) -> None:
    """Call `function` now, or at the end of the backward pass in whose hook this runs."""
    import torch

    if torch._C._current_graph_task_id() == -1:  # noqa: SLF001
        function()
    else:
        torch.autograd.Variable._execution_engine.queue_callback(function)  # noqa: SLF001
