"""Tensors that a script trains or changes, and that are neither exchanged nor declared personal.
With them, the owners end with different models.

Rules kept here:
- they are named when they are found, and again at the end. The script goes on, because it may keep
  them apart on purpose;
- every torch optimizer of the script's thread counts, also one that `attach` was not given;
- values are compared by their hashes, so that no copy is kept. Small tensors are read after turn 1,
  2, 4, 8 and so on, large ones (a frozen base) only at the beginning and the end.
"""

from __future__ import annotations

import json
import re
import threading
import weakref
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from gossipd.script.declared import named_tensors
from gossipd.script.frozen import CHUNK, Mark, mark
from gossipd.script.optimizers import Optimizers, listen_to_steps, weights_in
from gossipd.script.speaking import say
from gossipd.script.tensors import is_ordinary, local_part
from gossipd.script.unfreezing import Trained

if TYPE_CHECKING:
    from torch import Tensor

MAX_NAMED = 4
# An integer tensor of at most so many values is taken for a counter, or for a seed as Keras has it.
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
OTHERS = (
    "training changes {0}. Only finite floating-point buffers in the state_dict() are exchanged, so"
    " the owners' models differ. Register them as such before attach, or attach with personal={1}"
)


class Unshared:
    """Watches a script that has attached torch modules or tensors."""

    def __init__(self, trained: Trained, optimizers: Optimizers | None) -> None:
        self._trained, self._turns = trained, 0
        self._threads = {threading.current_thread()}
        self._checked: weakref.WeakSet[Any] = weakref.WeakSet()  # optimizers that have stepped
        # If the model loses one of these, `gossipd.script.handover` says so.
        self._first = weights_in(optimizers.all if optimizers else ())
        self._first &= set(map(id, trained.parameters().values()))
        self._marks: dict[tuple[str, int], tuple[object, str]] = {}  # type and shape, and the hash
        self._named: set[str] = set()
        self._said: list[str] = []
        self._compare(is_last=True)
        listen_to_steps(self)

    def before_step(self, optimizer: Any) -> None:
        """Some optimizer of this process begins a step."""
        if optimizer not in self._checked and threading.current_thread() in self._threads:
            self._checked.add(optimizer)
            self._check_optimizer(optimizer)

    def after_turn(self) -> None:
        """The script hands in its weights."""
        self._threads.add(threading.current_thread())
        self._turns += 1
        if self._turns.bit_count() == 1:
            self._look(is_last=False)

    def finish(self) -> None:
        """Training has ended. Earlier findings may be far up in the script's output."""
        for text in self._said:
            say(f"reminder: {text}")
        self._look(is_last=True)

    def _look(self, *, is_last: bool) -> None:
        for optimizer in list(self._checked):  # it may have got more groups
            self._check_optimizer(optimizer)
        changed = self._compare(is_last=is_last)
        self._named |= changed.keys()
        weights = {id(w) for w in self._trained.parameters().values() if w.is_floating_point()}
        frozen = [name for name, tensor in changed.items() if id(tensor) in weights]
        for text, names in ((FROZEN, frozen), (OTHERS, [n for n in changed if n not in frozen])):
            if names:
                self._say_once(text.format(_some(names), json.dumps(self._patterns(names))))

    def _check_optimizer(self, optimizer: Any) -> None:
        trained = self._trained
        known = [*trained.tensors(), *trained.exchanged(), *trained.declared.personal().values()]
        places = set(map(_place, known))
        outside = [
            weight
            for group in optimizer.param_groups
            for weight in group["params"]
            if weight.requires_grad or weight.grad is not None
            if _place(weight) not in places and id(weight) not in self._first
        ]
        name, shapes = type(optimizer).__name__, [tuple(weight.shape) for weight in outside]
        is_alike = sorted(shapes) == sorted(shape for _, shape in trained.weights.parameters)
        if is_alike and not weights_in([optimizer]) & set(map(id, known)):
            self._say_once(COPY.format(name))
        elif outside:
            self._say_once(OUTSIDE.format(name, _some([str(list(shape)) for shape in shapes])))

    def _compare(self, *, is_last: bool) -> dict[str, Tensor]:
        """The tensors that have other values than when they were last read. One with another type
        or shape (`model.half()`, a cache that grows) begins anew."""
        changed: dict[str, Tensor] = {}
        for number, name, tensor in self._watched():
            form, before = (tensor.dtype, tensor.shape), self._marks.get((name, number))
            is_known = before is not None and before[0] == form
            # A layer that was unfrozen in this turn is exchanged from the next one on.
            if is_known and not is_last and (tensor.numel() > CHUNK or tensor.requires_grad):
                continue
            now = self._marks[name, number] = form, Mark.read(mark(name, local_part(tensor))).exact
            if is_known and now != before:
                changed[name] = tensor
        return changed

    def _watched(self) -> Iterator[tuple[int, str, Tensor]]:
        """The number of its model, its name, and each tensor that should stay as it is."""
        trained = self._trained
        skipped = {*map(id, trained.exchanged()), *trained.declared.personal()}
        for number, module in enumerate(trained.modules):
            metrics = [layer for layer in module.modules() if _is_metric(layer)]
            skipped |= {id(tensor) for _, tensor in named_tensors(metrics)}
            for name, tensor in named_tensors(module):
                if id(tensor) in skipped or name in self._named:
                    continue
                is_counter = not tensor.is_floating_point() and tensor.numel() <= COUNTER_VALUES
                if is_ordinary(tensor) and not tensor.is_meta and not is_counter:
                    yield number, name, tensor

    def _patterns(self, names: list[str]) -> list[str]:
        """Few patterns that fit these tensors and no others: by their ending or beginning."""
        others = {name for name, _ in named_tensors(self._trained.modules)} - set(names)
        patterns = []
        for name in names:
            first, last = name.partition(".")[0] + ".", re.split("[./]", name)[-1]
            if last != name and not any(other.endswith(last) for other in others):
                patterns.append(f"*{last}")
            elif "." in name and not any(other.startswith(first) for other in others):
                patterns.append(f"{first}*")
            else:
                patterns.append(name)
        return list(dict.fromkeys(patterns))

    def _say_once(self, text: str) -> None:
        if text not in self._said:
            self._said.append(text)
            say(text)


def _place(tensor: Tensor) -> int:
    """Equal for tensors in the same memory, such as a parameter and its entry in a state_dict."""
    try:
        return tensor.untyped_storage().data_ptr() or id(tensor)
    except RuntimeError:  # sparse and distributed tensors have no memory of their own
        return id(tensor)


def _is_metric(layer: object) -> bool:
    """Metrics of torchmetrics are layers, but their sums are no part of the model."""
    return any(kind.__module__.startswith("torchmetrics.") for kind in type(layer).__mro__)


def _some(words: list[str]) -> str:
    more = len(words) - MAX_NAMED
    return ", ".join(words[:MAX_NAMED]) + (f" and {more} more" if more > 0 else "")
