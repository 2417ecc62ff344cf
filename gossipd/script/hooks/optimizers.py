"""Hooks into a script's torch optimizers, and counts the steps that really change the weights.

Optimizers may wrap each other. A *nest* is the list of one optimizer and the optimizers inside it,
the innermost last. For `Lookahead(Adam(…))`, it is [Lookahead, Adam].

Rules kept here:
- a step counts when the innermost optimizer has done it. So a call does not count if accelerate
  holds it back to accumulate gradients, or if GradScaler skips it;
- a step is reported when the outer optimizers have finished too, because Lookahead and ZeRO still
  change the weights after the inner step;
- during a step, the weights may be at a trial point, and must not be exchanged. That happens in
  sharpness-aware minimization (SAM), and in the line search of LBFGS;
- a fused optimizer is called even for a step that GradScaler skips, and only the device knows that
  it was skipped. So such a step is reported too. The skipped steps are counted on the device, and
  the caller subtracts them when a turn seems to be complete (`take_skipped`);
- of several nests, the last is the *counted* one, and only its steps count. An exchange between two
  steps of one iteration would change weights that the second still needs. So the iteration is open
  until the *followers* have stepped too: the nests that first step after the counted one, and have
  followed its last two steps. So one that GradScaler has skipped is soon a follower again;
- an optimizer that the script makes later replaces the known optimizer of the same weights.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any

from gossipd.script.hooks.step_hooks import (
    hook_method,
    hook_steps,
    listen_to_steps,
    runs_hooks,
    update_hooks,
    weakly,
)
from gossipd.script.terminal import say

if TYPE_CHECKING:
    import torch

# The attributes in which wrappers usually keep the optimizer.
WRAPPED_ATTRIBUTES = ("optimizer", "original_optimizer")
# The wrappers of these packages do nothing to the weights after the inner step, so they are left
# out of a nest.
TRANSPARENT_PACKAGES = (
    "accelerate",
    "lightning",
    "lightning_fabric",
    "pytorch_lightning",
    "opacus",
)
# Methods with which SAM and its variants move the weights to a trial point.
PERTURBING_METHODS = ("first_step", "ascent_step")
# A new optimizer may train weights of the model that no known optimizer trains. After this many
# steps in a row, it replaces the counted one. A guess: a Wasserstein GAN's critic takes up to 100
# in a row.
PATIENCE = 200
# The keys of the momentum in an optimizer's state, as torch names them.
MOMENTUM_KEYS = ("momentum_buffer", "exp_avg")


class Optimizers:
    """One or several torch optimizers, also inside others and the wrappers of trainers."""

    def __init__(self, optimizers: Any) -> None:
        """Take one optimizer, or a list or dictionary of them. Raises TypeError otherwise."""
        if isinstance(optimizers, Mapping):
            optimizers = list(optimizers.values())
        elif not isinstance(optimizers, list | tuple):
            optimizers = [optimizers]
        self._nests = [nest_of(optimizer) for optimizer in optimizers]
        if not self._nests:
            raise TypeError("attach got an empty list of optimizers")
        # The number of steps that GradScaler has skipped, on the device; None stands for 0.
        self._skipped: torch.Tensor | None = None
        self._callback: Callable[[int], None] | None = None  # set by `on_step`
        # Returns the model's weights. It returns no weights until `follow` is called.
        self._weights: Callable[[], Iterable[torch.Tensor]] = tuple
        self._stepping: set[int] = set()  # the ids of the optimizers whose `step` is running
        self._is_perturbed = False  # whether SAM has moved the weights to its trial point
        # Whether the innermost optimizer has done a step that is not reported yet.
        self._has_stepped = False
        # 1 after a new optimizer has become the counted one, for its step before it had hooks.
        self._unreported_steps = 0
        # The optimizers that `before_step` need not examine: they are in a nest or have been, or
        # they train another model.
        self._known = weakref.WeakSet(self.with_wrappers)
        # For each unknown optimizer: the steps that it has begun since the last counted step.
        self._streaks: weakref.WeakKeyDictionary[Any, int] = weakref.WeakKeyDictionary()
        # The other nests that have not stepped before the counted one's first step, by the ids of
        # their outermost optimizers.
        self._later = {id(nest[0]) for nest in self._nests[:-1]}
        self._followed_last = self._later.copy()  # those that have followed the last counted step
        self._followed_before = self._later.copy()  # the same for the step before that
        self._awaited: set[int] = set()  # the followers that have yet to step in this iteration
        self._has_counted = False  # whether the counted nest has taken a step
        self._has_streaks = False  # whether `_streaks` has entries; cheaper to read in each step

    @property
    def all(self) -> list[torch.optim.Optimizer]:
        """The innermost optimizer of each nest."""
        return [nest[-1] for nest in self._nests]

    @property
    def with_wrappers(self) -> list[Any]:
        """All optimizers of all nests."""
        return [optimizer for nest in self._nests for optimizer in nest]

    @property
    def is_in_step(self) -> bool:
        """Whether a step has begun and not ended."""
        return self._is_perturbed or bool(self._stepping)

    @property
    def is_iteration_open(self) -> bool:
        """Whether further optimizers are expected to step after the last counted step."""
        return bool(self._awaited)

    @property
    def may_be_captured(self) -> bool:
        """Whether an optimizer that is made for CUDA graphs has taken steps, perhaps in a graph."""
        used = (optimizer for optimizer in self.all if getattr(optimizer, "state", None))
        return any(
            group.get("capturable") for optimizer in used for group in optimizer.param_groups
        )

    def settings(self) -> dict[str, str]:
        """Describe the optimizers: their classes, and each hyperparameter that is a number or a
        truth value, as it was before a scheduler changed it.
        """
        values: dict[str, list[str]] = {"optimizer": [type(inner).__name__ for inner in self.all]}
        for optimizer in self.all:
            for name, texts in _initial_settings(optimizer).items():
                values.setdefault(name, []).extend(texts)
        return {name: ", ".join(dict.fromkeys(texts)) for name, texts in values.items()}

    def on_step(self, callback: Callable[[int], None]) -> None:
        """Call `callback` after each step, with the number of steps since its last call, and with 0
        when followers have closed an iteration. This does not keep the object of a bound method
        alive."""
        self._callback = weakly(callback)
        self._watch(self._nests[-1])
        for outermost, *_ in self._nests[:-1]:
            if runs_hooks(outermost):
                hook_steps(outermost, None, self._after_other_step)
            elif hasattr(outermost, "step"):
                hook_method(outermost, "step", None, self._after_other_step)
        # Register the hooks now, and not at the first step. Hooks that the script adds later then
        # run after the exchange in `callback`, and see the mixed weights.
        for optimizer in filter(runs_hooks, self.with_wrappers):
            update_hooks(optimizer)

    def follow(self, weights: Callable[[], Iterable[torch.Tensor]]) -> None:
        """From now on, notice new optimizers for the model that has these `weights`."""
        self._weights = weights
        listen_to_steps(self)

    def take_skipped(self) -> int:
        """Return how many steps GradScaler has skipped since the last call. Waits for the
        device."""
        skipped = self._skipped
        self._skipped = None
        return 0 if skipped is None else int(skipped)

    def before_step(self, optimizer: torch.optim.Optimizer) -> None:
        """Notice an optimizer that the script has made after `attach`. After `follow`, this is
        called before the step of every optimizer in the process.

        An unknown optimizer is examined at its second step in a row, and again after PATIENCE
        steps. So one that alternates with the counted optimizer never replaces it.
        """
        if optimizer in self._known:
            return
        streak = self._streaks.get(optimizer, 0) + 1
        self._streaks[optimizer] = streak
        self._has_streaks = True
        if streak in (2, PATIENCE):
            self._examine(optimizer, streak)

    def _examine(self, optimizer: torch.optim.Optimizer, streak: int) -> None:
        """Decide about an unknown optimizer that has begun `streak` steps in a row: ignore it for
        good, let it replace a known nest, or leave that open.
        """
        nest = nest_of(optimizer)
        model_ids = {id(weight) for weight in self._weights()}
        trained_ids = weights_in(nest)
        if not model_ids & trained_ids:  # it trains another model
            self._known.update(nest)
            return
        counted_index = len(self._nests) - 1
        # Usually, it replaces the last nest that trains some of the same weights.
        ids_by_nest = [weights_in(known) & model_ids for known in self._nests]
        replaceable_nests = [
            index for index, weights in enumerate(ids_by_nest) if weights & trained_ids
        ]
        # It replaces the counted nest even without common weights in two cases: the counted nest
        # has been idle for PATIENCE steps, or the only nest trains no weight of the model.
        is_only_nest_unrelated = len(self._nests) == 1 and not ids_by_nest[0]
        if streak == PATIENCE or is_only_nest_unrelated:
            replaceable_nests = [counted_index]
        if not replaceable_nests:
            return
        self._known.update(nest)
        replaced_index = replaceable_nests[-1]
        self._nests[replaced_index] = nest
        if replaced_index == counted_index:
            self._unreported_steps = 1
            self._stepping.clear()
            self._watch(nest)
        if streak == PATIENCE:
            say(
                f"nothing was exchanged during {streak} steps of a {type(optimizer).__name__} that"
                " attach was not given. Its steps count from now on"
            )

    def _watch(self, nest: list[Any]) -> None:
        """Put the counting hooks on each optimizer of a nest. An optimizer whose `step` does not
        run PyTorch's hooks gets that method wrapped instead. SAM's methods are always wrapped.
        """
        for optimizer in nest:
            after = self._after_real_step if optimizer is nest[-1] else self._after_step
            if runs_hooks(optimizer):
                hook_steps(optimizer, self._open_step, after)
            elif hasattr(optimizer, "step"):
                hook_method(optimizer, "step", self._open_step, after)
            for name in PERTURBING_METHODS:
                if optimizer is not nest[-1] and hasattr(optimizer, name):
                    hook_method(optimizer, name, self._perturb)

    def _perturb(self, _: Any) -> None:
        """The hook before SAM moves the weights to its trial point."""
        self._is_perturbed = True

    def _open_step(self, optimizer: Any, *_: Any) -> None:
        """The hook before the `step` of each optimizer in the counted nest."""
        self._stepping.add(id(optimizer))

    def _after_real_step(self, optimizer: Any, *_: Any) -> None:
        """The hook after the innermost optimizer's `step`."""
        # Hooks run twice if `step` calls that of a base class. The first run has ended the step.
        if id(optimizer) not in self._stepping:
            return
        # GradScaler sets `found_inf` on a fused optimizer. It is above 0 if the step was skipped.
        if (found_inf := getattr(optimizer, "found_inf", None)) is not None:
            self._skipped = (found_inf > 0) + (0 if self._skipped is None else self._skipped)
        self._is_perturbed = False
        self._has_stepped = True
        self._after_step(optimizer)

    def _after_step(self, optimizer: Any, *_: Any) -> None:
        """The hook after an outer optimizer's `step`, and the end of `_after_real_step`."""
        self._stepping.discard(id(optimizer))
        if self._stepping or not self._has_stepped or self._callback is None:
            return
        steps = 1 + self._unreported_steps
        self._unreported_steps = 0
        self._has_stepped = False
        # The counted optimizer is still in use, so no unknown optimizer has had steps in a row.
        if self._has_streaks:
            self._streaks.clear()
            self._has_streaks = False
        self._has_counted = True
        self._awaited = self._later & self._followed_last & self._followed_before
        self._followed_before = self._followed_last
        self._followed_last = set()
        self._callback(steps)

    def _after_other_step(self, optimizer: Any, *_: Any) -> None:
        """The hook after the step of a nest that is not counted."""
        self._followed_last.add(id(optimizer))
        if not self._has_counted:
            self._later.discard(id(optimizer))
        elif id(optimizer) in self._awaited:
            self._awaited.remove(id(optimizer))
            if not self._awaited and self._callback is not None:
                self._callback(0)


def _initial_settings(optimizer: Any) -> dict[str, list[str]]:
    """Return the initial hyperparameters, as far as they are known: for each name, the value in
    each parameter group.

    Schedulers and optimizers overwrite values in the groups. So a value counts as initial only if:
    - it is `initial_lr`, in which most schedulers keep the first learning rate;
    - or the optimizer has taken no step, not even before a checkpoint;
    - or some group still has the constructor's value for that name (`optimizer.defaults`).
    """
    groups = optimizer.param_groups
    has_stepped = any(isinstance(state, dict) and state for state in optimizer.state.values())
    settings = {}
    for name in dict.fromkeys(name for group in groups for name in group):
        # OneCycleLR and CyclicLR vary the momentum, and mark that by the key `base_momentum`.
        is_cycled = name in ("momentum", "betas") and "base_momentum" in groups[0]
        if name in ("params", "initial_lr") or is_cycled:
            continue
        has_initial_lr = name == "lr" and "initial_lr" in groups[0]
        texts = [_text_of(group.get("initial_lr" if has_initial_lr else name)) for group in groups]
        if has_initial_lr or not has_stepped or _text_of(optimizer.defaults.get(name)) in texts:
            settings[name] = [text for text in texts if text]
    return {name: texts for name, texts in settings.items() if texts}


def _text_of(setting: Any) -> str:
    """Write a number, a truth value, or a sequence of these; '' for all other settings."""
    if isinstance(setting, tuple | list):
        texts = [_text_of(part) for part in setting]
        return f"({', '.join(texts)})" if texts and all(texts) else ""
    if getattr(setting, "ndim", None) == 0:  # a tensor, for compiled steps, or NumPy's number
        setting = setting.item()
    return str(setting) if isinstance(setting, int | float) else ""


def nest_of(outermost: Any) -> list[Any]:
    """List an optimizer and those inside it, the innermost last, without wrappers that only pass
    steps on. Raises TypeError if the innermost is no torch optimizer."""
    from torch.optim import Optimizer

    # Search breadth first. An optimizer may hold others in any attribute, also in a list.
    nest: list[Any] = []
    queue = [outermost]
    while queue:
        optimizer = queue.pop(0)
        if any(optimizer is other for other in nest):
            continue
        wrapped = [
            getattr(optimizer, name)
            for name in WRAPPED_ATTRIBUTES
            if getattr(optimizer, name, None) is not None
        ]
        if wrapped and type(optimizer).__module__.partition(".")[0] in TRANSPARENT_PACKAGES:
            queue.append(wrapped[0])
            continue
        nest.append(optimizer)
        for value in getattr(optimizer, "__dict__", {}).values():
            members = value if isinstance(value, list | tuple) else [value]
            queue += [member for member in members if isinstance(member, Optimizer)]
        # An inner wrapper need not be derived from `Optimizer`.
        queue += [inner for inner in wrapped if hasattr(inner, "step")]
    if not isinstance(nest[-1], Optimizer):
        raise TypeError(
            "attach takes a torch optimizer, or a list of them, as its second argument, not"
            f" {type(outermost).__name__}. Without one, call peer.step() after each step"
        )
    return nest


def weights_in(optimizers: Iterable[Any]) -> set[int]:
    """The ids of the tensors that these optimizers train."""
    groups = (group for optimizer in optimizers for group in getattr(optimizer, "param_groups", ()))
    return {id(weight) for group in groups for weight in group["params"]}
