"""Updates the copies of the weights that some optimizers keep, such as Lookahead's slow weights.

Such an optimizer pulls the model towards its copy, which would undo the averaging with other peers.
So when the averaging moves a weight, its copy is moved by the same amount. The copy is set equal to
the weight when the model is replaced, and at the end of the job. So `optimizer.eval()` or a last
synchronisation still leaves all peers with the same model. During an evaluation, the copies are
hidden, so that its scores are those of the joint model.

A copy under an unknown key is recognized by its values. That is a guess, so such a copy is hidden,
and set equal after the training, but never changed during it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from gossipd.script.hooks.optimizers import MOMENTUM_KEYS, Optimizers
from gossipd.script.model.fingerprint import Fingerprint, sample_of
from gossipd.script.model.selection import is_ordinary
from gossipd.script.model.tensors import local_shard
from gossipd.script.subclasses import add_to, assign, is_wrapper, plain

if TYPE_CHECKING:
    from torch import Tensor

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
# A tensor counts as a copy if its distance from the weight is below this fraction of the weight's
# distance from its own mean. An unrelated tensor has about 1 or more. Fewer than MIN_VALUES values
# could be so near by chance.
MAX_DISTANCE = 0.7
MIN_VALUES = 16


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
    """List this process's shards of each weight and of its copy under a known key."""
    copies = _under_keys(optimizers.with_wrappers if optimizers is not None else (), _known_keys)
    return [copy.shards() for copy in copies]


@dataclass(frozen=True)
class Copy:
    """The place of a weight's copy in an optimizer's state."""

    weight: Tensor
    state: dict[str, Any]
    key: str

    def shards(self) -> tuple[Tensor, Tensor]:
        """Return this process's shards of the weight and of the copy."""
        return local_shard(self.weight), local_shard(self.state[self.key])

    def make_equal(self) -> None:
        """Give the copy the values of its weight."""
        weight, copy = self.shards()
        assign(copy, plain(weight).to(copy.device))


def find_copies(optimizers: Iterable[Any]) -> list[Copy]:
    """List the copies under known keys, and those with values near the weights. Waits for the
    device."""
    return _under_keys(optimizers, lambda one: _known_keys(one) | _keys_near_weights(one))


@contextlib.contextmanager
def hiding_copies(optimizers: Sequence[Any]) -> Iterator[None]:
    """Give the copies the values of their weights for this block. So `optimizer.eval()`, or a swap
    for an average, leaves the weights as they are."""
    copies = find_copies(optimizers)
    originals = [copy.state[copy.key] for copy in copies]
    for copy in copies:
        copy.state[copy.key] = copy.weight.detach().clone()
    try:
        yield
    finally:
        for copy, original in zip(copies, originals, strict=True):
            copy.state[copy.key] = original


@contextlib.contextmanager
def keeping_modes(optimizers: Sequence[Any], weights: Fingerprint) -> Iterator[None]:
    """Set the optimizers' flags back after a block that has left the `weights` as they were.

    A flag may say that `eval()` has moved the weights. A later `train()` would then move them back,
    although they are where they were.
    """
    tables = [
        table for each in optimizers for table in (vars(each), *getattr(each, "param_groups", ()))
    ]
    flags = [
        (table, key, value)
        for table in tables
        for key, value in table.items()
        if isinstance(value, bool | str)
    ]
    yield
    changed = [(table, key, value) for table, key, value in flags if table.get(key) != value]
    if changed and weights.matches():
        for table, key, value in changed:
            table[key] = value


def _has_modes(optimizer: Any) -> bool:
    return hasattr(optimizer, "train") and hasattr(optimizer, "eval")


def _known_keys(optimizer: Any) -> set[str]:
    return {*SLOW_WEIGHT_KEYS, *(SCHEDULE_FREE_KEYS if _has_modes(optimizer) else ())}


def _keys_near_weights(optimizer: Any) -> set[str]:
    """Return the keys under which the state of the largest weight has nearly its values."""
    import torch

    states = _weight_states(optimizer)
    if not states:
        return set()
    weight, state = max(states, key=lambda pair: pair[0].numel())
    if not is_ordinary(weight) or len(values := sample_of(weight).float().cpu()) < MIN_VALUES:
        return set()
    spread = (values - values.mean()).norm()
    return {
        key
        for key, copy in state.items()
        if key not in MOMENTUM_KEYS
        and isinstance(copy, torch.Tensor)
        and copy.shape == weight.shape
        and is_ordinary(copy)
        and not is_wrapper(local_shard(copy))
        and (sample := sample_of(copy)).shape == values.shape
        and (sample.float().cpu() - values).norm() < MAX_DISTANCE * spread
    }


def _weight_states(optimizer: Any) -> list[tuple[Tensor, dict[str, Any]]]:
    states = getattr(optimizer, "state", {}).items()
    return [pair for pair in states if hasattr(pair[0], "shape") and isinstance(pair[1], dict)]


def _under_keys(optimizers: Iterable[Any], keys_of: Callable[[Any], set[str]]) -> list[Copy]:
    """List each copy once, although wrappers may share their optimizer's state."""
    copies: dict[int, Copy] = {}
    for optimizer in optimizers:
        keys = keys_of(optimizer)
        for weight, state in _weight_states(optimizer):
            for key in keys & state.keys():
                copy = state[key]
                if getattr(copy, "shape", None) == weight.shape and copy is not weight:
                    copies[id(copy)] = Copy(weight, state, key)
    return list(copies.values())
