"""Makes a trainer of MONAI or Ignite a gossipd peer.

    SupervisedTrainer(…, train_handlers=[GossipHandler()])    # MONAI
    GossipHandler(model, optimizer).attach(trainer)           # any engine of Ignite

At the leader, the trainer's epochs set the run's length. MONAI's LrScheduleHandler follows the
run's progress, and the trainer's `run()` returns with the final joint model
(`gossipd.trainers.run`).

For each event, this handler runs before all other handlers. So after the last iteration, the last
epoch or the whole run, the other handlers validate and save the joint model.
"""

from __future__ import annotations

import contextlib
import inspect
import math
from collections.abc import Mapping
from typing import Any

from ignite.engine import Events
from ignite.handlers import ParamScheduler

from gossipd.peer import Peer
from gossipd.script.terminal import say
from gossipd.trainers.checkpoints import attach_trainer
from gossipd.trainers.run import (
    NOT_JOINT,
    proposed_steps,
    return_with_joint_model,
    tell_run_length,
    wait_for_joint_model,
)
from gossipd.trainers.schedules import Schedule, can_follow


class GossipHandler:
    """Attaches the model to the daemon when the first epoch begins. By then, other handlers have
    loaded their checkpoints.
    """

    def __init__(self, model: Any = None, optimizer: Any = None, **options: Any) -> None:
        """The arguments are as for `gossipd.attach`. MONAI's SupervisedTrainer knows its model and
        optimizer, so they can be left out. If another engine accumulates gradients, pass the number
        of optimizer steps as `steps`.
        """
        self.peer: Peer | None = None
        self._model = model
        self._optimizer = optimizer
        self._options = options
        self._wanted_steps = 0  # the trainer's optimizer steps; 0 if its data have no length
        self._iterations = 0  # the trainer's iterations, before `_raise_limits` added any
        # Each learning rate scheduler that follows the run, in a wrapper that can move it to any
        # step, and whether it counts epochs instead of iterations.
        self._schedules: list[tuple[Schedule, bool]] = []
        self._has_begun = False  # whether `_begin` has attached in this `run()` of the trainer

    def attach(self, engine: Any) -> None:
        """Add this handler to a trainer."""
        for event, handler in (
            (Events.STARTED, self._on_start),
            (Events.EPOCH_STARTED, self._begin),
            (Events.ITERATION_STARTED, self._follow_run),
            (Events.ITERATION_COMPLETED, self._after_iteration),
            (Events.EPOCH_COMPLETED, self._after_epoch),
            (Events.TERMINATE, self._wait_for_joint_model),
            (Events.COMPLETED, self._on_end),
            (Events.EXCEPTION_RAISED, self._on_exception),
        ):
            engine.add_event_handler(event, handler)
            # Ignite has appended the handler, but it has to run first.
            handlers = _handlers(engine)[event]
            handlers.insert(0, handlers.pop())

    def _on_start(self, engine: Any) -> None:
        """Reset the state, because a trainer may run several times."""
        self._has_begun = False
        self._schedules = []
        # The script has added all its handlers by now, and this one has to run after them.
        if engine.has_event_handler(self._on_return, Events.COMPLETED):
            engine.remove_event_handler(self._on_return, Events.COMPLETED)
        engine.add_event_handler(Events.COMPLETED, self._on_return)

    def _begin(self, engine: Any) -> None:
        """Attach to the daemon, and wait until the first round begins."""
        if self._has_begun:
            return
        model = getattr(engine, "network", None) if self._model is None else self._model
        optimizer = self._optimizer or getattr(engine, "optimizer", None)
        if model is None or optimizer is None:
            raise TypeError(
                f"this {type(engine).__name__} does not say what it trains: add"
                " GossipHandler(model, optimizer) to the trainer"
            )
        self._iterations = _wanted_iterations(engine.state)
        self._wanted_steps = _optimizer_steps(engine, self._iterations)
        self._has_begun = True
        resumed_at = _optimizer_steps(engine, engine.state.iteration)
        defaults: dict[str, Any] = _sizes(engine)
        if "steps" not in self._options:
            # Propose the trainer's remaining steps as the run's length. `proposed_steps` would take
            # a thousand epochs to mean "no limit", but segmentation models are often really trained
            # that long. `epochs=0` turns that rule off.
            defaults["steps"] = proposed_steps(
                self._wanted_steps, resumed_at=resumed_at, epochs=0, callback="GossipHandler"
            )
        # Ignite's checkpoints cannot have the run's key: an engine that expected it would refuse
        # those without it.
        options = defaults | self._options | {"optimizer": optimizer}
        peer, _ = attach_trainer(model, options, resumed_at=resumed_at)
        self.peer = peer
        # This call counts no step. It tells the peer that `step` follows each optimizer step. Then
        # even the first exchange is left to `step`, which brings the batch's loss.
        peer.step()
        if peer.is_in_job or peer.finished:  # it does not train alone
            wanted_steps = self._options.get("steps", self._wanted_steps)
            tell_run_length(
                peer, wanted_steps=wanted_steps, resumed_at=resumed_at, remedy="raise max_epochs"
            )
        if peer.finished:
            engine.terminate()
        elif peer.is_in_job:
            self._find_schedules(engine)

    def _find_schedules(self, engine: Any) -> None:
        """Take control of the learning rate schedulers among the trainer's handlers, so that they
        follow the run's progress. Warn about each scheduler that cannot follow it.
        """
        for entry in (entry for entries in _handlers(engine).values() for entry in entries):
            # An entry is (handler, args, kwargs). MONAI's LrScheduleHandler is recognized by its
            # attributes `lr_scheduler` and `epoch_level`.
            handler = inspect.unwrap(entry[0])
            scheduler = getattr(handler, "lr_scheduler", handler)
            if hasattr(handler, "epoch_level") and can_follow(scheduler) and self._wanted_steps:
                self._schedules.append((Schedule(scheduler), handler.epoch_level))
            # Other handlers are schedulers too if they wrap one, or are one of Ignite's own.
            elif scheduler is not handler or isinstance(handler, ParamScheduler):
                say(f"{type(scheduler).__name__} follows this trainer alone, not the run")

    def _follow_run(self, engine: Any) -> None:
        """Set the learning rates for the run's current progress. The trainer's own schedule is
        stretched to the run's length.
        """
        if self.peer is None or not self.peer.is_in_job:
            return
        # The run's progress in the trainer's iterations: halfway through the run, half of them.
        done = self.peer.steps_done * self._iterations // self.peer.steps
        for schedule, counts_epochs in self._schedules:
            schedule.move_to(done // engine.state.epoch_length if counts_epochs else done)

    def _after_iteration(self, engine: Any) -> None:
        """Report the loss. If the run has ended, end only the epoch, so that the handlers of its
        end still run; `_after_epoch` then stops the trainer.
        """
        assert self.peer is not None
        self.peer.step(loss=_loss(engine.state.output))
        # Rounds by the clock may need more steps than the trainer's limits allow.
        if self.peer.round_s and self.peer.is_in_job:
            _raise_limits(engine.state)
        # This was the trainer's last iteration, but other peers may still train.
        if engine.state.iteration == _wanted_iterations(engine.state):
            self._wait_for_joint_model(engine)
        if self.peer.finished:
            engine.terminate_epoch()

    def _after_epoch(self, engine: Any) -> None:
        assert self.peer is not None
        if engine.state.epoch == engine.state.max_epochs:
            self._wait_for_joint_model(engine)
        if self.peer.finished:
            engine.terminate()

    def _wait_for_joint_model(self, engine: Any) -> None:
        """Train no further, and block until the run has ended and the model is the joint one. This
        also handles TERMINATE, with which a handler such as EarlyStopping ends the trainer early.
        """
        if self.peer is not None:
            wait_for_joint_model(self.peer)

    def _on_end(self, engine: Any) -> None:
        """Take the joint model. Attach first if necessary: a trainer that is resumed after its last
        epoch does not begin to train."""
        self._begin(engine)
        self._wait_for_joint_model(engine)
        if self.peer is not None and self.peer.finished:
            say(
                "the final checkpoint (save_final, Events.COMPLETED) is the joint model. Earlier"
                " ones, such as the best by a metric, may be this owner's own"
            )

    def _on_return(self, engine: Any) -> None:
        return_with_joint_model(self.peer, suspect="another handler")

    def _on_exception(self, engine: Any, error: BaseException) -> None:
        """Leave the run, also if the process lives on, as a notebook's does after Ctrl-C."""
        if self.peer is not None and self.peer.is_in_job:
            self.peer.close()
            say(f"training was interrupted: {NOT_JOINT}")
        # If this is the only handler, raise the error, as Ignite does without any handler.
        if len(_handlers(engine)[Events.EXCEPTION_RAISED]) == 1:
            raise error


def _handlers(engine: Any) -> dict[Any, list[Any]]:
    """Return each event's handlers with their arguments. Ignite documents no way to see or order
    them."""
    handlers: dict[Any, list[Any]] = engine._event_handlers  # noqa: SLF001
    return handlers


def _wanted_iterations(state: Any) -> int:
    """Return the number of iterations that the trainer wants; 0 if the data have no length."""
    return getattr(state, "max_iters", 0) or (state.max_epochs or 0) * (state.epoch_length or 0)


def _raise_limits(state: Any) -> None:
    """Raise the trainer's limits when it reaches them, so that only the run's end stops it."""
    if state.epoch == state.max_epochs:
        state.max_epochs += 1
    if state.iteration == getattr(state, "max_iters", None):
        state.max_iters += 1


def _optimizer_steps(engine: Any, iterations: int) -> int:
    """Return the number of optimizer steps in `iterations` iterations, with gradient accumulation.
    MONAI also takes a step at the end of each epoch.
    """
    batches_per_step: int = getattr(engine, "accumulation_steps", 1)
    # Without a known length, count each step as an epoch. That gives a plain division.
    epoch_length: int = engine.state.epoch_length or batches_per_step
    return (
        iterations // epoch_length * math.ceil(epoch_length / batches_per_step)
        + iterations % epoch_length // batches_per_step
    )


def _sizes(engine: Any) -> dict[str, int]:
    """Return two arguments for `gossipd.attach`:
    - `batch_size`: the records in one optimizer step, over all processes of torch.distributed; 0 if
      that is unknown;
    - `found_samples`: the number of training records; left out if it is unknown.
    """
    loader = engine.state.dataloader
    batch = (getattr(loader, "batch_size", None) or 0) * getattr(engine, "accumulation_steps", 1)
    sizes = {"batch_size": batch * getattr(getattr(loader, "sampler", None), "num_replicas", 1)}
    with contextlib.suppress(AttributeError, TypeError):
        sizes["found_samples"] = len(loader.dataset)
    return sizes


def _loss(output: Any) -> Any:
    """Extract the loss from an iteration's output: the output itself if it is one number, or its
    entry "loss". MONAI's output may be a list that repeats the loss for each record of the batch.
    """
    if isinstance(output, list) and output and isinstance(output[0], Mapping):
        output = output[0]
    loss = output.get("loss") if isinstance(output, Mapping) else output
    is_number = hasattr(loss, "__float__") and math.prod(getattr(loss, "shape", ())) == 1
    return loss if is_number else None
