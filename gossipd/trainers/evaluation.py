"""Scores a Trainer's model by its own evaluation, for the laboratory and for the option `best`.

The Trainer's callbacks are switched off meanwhile, so these evaluations neither save a checkpoint
nor count for early stopping. They also stay out of the Trainer's logs: some are of an unmixed model
or of an earlier one, so they would falsify its curves.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterator, Mapping, Sized
from contextlib import contextmanager
from numbers import Real
from typing import Any

from gossipd.client import laboratory_folder
from gossipd.script.metrics.best_model import RECORDS

Evaluate = Callable[[], dict[str, float]]
SPEEDS = ("runtime", "per_second", "preparation_time", "compilation_time")


def with_plain_best(options: Mapping[str, Any], prefix: str) -> dict[str, Any]:
    """Return a callback's options, with `best` named as the functions here name their metrics."""
    best = options.get("best")
    if not isinstance(best, str) or "evaluate" in options:
        return dict(options)
    return {**options, "best": re.sub(f"^([+-]?){prefix}", r"\1", best)}


def running_trainer(state: Any) -> Any:
    """Find Hugging Face's Trainer with this state on the call stack, or return None. A callback
    gets no reference to it."""
    # A list of frames would include this one, and that cycle would keep the Trainer alive.
    frame = inspect.currentframe()
    while frame is not None and (frame := frame.f_back) is not None:
        caller = frame.f_locals.get("self")
        if getattr(caller, "state", None) is state:
            return caller
    return None


def of_transformers(state: Any, *, for_best: bool = False) -> Evaluate | None:
    """Return `evaluate` for the running Trainer with this state. `for_best` adds the records.

    Returns None if nothing needs it, or if the Trainer has no evaluation set."""
    if laboratory_folder() is None and not for_best:
        return None
    trainer = running_trainer(state)
    if trainer is None or trainer.eval_dataset is None:
        return None

    def evaluate() -> dict[str, float]:
        control = dict(vars(trainer.control))
        log_length = len(state.log_history)
        with _without_callbacks(trainer.callback_handler):
            metrics = trainer.evaluate()
        del state.log_history[log_length:]
        vars(trainer.control).update(control)
        names = [name for name in metrics if name.startswith("eval_") and not name.endswith(SPEEDS)]
        records = _transformers_records(trainer) if for_best else {}
        return records | _renamed({name: metrics[name] for name in names}, "eval_")

    return evaluate


def _transformers_records(trainer: Any) -> dict[str, float]:
    """Count the evaluation set. Of several, it is unknown which one a metric is about."""
    data = trainer.eval_dataset
    is_countable = isinstance(data, Sized) and not isinstance(data, Mapping)
    return {RECORDS: len(data)} if is_countable else {}


def of_lightning(trainer: Any, *, for_best: bool = False) -> Evaluate | None:
    """Return `evaluate` for a Trainer within `fit`. `for_best` adds the records.

    Returns None if nothing needs it, or if the Trainer does not validate."""
    if (laboratory_folder() is None and not for_best) or not trainer.enable_validation:
        return None

    def evaluate() -> dict[str, float]:
        with _validating_unlogged(trainer), _without_callbacks(trainer):
            by_loader = trainer.fit_loop.epoch_loop.val_loop.run()
        metrics = {name: float(value) for logged in by_loader for name, value in logged.items()}
        records = _lightning_records(trainer) if for_best else {}
        return records | _renamed(metrics, "val_")

    return evaluate


@contextmanager
def _validating_unlogged(trainer: Any) -> Iterator[None]:
    """Put Lightning's Trainer into its validation stage, and undo what a validation records."""
    stage = trainer.state.stage
    validated_at = getattr(trainer, "_last_val_time", None)  # for a `val_check_interval` in time
    # Lightning expects to validate only between batches, and resets the batch's logging state.
    # This call may come within a batch, so the validation gets a copy of that state.
    connector = trainer._logger_connector  # noqa: SLF001
    logging_state = vars(connector)
    saved_logging_state = dict(logging_state)
    connector.reset_metrics()  # new dictionaries, so that the saved ones stay as they are
    # The loggers stay in place, because a module may use `self.logger`.
    connector.log_metrics = lambda *_, **__: None
    trainer.validating = True
    try:
        yield
    finally:
        trainer.state.stage = stage
        trainer._last_val_time = validated_at  # noqa: SLF001
        logging_state.clear()
        logging_state.update(saved_logging_state)


def _lightning_records(trainer: Any) -> dict[str, float]:
    """Count the records of a single validation loader, within `limit_val_batches`."""
    loader = trainer.val_dataloaders
    if isinstance(loader, list | tuple) and len(loader) == 1:
        loader = loader[0]
    sampler = getattr(loader, "sampler", None)  # under DDP, it has this process's records
    if not isinstance(sampler, Sized) or not getattr(loader, "batch_size", None):
        return {}
    records = min(len(sampler), trainer.num_val_batches[0] * loader.batch_size)
    return {RECORDS: records * getattr(sampler, "num_replicas", 1)}


@contextmanager
def _without_callbacks(holder: Any) -> Iterator[None]:
    callbacks = holder.callbacks
    holder.callbacks = []
    try:
        yield
    finally:
        holder.callbacks = callbacks


def _renamed(metrics: Mapping[str, Any], prefix: str) -> dict[str, float]:
    """Return the numbers, without `prefix` in their names. "val_acc" then displaces "acc"."""
    numbers = {name: float(value) for name, value in metrics.items() if isinstance(value, Real)}
    return {
        name.removeprefix(prefix): value
        for name, value in numbers.items()
        if prefix + name not in numbers
    }
