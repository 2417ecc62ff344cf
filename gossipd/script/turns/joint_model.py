"""Checks the claim that a script has the joint model against the script's actual weights.

gossipd knows which model it has loaded, but other libraries change weights without a step: they
swap in a moving average, or the second sequence of a schedule-free optimizer. So each loaded model
leaves a `Fingerprint`, which is compared wherever the joint model is claimed:
- in `peer.is_joint`;
- in an evaluation, whose scores are stored for the joint model and choose the best one. Scores of
  other weights never reach the learner;
- when a trainer returns, which gets the joint model back;
- when the script exits.
"""

from __future__ import annotations

import atexit
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any

from gossipd.script.hooks.compiler import watching_classes
from gossipd.script.hooks.optimizers import weights_in
from gossipd.script.model.fingerprint import Fingerprint, have_equal_values
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.processes.ranks import Ranks
from gossipd.script.protocol import Message
from gossipd.script.terminal import say

SCORES_OTHER_WEIGHTS = (
    "WARNING: evaluate {}, such as a moving average (EMA) of this owner's own. So its scores are"
    " NOT those of the joint model: they are not recorded, and do not count for `best`. Score the"
    " model as it is, or pass the averaged module to attach as shared=[average], and call that"
    " (gossipd manual scripts)"
)
SWAPS = "loads other weights into the model"
CALLS_COPY = "calls a copy of the model that has other weights"
CHANGED_AFTER_END = (
    "the weights were changed after the run's end, as by loading a moving average (EMA) or a"
    " checkpoint. A model that this script has saved since is NOT the joint one. Save before that"
    " change, or use gossipctl model export"
)

# The final model of this process's last run, until the script attaches again or trains on.
_checked_at_exit = Fingerprint()


def fingerprint_of(trained: TrainedModel, optimizers: Iterable[Any]) -> Fingerprint:
    """Leave out what no optimizer trains: a script updates an attached average, or its buffers,
    whenever it likes."""
    weights = trained.exchanged_parameters()
    optimized_ids = weights_in(optimizers)
    optimized = [weight for weight in weights if id(weight) in optimized_ids]
    return Fingerprint(optimized or weights)


class ScoreCheck:
    """Withholds the scores of an `evaluate` that scores other weights than it was called for."""

    def __init__(self, trained: TrainedModel) -> None:
        self._trained = trained
        self._has_warned = False
        self._calls_model = True  # false once an evaluation has called none of the models

    def checked(self, evaluate: Callable[[], Message], expected: Fingerprint) -> Message:
        """Return the answer of `evaluate`, or one without scores if they are of other weights.

        A model passes if one of its calls begins with the `expected` weights. Later ones may not:
        a call may itself change weights, as that of an embedding with `max_norm` does. An
        evaluation without a call must have these weights wherever it uses them, and at its end.
        """
        models = self._trained.modules
        expected.follow_layers(models, accepted=self._trained.exchanged())
        called: dict[int, Any] = {}  # the modules of the models' classes, by id
        has_passed: dict[int, bool] = {}  # for each model that was called, by id

        def on_call(module: Any) -> None:
            called[id(module)] = module
            if module in models and not has_passed.get(id(module)):
                has_passed[id(module)] = expected.matches()

        uses: list[bool] = []  # whether each checked use of a weight had the expected ones
        watching: AbstractContextManager[None] = nullcontext()
        if not self._calls_model:
            from gossipd.script.hooks.weight_uses import watching_uses

            weights = self._trained.exchanged_parameters()
            watching = watching_uses(weights, lambda: uses.append(expected.matches()))
        with watching_classes(models, on_call), watching:
            answer = evaluate()
        has_own_weights = all(has_passed.values() or [*uses, expected.matches()])
        may_repeat = self._calls_model and bool(self._trained.exchanged())
        # All processes decide alike, because `evaluate` is a collective operation.
        if may_repeat and self._trained.ranks.all(has_own_weights and not has_passed):
            self._calls_model = False
            return self.checked(evaluate, expected)
        if not has_own_weights:
            return self._withhold(SWAPS)
        if _calls_only_copy(list(called.values()), models):
            return self._withhold(CALLS_COPY)
        return answer

    def _withhold(self, finding: str) -> Message:
        if not self._has_warned:
            self._has_warned = True
            say(SCORES_OTHER_WEIGHTS.format(finding))
        return {"figures": {}, "other_weights": True}


def _calls_only_copy(called: list[Any], models: list[Any]) -> bool:
    """Whether no part of the models was called, but a module of their shapes with other values."""
    own_ids = {id(part) for model in models for part in model.modules()}
    if any(id(module) in own_ids for module in called):
        return False
    return any(
        has_same_shapes(module, model)
        and not have_equal_values(module.parameters(), model.parameters())
        for module in called
        for model in models
    )


def has_same_shapes(module: Any, other: Any) -> bool:
    """Whether two torch modules have parameters of the same shapes, in the same order."""
    shapes = [weight.shape for weight in module.parameters()]
    return shapes == [weight.shape for weight in other.parameters()]


class FinalModel:
    """The joint model that a script has after its run: the last one, or the best one."""

    def __init__(
        self,
        trained: TrainedModel,
        optimizers: Iterable[Any],
        ranks: Ranks,
        reload: Callable[[], None] | None = None,
    ) -> None:
        """The script has the model now. `reload` loads it again, and is kept until `restore`."""
        self.fingerprint = fingerprint_of(trained, optimizers)
        self.fingerprint.release(trained.modules)
        self._restoring = None
        if reload is not None:
            self._restoring = (reload, ranks, Fingerprint(trained.exchanged()))

    def restore(self) -> bool:
        """Load the model again if its weights or buffers have changed, and return whether they had.
        Only the first call does that. All processes call this."""
        if self._restoring is None:
            return False
        reload, ranks, whole = self._restoring
        self._restoring = None
        if ranks.all(whole.matches()):
            return False
        reload()
        return True


def check_at_exit(final: FinalModel | None) -> None:
    """Choose the model that the script should still have when it exits."""
    global _checked_at_exit
    _checked_at_exit = Fingerprint() if final is None else final.fingerprint


@atexit.register
def warn_if_changed() -> None:
    """Tell the owner if the script no longer has the final model."""
    with suppress(RuntimeError):  # a GPU that has failed cannot be read
        if not _checked_at_exit.matches():
            say(CHANGED_AFTER_END)
