"""The torch optimizers of a training script, as far as the network needs them.

Rules kept here:
- a step counts when the innermost optimizer has done it. So a call that accelerate holds back to
  accumulate gradients does not count, nor one that GradScaler skips;
- it is reported when the optimizers around that one are done as well: Lookahead and ZeRO still
  change the weights afterwards;
- during a step, the weights may be those of a trial (SAM, the line search of LBFGS), which must not
  be exchanged;
- GradScaler also calls fused optimizers for steps to skip, and only the device knows which. These
  are added up there, and read when a turn seems to be complete;
- of several optimizers, the last one counts: an exchange between the steps of a GAN would change
  weights that its next backward pass needs;
- an optimizer that the script makes later takes the place of the one whose weights it trains.
"""

from __future__ import annotations

import functools
import types
import weakref
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Protocol

from gossipd.script.speaking import say

if TYPE_CHECKING:
    import torch

# Where the wrappers of accelerate, Lightning and opacus keep the optimizer. After its step, they do
# nothing to the weights.
WRAPPED = ("optimizer", "original_optimizer")
PASSING_ON = ("accelerate", "lightning", "lightning_fabric", "pytorch_lightning", "opacus")
# Methods with which SAM and its variants move the weights to a trial point.
PERTURBING = ("first_step", "ascent_step")
# Steps of an unknown optimizer for other weights, without a counted one, after which it counts.
# A guess: the critic of a Wasserstein GAN takes up to 100 in a row.
PATIENCE = 200
MOMENTUM = "momentum_buffer", "exp_avg"  # the keys of an optimizer's state, as torch names them


class Optimizers:
    """One or several torch optimizers, also inside others and the wrappers of trainers."""

    def __init__(self, given: Any) -> None:
        """Raises TypeError for anything else."""
        several = given.values() if isinstance(given, Mapping) else given
        is_one = not isinstance(given, Mapping | list | tuple)
        self._nests = [nest_of(one) for one in ([given] if is_one else several)]
        if not self._nests:
            raise TypeError("attach got an empty list of optimizers")
        self.hooks: list[Any] = []
        """All that were registered for this peer."""
        self._skipped: torch.Tensor | None = None
        self._call: Callable[[int], None] | None = None
        self._weights: Callable[[], Iterable[torch.Tensor]] = tuple
        self._open: set[int] = set()  # the ids of the optimizers whose `step` is running
        self._is_perturbed, self._has_stepped = False, False
        self._unreported = 0  # steps of a new optimizer before it was recognised
        self._known = weakref.WeakSet(self.with_wrappers)
        # Of unknown optimizers, the steps that they have begun since the last counted one.
        self._runs: weakref.WeakKeyDictionary[Any, int] = weakref.WeakKeyDictionary()
        self._has_runs = False

    @property
    def all(self) -> list[torch.optim.Optimizer]:
        """The innermost of each."""
        return [nest[-1] for nest in self._nests]

    @property
    def with_wrappers(self) -> list[Any]:
        """All, and those around them."""
        return [one for nest in self._nests for one in nest]

    @property
    def is_in_step(self) -> bool:
        """Whether a step has begun and not ended."""
        return self._is_perturbed or bool(self._open)

    @property
    def have_momentum(self) -> bool:
        """Whether their state has momentum, which shows an earlier step."""
        return bool(self._momenta())

    def drop_momentum(self) -> None:
        """Forget the direction of the earlier steps. Adam keeps the scale of its gradients."""
        for momentum in self._momenta():
            momentum.zero_()

    def _momenta(self) -> list[torch.Tensor]:
        import torch

        states = [state for one in self.all for state in one.state.values()]
        found = (state.get(key) for state in states if isinstance(state, dict) for key in MOMENTUM)
        return [momentum for momentum in found if isinstance(momentum, torch.Tensor)]

    def on_step(self, call: Callable[[int], None]) -> None:
        """Call this after each step, with the number of steps since the last call."""
        self._call = call
        self._watch(self._nests[-1])

    def follow(self, weights: Callable[[], Iterable[torch.Tensor]]) -> None:
        """From now on, notice new optimizers for the model that has these `weights`."""
        self._weights = weights
        listen_to_steps(self)

    def overlap(self, other: object) -> bool:
        """Whether others are partly the same ones."""
        known = other.all if isinstance(other, Optimizers) else []
        return any(mine is theirs for mine in self.all for theirs in known)

    def release(self) -> None:
        """Hear of no further steps."""
        self._call, self._weights = None, tuple
        for hook in self.hooks:
            hook.remove()

    def take_skipped(self) -> int:
        """How many of the steps since the last call did nothing. Waits for the device."""
        skipped, self._skipped = self._skipped, None
        return 0 if skipped is None else int(skipped)

    def before_step(self, optimizer: torch.optim.Optimizer) -> None:
        """Some optimizer of this process begins a step. A new one is recognised at its second in a
        row: one that takes turns with the counted one does not replace it."""
        if optimizer in self._known:
            return
        run = self._runs[optimizer] = self._runs.get(optimizer, 0) + 1
        self._has_runs = True
        if run not in (2, PATIENCE):
            return
        nest = nest_of(optimizer)
        model, trained = {id(weight) for weight in self._weights()}, weights_in(nest)
        if not model & trained:
            self._known.update(nest)
            return
        last, before = len(self._nests) - 1, [weights_in(one) & model for one in self._nests]
        places = [place for place, weights in enumerate(before) if weights & trained]
        if run == PATIENCE or (not last and not before[0]):
            places = [last]
        if not places:
            return
        self._known.update(nest)
        self._nests[places[-1]] = nest
        if places[-1] == last:
            self._unreported = 1
            self._open.clear()
            self._watch(nest)
        if run == PATIENCE:
            say(
                f"nothing was exchanged during {run} steps of a {type(optimizer).__name__} that"
                " attach was not given. Its steps count from now on"
            )

    def _watch(self, nest: list[Any]) -> None:
        for one in nest:
            after = self._after_real_step if one is nest[-1] else self._after_step
            if runs_hooks(one):
                self.hooks.append(one.register_step_pre_hook(self._open_step))
                self.hooks.append(one.register_step_post_hook(after))
            elif hasattr(one, "step"):
                _surround(one, "step", self._open_step, after)
            for name in PERTURBING:
                if one is not nest[-1] and hasattr(one, name):
                    _surround(one, name, self._perturb, lambda _: None)

    def _perturb(self, _: Any) -> None:
        self._is_perturbed = True

    def _open_step(self, optimizer: Any, *_: Any) -> None:
        self._open.add(id(optimizer))

    def _after_real_step(self, optimizer: Any, *_: Any) -> None:
        if id(optimizer) not in self._open:  # hooks run twice if `step` calls that of a base class
            return
        if (found := getattr(optimizer, "found_inf", None)) is not None:
            self._skipped = (found > 0) + (0 if self._skipped is None else self._skipped)
        self._is_perturbed, self._has_stepped = False, True
        self._after_step(optimizer)

    def _after_step(self, optimizer: Any, *_: Any) -> None:
        self._open.discard(id(optimizer))
        if self._open or not self._has_stepped or self._call is None:
            return
        steps, self._unreported, self._has_stepped = 1 + self._unreported, 0, False
        if self._has_runs:
            self._runs.clear()
            self._has_runs = False
        self._call(steps)


def nest_of(given: Any) -> list[Any]:
    """An optimizer and those inside it, the innermost last, without wrappers that only pass its
    steps on. Raises TypeError if that is no torch optimizer."""
    from torch.optim import Optimizer

    nest: list[Any] = []
    waiting = [given]
    while waiting:
        one = waiting.pop(0)
        if any(one is other for other in nest):
            continue
        named = [getattr(one, name) for name in WRAPPED if getattr(one, name, None) is not None]
        if named and type(one).__module__.partition(".")[0] in PASSING_ON:
            waiting.append(named[0])
            continue
        nest.append(one)
        for value in getattr(one, "__dict__", {}).values():
            members = value if isinstance(value, list | tuple) else [value]
            waiting += [member for member in members if isinstance(member, Optimizer)]
        waiting += [inner for inner in named if hasattr(inner, "step")]
    if not isinstance(nest[-1], Optimizer):
        raise TypeError(
            "attach takes a torch optimizer, or a list of them, as its second argument, not"
            f" {type(given).__name__}. Without one, call peer.step() after each step"
        )
    return nest


def weights_in(optimizers: Iterable[Any]) -> set[int]:
    """The ids of the tensors that these optimizers train."""
    groups = (group for one in optimizers for group in getattr(one, "param_groups", ()))
    return {id(weight) for group in groups for weight in group["params"]}


def runs_hooks(optimizer: Any) -> bool:
    """torch makes `step` run hooks in `Optimizer.__init__`, which wrappers often do not call."""
    is_hooked = getattr(getattr(type(optimizer), "step", None), "hooked", False)
    return is_hooked and "_optimizer_step_post_hooks" in vars(optimizer)


def _surround(
    optimizer: Any, name: str, before: Callable[[Any], None], after: Callable[[Any], None]
) -> None:
    """Hooks for a method that has none. It stays a bound method, as torch's schedulers need."""
    method = getattr(optimizer, name)

    @functools.wraps(getattr(method, "__func__", method))
    def surrounded(_: Any, *arguments: Any, **options: Any) -> Any:
        before(optimizer)
        result = method(*arguments, **options)
        after(optimizer)
        return result

    setattr(optimizer, name, types.MethodType(surrounded, optimizer))


class StepListener(Protocol):
    """Hears of all optimizers of the process."""

    def before_step(self, optimizer: torch.optim.Optimizer) -> None:
        """One of them begins a step."""


_listeners: dict[int, weakref.ref[StepListener]] = {}


def listen_to_steps(listener: StepListener) -> None:
    """Tell `listener` of each step, for as long as it lives."""
    _hook_all_optimizers()
    key, remove = id(listener), _listeners.pop
    _listeners[key] = weakref.ref(listener, lambda _: remove(key, None))


@functools.cache
def _hook_all_optimizers() -> None:
    """The hook is never removed: torch fails if its hooks change while another thread steps."""
    from torch.optim.optimizer import register_optimizer_step_pre_hook

    def tell(optimizer: torch.optim.Optimizer, *_: Any) -> None:
        for reference in _listeners.copy().values():
            if (listener := reference()) is not None:
                listener.before_step(optimizer)

    register_optimizer_step_pre_hook(tell)
