"""Warns of tensors that a script changes, but that are neither exchanged nor declared personal.

With such tensors, the peers end with different models. They are found in two ways:
`_check_optimizer` finds optimized tensors outside the attached model, and `_changed_tensors` finds
tensors inside it whose values change.

Rules kept here:
- such tensors are reported when they are found, and again at the end. The script goes on, because
  it may keep them local on purpose;
- every torch optimizer of the script's thread is checked, even if `attach` was not given it;
- values are compared by their hashes, so that no copy is kept. Tensors of up to CHUNK values are
  hashed after turn 1, 2, 4, 8 and so on. Larger ones, such as frozen pretrained weights, are hashed
  only at the beginning and at the end.
"""

from __future__ import annotations

import json
import re
import threading
import weakref
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from gossipd.script.hooks.optimizers import Optimizers, weights_in
from gossipd.script.hooks.step_hooks import listen_to_steps
from gossipd.script.model.declarations import metric_ids, named_tensors
from gossipd.script.model.frozen import CHUNK, TensorHash, hash_tensor
from gossipd.script.model.names import short_list
from gossipd.script.model.selection import is_ordinary
from gossipd.script.model.tensors import local_shard
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.terminal import say

if TYPE_CHECKING:
    from torch import Tensor

# An integer tensor with at most this many values is taken for a counter or for a seed of Keras, and
# is not watched.
COUNTER_VALUES = 2
OUTSIDE = (
    "the optimizer {} trains tensors outside the attached model, with the shapes {}. They are not"
    " exchanged, so the owners' models differ. At all peers, pass the module that has them (a loss,"
    " a head) to attach or its callback: shared=[module] exchanges them, personal=[module] keeps"
    " them apart"
)
COPY = (
    "the optimizer {} trains another copy of the attached model, which is not exchanged, so the"
    " owners' models differ. Attach after the model is built for the last time: with skorch, call"
    " partial_fit instead of fit (gossipd manual scripts). If you keep a copy on purpose, attach"
    " with personal=[copy]"
)
FROZEN = (
    "training changes {0}. Parameters without gradients are not exchanged, so the owners' models"
    " differ. At all peers, attach with shared={1} to exchange them, or list them as personal"
)
UNFROZEN = (
    "{0} was unfrozen, but the run has ended before it was exchanged, so the owners' models differ"
    " in it, and exports lack it. Unfreeze it earlier, or attach with shared={1} at all peers"
)
OTHERS = (
    "training changes {0}. Only finite floating-point buffers in the state_dict() are exchanged, so"
    " the owners' models differ. Register them as such before attach, or attach with personal={1}"
)


class UnsharedWatcher:
    """Watches a script that has attached torch modules or tensors."""

    def __init__(self, trained: TrainedModel, optimizers: Optimizers | None) -> None:
        """`trained` is the attached model, which may consist of several modules. Its `parameters()`
        and `tensors()` include the frozen weights, and `exchanged()` has what peers average.
        """
        self._trained = trained
        self._finished_rounds = 0
        # The threads in which the script trains. Optimizers in others may belong to another peer.
        self._threads = {threading.current_thread()}
        self._checked: weakref.WeakSet[Any] = weakref.WeakSet()  # optimizers that have stepped
        # The ids of the model's parameters that the optimizers had at the start. If the script
        # replaces such a parameter, `gossipd.script.turns.handover` warns, so this module does not.
        self._initial_ids = weights_in(optimizers.all if optimizers else ())
        self._initial_ids &= set(map(id, trained.parameters().values()))
        # By a tensor's name and the index of its module: its (dtype, shape), and its hash.
        self._hashes: dict[tuple[str, int], tuple[object, str]] = {}
        self._reported_names: set[str] = set()
        self._warnings: list[str] = []  # the printed warnings, which `finish` repeats
        self._changed_tensors(hashes_all=True)  # stores the first hashes
        listen_to_steps(self)

    def before_step(self, optimizer: Any) -> None:
        """Check each optimizer of the script's threads before its first step. `listen_to_steps` has
        this called before the step of every optimizer in the process.
        """
        if optimizer not in self._checked and threading.current_thread() in self._threads:
            self._checked.add(optimizer)
            self._check_optimizer(optimizer)

    def after_turn(self) -> None:
        """Check the small tensors, if that is due after this round."""
        self._threads.add(threading.current_thread())
        self._finished_rounds += 1
        if self._finished_rounds.bit_count() == 1:  # a power of two
            self._check(hashes_all=False)

    def finish(self) -> None:
        """Repeat the warnings, which may be far up in the script's output, and check all tensors
        once more. Call this when the training has ended.
        """
        for text in self._warnings:
            say(f"reminder: {text}")
        self._check(hashes_all=True)

    def _check(self, *, hashes_all: bool) -> None:
        """Do both checks, and print new warnings. `hashes_all` includes the large tensors."""
        for optimizer in list(self._checked):  # the script may have added parameter groups
            self._check_optimizer(optimizer)
        changed = self._changed_tensors(hashes_all=hashes_all)
        self._reported_names |= changed.keys()
        parameter_ids = {
            id(weight)
            for weight in self._trained.parameters().values()
            if weight.is_floating_point()
        }
        # The others are buffers, integer parameters and plain attributes.
        # Each warning lists names, and then patterns for `attach`.
        parameters = [name for name, tensor in changed.items() if id(tensor) in parameter_ids]
        unfrozen = [name for name in parameters if changed[name].requires_grad]
        frozen = [name for name in parameters if name not in unfrozen]
        others = [name for name in changed if name not in parameters]
        for text, names in ((UNFROZEN, unfrozen), (FROZEN, frozen), (OTHERS, others)):
            if names:
                self._say_once(text.format(short_list(names), json.dumps(self._patterns(names))))

    def _check_optimizer(self, optimizer: Any) -> None:
        """Warn if the optimizer trains tensors that are not part of the attached model."""
        trained = self._trained
        known = [*trained.tensors(), *trained.exchanged(), *trained.declared.personal().values()]
        addresses = set(map(_address, known))
        outside = [
            weight
            for group in optimizer.param_groups
            for weight in group["params"]
            if weight.requires_grad or weight.grad is not None
            if _address(weight) not in addresses and id(weight) not in self._initial_ids
        ]
        name = type(optimizer).__name__
        shapes = [tuple(weight.shape) for weight in outside]
        # If the optimizer has no tensor of the model, but tensors of exactly the same shapes, it
        # probably trains a copy of the model.
        has_same_shapes = sorted(shapes) == sorted(shape for _, shape in trained.weights.parameters)
        if has_same_shapes and weights_in([optimizer]).isdisjoint(map(id, known)):
            self._say_once(COPY.format(name))
        elif outside:
            self._say_once(OUTSIDE.format(name, short_list([str(list(shape)) for shape in shapes])))

    def _changed_tensors(self, *, hashes_all: bool) -> dict[str, Tensor]:
        """Update the hashes, and return the tensors whose values have changed since their last
        hash. A new dtype or shape (`model.half()`, a cache that grows) does not count as a change.
        """
        changed: dict[str, Tensor] = {}
        for number, name, tensor in self._watched():
            dtype_and_shape = (tensor.dtype, tensor.shape)
            before = self._hashes.get((name, number))
            is_known = before is not None and before[0] == dtype_and_shape
            # A tensor that requires gradients was unfrozen in this round, and is exchanged from the
            # next round on.
            is_large = tensor.numel() > CHUNK
            if is_known and not hashes_all and (is_large or tensor.requires_grad):
                continue
            exact_hash = TensorHash.parse(hash_tensor(name, local_shard(tensor))).exact
            current = dtype_and_shape, exact_hash
            self._hashes[name, number] = current
            if is_known and current != before:
                changed[name] = tensor
        return changed

    def _watched(self) -> Iterator[tuple[int, str, Tensor]]:
        """Yield (index of the module, name, tensor) for each tensor that should not change."""
        trained = self._trained
        # `personal()` is a dictionary by the tensors' ids.
        skipped = {*map(id, trained.exchanged()), *trained.declared.personal()}
        for number, module in enumerate(trained.modules):
            skipped |= metric_ids(module)
            for name, tensor in named_tensors(module):
                if id(tensor) in skipped or name in self._reported_names:
                    continue
                is_counter = not tensor.is_floating_point() and tensor.numel() <= COUNTER_VALUES
                if is_ordinary(tensor) and not tensor.is_meta and not is_counter:
                    yield number, name, tensor

    def _patterns(self, names: list[str]) -> list[str]:
        """Return patterns for `attach(shared=…)` or `personal=…` that match only these tensors.

        For example, "a.mask" and "b.mask" give "*mask" if no other tensor's name ends in "mask".
        """
        others = {name for name, _ in named_tensors(self._trained.modules)} - set(names)
        patterns = []
        for name in names:
            prefix = name.partition(".")[0] + "."
            suffix = re.split("[./]", name)[-1]
            if suffix != name and not any(other.endswith(suffix) for other in others):
                patterns.append(f"*{suffix}")
            elif "." in name and not any(other.startswith(prefix) for other in others):
                patterns.append(f"{prefix}*")
            else:
                patterns.append(name)
        return list(dict.fromkeys(patterns))

    def _say_once(self, text: str) -> None:
        if text not in self._warnings:
            self._warnings.append(text)
            say(text)


def _address(tensor: Tensor) -> int:
    """Equal for tensors in the same memory, such as a parameter and its entry in a state_dict."""
    try:
        return tensor.untyped_storage().data_ptr() or id(tensor)  # an empty storage has address 0
    except RuntimeError:  # sparse and distributed tensors have no memory of their own
        return id(tensor)
