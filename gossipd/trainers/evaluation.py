"""Lets the laboratory score a Trainer's model by the Trainer's own evaluation.

The Trainer's callbacks are switched off meanwhile, so these evaluations neither save a checkpoint
nor count for early stopping.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from numbers import Real
from typing import Any

from gossipd.client import laboratory_folder

Evaluate = Callable[[], dict[str, float]]
SPEEDS = ("runtime", "per_second", "preparation_time", "compilation_time")


def of_transformers(state: Any) -> Evaluate | None:
    """Return `evaluate` for the running Trainer with this state.

    Returns None outside the laboratory, or if the Trainer has no evaluation set."""
    if laboratory_folder() is None:
        return None
    # A callback gets no reference to its Trainer, so search the call stack for it.
    callers = (caller.frame.f_locals.get("self") for caller in inspect.stack(context=0))
    trainer = next((caller for caller in callers if getattr(caller, "state", None) is state), None)
    if trainer is None or trainer.eval_dataset is None:
        return None

    def evaluate() -> dict[str, float]:
        control = dict(vars(trainer.control))
        with _without_callbacks(trainer.callback_handler):
            metrics = trainer.evaluate()
        vars(trainer.control).update(control)
        names = [name for name in metrics if name.startswith("eval_") and not name.endswith(SPEEDS)]
        return _renamed({name: metrics[name] for name in names}, "eval_")

    return evaluate


def of_lightning(trainer: Any) -> Evaluate | None:
    """Return `evaluate` for a Trainer within `fit`.

    Returns None outside the laboratory, or if the Trainer does not validate."""
    if laboratory_folder() is None or not trainer.enable_validation:
        return None

    def evaluate() -> dict[str, float]:
        stage = trainer.state.stage
        # Lightning expects to validate only between batches, and resets the batch's logging state.
        # This call may come within a batch, so restore that state afterwards.
        logging_state = vars(trainer._logger_connector)  # noqa: SLF001
        saved_logging_state = dict(logging_state)
        trainer.validating = True
        try:
            with _without_callbacks(trainer):
                by_loader = trainer.fit_loop.epoch_loop.val_loop.run()
        finally:
            trainer.state.stage = stage
            logging_state.update(saved_logging_state)
        metrics = {name: float(value) for logged in by_loader for name, value in logged.items()}
        return _renamed(metrics, "val_")

    return evaluate


@contextmanager
def _without_callbacks(holder: Any) -> Iterator[None]:
    callbacks = holder.callbacks
    holder.callbacks = []
    try:
        yield
    finally:
        holder.callbacks = callbacks


def _renamed(metrics: Mapping[str, Any], prefix: str) -> dict[str, float]:
    numbers = {name: value for name, value in metrics.items() if isinstance(value, Real)}
    return {name.removeprefix(prefix): float(value) for name, value in numbers.items()}
