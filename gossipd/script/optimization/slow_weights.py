"""Updates the copies of the weights that some optimizers keep, such as Lookahead's slow weights.

Such an optimizer pulls the model towards its copy, which would undo the averaging with other peers.
So when the averaging moves a weight, its copy is moved by the same amount. The copy is set equal to
the weight when the model is replaced, and at the end of the job. So `optimizer.eval()` or a last
synchronisation still leaves all peers with the same model.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING

from gossipd.script.model.tensors import local_shard
from gossipd.script.subclasses import add_to, assign, plain

if TYPE_CHECKING:
    from torch import Tensor

    from gossipd.script.hooks.optimizers import Optimizers

# Keys of an optimizer's state: Lookahead's slow weights in its usual implementations (also inside
# Ranger), and the first weights of MADGRAD.
SLOW_WEIGHT_KEYS = (
    "lookahead_slow_buff",
    "slow_buffer",
    "slow_param",
    "slow_params",
    "cached_params",
    "x0",
)
# The keys of the copies in schedule-free optimizers, which have a `train` and an `eval` mode
# (Defazio et al., "The Road Less Scheduled").
SCHEDULE_FREE_KEYS = ("x", "y", "z")


@contextlib.contextmanager
def moving_along(optimizers: Optimizers | None) -> Iterator[None]:
    """Move the copies by as much as the `with` block moves their weights. To need no extra memory,
    this subtracts each weight from its copy before the block, and adds the new weight afterwards.
    """
    pairs = _copies(optimizers)
    for weight, copy in pairs:
        add_to(copy, plain(weight).to(copy.device), alpha=-1)
    try:
        yield
    finally:
        for weight, copy in pairs:
            add_to(copy, plain(weight).to(copy.device))


def make_equal(optimizers: Optimizers | None) -> None:
    """Set the copies to the values of their weights."""
    for weight, copy in _copies(optimizers):
        assign(copy, plain(weight).to(copy.device))


def _copies(optimizers: Optimizers | None) -> list[tuple[Tensor, Tensor]]:
    """List each (weight, copy) once, although wrappers may share their optimizer's state."""
    pairs: dict[int, tuple[Tensor, Tensor]] = {}
    for optimizer in optimizers.with_wrappers if optimizers is not None else ():
        has_modes = hasattr(optimizer, "train") and hasattr(optimizer, "eval")
        keys = {*SLOW_WEIGHT_KEYS, *(SCHEDULE_FREE_KEYS if has_modes else ())}
        for weight, state in getattr(optimizer, "state", {}).items():
            if not isinstance(state, dict) or not hasattr(weight, "shape"):
                continue
            for key in keys & state.keys():
                copy = state[key]
                if getattr(copy, "shape", None) == weight.shape and copy is not weight:
                    pairs[id(copy)] = local_shard(weight), local_shard(copy)
    return list(pairs.values())
