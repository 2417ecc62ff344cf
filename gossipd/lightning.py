"""Makes a Lightning Trainer a gossipd peer: `Trainer(…, callbacks=[GossipCallback()])`.

At the leader, the Trainer's epochs or `max_steps` set the run's length. With `max_epochs=-1`, the
job sets it. The Trainer's schedulers follow the run's progress, and `fit()` returns with the final
joint model (`gossipd.trainers.run`).
"""

from __future__ import annotations

import contextlib
import importlib
import math
from collections.abc import Mapping, Sized
from typing import TYPE_CHECKING, Any

import torch

from gossipd.installing import install_command
from gossipd.peer import Peer
from gossipd.script.terminal import say
from gossipd.script.turns.joint_model import has_same_shapes
from gossipd.trainers import evaluation, pruning
from gossipd.trainers.checkpoints import RUN_KEY, attach_trainer
from gossipd.trainers.run import (
    NOT_JOINT,
    proposed_steps,
    return_with_joint_model,
    tell_of_best,
    tell_run_length,
    wait_for_joint_model,
)
from gossipd.trainers.schedules import Schedule, can_follow

# Marks a checkpoint of a Trainer whose max_epochs or max_steps `_raise_limits` may have raised.
RAISED_LIMITS_KEY = "gossipd_by_clock"
HAS_OWN_COPY = (
    "{} keeps a copy of the model, which is not exchanged and differs between owners. The Trainer's"
    " checkpoints and validations may have that copy, but fit returns with the joint model"
)


def _callback_of_both_packages() -> type:
    """Return a base class for the callback. Lightning can be installed under two names, and each
    name's Trainer accepts only subclasses of its own Callback.
    """
    bases = []
    for name in ("lightning.pytorch", "pytorch_lightning"):
        with contextlib.suppress(ModuleNotFoundError):
            bases.append(importlib.import_module(name).Callback)
    if not bases:
        raise ModuleNotFoundError(f"Lightning is missing: {install_command('lightning')}")
    return type("Callback", tuple(dict.fromkeys(bases)), {"__module__": __name__})


if TYPE_CHECKING:
    from lightning.pytorch import Callback
else:
    Callback = _callback_of_both_packages()


class GossipCallback(Callback):
    """Attaches the LightningModule when training begins."""

    def __init__(self, **options: Any) -> None:
        """`options` are passed on to `gossipd.attach`."""
        self.peer: Peer | None = None
        self._options = evaluation.with_plain_best(options, "val_")
        # How many optimizer steps the Trainer would take without gossipd; 0 if it has no limit.
        self._wanted_step_count = 0
        # Each learning rate scheduler that follows the run, in a wrapper that can move it to any
        # step, and Lightning's configuration of it.
        self._schedules: list[tuple[Schedule, Any]] = []
        self._has_begun = False  # whether `on_train_start` has run in this `fit()`
        # The Trainer's original max_epochs and max_steps; None until `_raise_limits` raises them.
        self._original_limits: tuple[int | None, int] | None = None
        # Whether the final joint model arrived in `on_train_batch_end`, so that a checkpoint at the
        # end of that epoch has it.
        self._ends_in_batch = False
        # By the path and score of each ModelCheckpoint's best file: whether it has a joint model.
        self._is_joint_at: dict[tuple[str, float], bool] = {}
        self._run_key = ""  # of the run that has trained the Trainer's state; '' if it is unknown
        self._copying_callbacks = ""  # the names of other callbacks with a copy of the model

    def on_fit_start(self, trainer: Any, pl_module: Any) -> None:
        """Reset the state, because a Trainer may fit several times."""
        self._has_begun = False
        self._ends_in_batch = False
        self._schedules = []

    def on_train_start(self, trainer: Any, pl_module: Any) -> None:
        """Attach to the daemon, and wait until the first round begins."""
        limits = self._original_limits or (trainer.max_epochs, trainer.max_steps)
        self._wanted_step_count = _wanted_steps(trainer, *limits)
        self._has_begun = True
        # A resumed Trainer has best checkpoints already. They are not known to be joint.
        self._is_joint_at = dict.fromkeys(_best_checkpoints(trainer), False)
        # `global_step` counts the steps of all optimizers; gossipd counts those of one optimizer.
        resumed_at = trainer.global_step // max(1, len(trainer.optimizers))
        defaults = _attach_defaults(trainer, pl_module)
        for_best = bool(self._options.get("best"))
        defaults["evaluate"] = evaluation.of_lightning(trainer, for_best=for_best)
        if "steps" not in self._options and not trainer.fast_dev_run:
            # A very large number of steps or epochs means "no limit", and proposes no run length.
            epochs = self._wanted_step_count / _epoch_steps(trainer)
            defaults["steps"] = proposed_steps(
                self._wanted_step_count, resumed_at=resumed_at, epochs=epochs
            )
        pruning.add_masks(pruning.pruning_callbacks(trainer))
        peer, self._run_key = attach_trainer(
            pl_module, defaults | self._options, resumed_at=resumed_at, resumed_key=self._run_key
        )
        self.peer = peer
        # This call counts no step. It tells the peer that `step` follows each optimizer step. Then
        # even the first exchange is left to `step`, which brings the batch's loss.
        peer.step()
        if peer.is_in_job or peer.finished:  # it does not train alone
            # `{}` gets the needed steps. Lightning stops at whichever limit comes first, so the
            # advice names both.
            remedy = "set max_steps={} and max_epochs=-1"
            tell_run_length(
                peer, wanted_steps=self._wanted_step_count, resumed_at=resumed_at, remedy=remedy
            )
            self._copying_callbacks = ", ".join(_callbacks_with_copy(trainer, pl_module))
            if self._copying_callbacks:
                say(HAS_OWN_COPY.format(self._copying_callbacks))
        if peer.finished:
            _stop(trainer)
        for config in trainer.lr_scheduler_configs if peer.is_in_job else ():
            if can_follow(config.scheduler) and pl_module.automatic_optimization:
                self._schedules.append((Schedule(config.scheduler), config))
            else:
                say(f"{type(config.scheduler).__name__} follows this Trainer alone, not the run")

    def on_train_batch_start(
        self, trainer: Any, pl_module: Any, batch: Any, batch_idx: int
    ) -> None:
        """Set the learning rates for the run's current progress. The Trainer's own schedule is
        stretched to the run's length.
        """
        if self.peer is None or not self.peer.is_in_job:
            return
        # For example, halfway through the run, a Trainer that wants 1,000 steps is at step 500 of
        # its schedule.
        steps = (
            self.peer.steps_done * (self._wanted_step_count or self.peer.steps) // self.peer.steps
        )
        for schedule, config in self._schedules:
            position = steps if config.interval == "step" else steps // _epoch_steps(trainer)
            schedule.move_to(int(position) // config.frequency)

    def on_train_batch_end(
        self, trainer: Any, pl_module: Any, outputs: Any, batch: Any, batch_idx: int
    ) -> None:
        """Report the batch's loss. After the last batch, wait for the joint model, so that the
        Trainer validates and saves that model.
        """
        assert self.peer is not None
        loss = outputs.get("loss") if isinstance(outputs, Mapping) else outputs
        if loss is not None and pl_module.automatic_optimization:
            loss = loss * trainer.accumulate_grad_batches  # Lightning has divided it by this
        self.peer.step(loss=loss)
        # Rounds by the clock may need more steps than the Trainer's limits allow.
        if self.peer.round_s and self.peer.is_in_job and not trainer.fast_dev_run:
            self._raise_limits(trainer, trainer.current_epoch, trainer.global_step)
        is_last_epoch = trainer.current_epoch + 1 == trainer.max_epochs
        has_reached_max_steps = 0 <= trainer.max_steps <= trainer.global_step  # -1 is no limit
        if has_reached_max_steps or (is_last_epoch and trainer.is_last_batch):
            wait_for_joint_model(self.peer)
        if self.peer.finished:
            self._ends_in_batch = True
            _stop(trainer)

    def on_save_checkpoint(self, trainer: Any, pl_module: Any, checkpoint: dict[str, Any]) -> None:
        """Note the checkpoint's run, and whether it may lie beyond the Trainer's own limits.
        Remember whether a new best one has a joint model."""
        checkpoint[RUN_KEY] = self._run_key
        # A callback with a copy of the model may save that in place of the module's weights.
        is_joint = self.peer is not None and not self._copying_callbacks and self.peer.is_joint
        for best in _best_checkpoints(trainer):
            self._is_joint_at.setdefault(best, is_joint)
        if self._original_limits is not None:
            checkpoint[RAISED_LIMITS_KEY] = True

    def on_load_checkpoint(self, trainer: Any, pl_module: Any, checkpoint: dict[str, Any]) -> None:
        """Read the checkpoint's run. Raise the limits again, or Lightning would refuse to resume
        beyond them."""
        self._run_key = checkpoint.get(RUN_KEY, "")
        if checkpoint.get(RAISED_LIMITS_KEY):
            self._raise_limits(trainer, checkpoint["epoch"], checkpoint["global_step"])

    def _raise_limits(self, trainer: Any, epoch: int, step: int) -> None:
        """Allow one more epoch or step if the Trainer has reached a limit, so that only the run's
        end stops it. `epoch` is the current epoch, from 0, and `step` is the number of steps done.
        """
        if self._original_limits is None:
            self._original_limits = (trainer.max_epochs, trainer.max_steps)
        if 0 < (trainer.max_epochs or 0) <= epoch + 1:
            trainer.fit_loop.max_epochs = epoch + 2
        if 0 <= trainer.max_steps <= step:
            trainer.fit_loop.epoch_loop.max_steps = step + 1

    def on_validation_end(self, trainer: Any, pl_module: Any) -> None:
        """Report what the module has logged."""
        if self.peer is not None and not trainer.sanity_checking:
            self.peer.report(**trainer.callback_metrics)

    def on_train_end(self, trainer: Any, pl_module: Any) -> None:
        """Wait for the joint model, because a callback such as EarlyStopping may have ended the
        Trainer before the run. Then tell the owner which checkpoints may lack that model.
        """
        if self.peer is None:
            return
        wait_for_joint_model(self.peer)
        # Without a finished run there is no final joint model, and so no advice.
        savers = trainer.checkpoint_callbacks if self.peer.finished else []
        for path, score in _best_checkpoints(trainer) if savers else ():
            tell_of_best(path, is_joint=self._is_joint_at.get((path, score), False))
        # A ModelCheckpoint is sure to have the joint model only if it saves every epoch, and the
        # model has arrived before the last epoch's end.
        is_older = any(not self._ends_in_batch or not _saves_last_epoch(one) for one in savers)
        if is_older and not self._copying_callbacks:  # these would change a new checkpoint too
            load = "callback.peer.load_best() and " if self._options.get("best") else ""
            say(
                "the module has the joint model, but ModelCheckpoint's files may be older ones of"
                f" this owner: call {load}trainer.save_checkpoint(…) after fit"
            )

    def on_fit_end(self, trainer: Any, pl_module: Any) -> None:
        """Attach if that has not happened: a Trainer that is resumed after its last epoch does not
        begin to train. Then undo what other callbacks have done to the joint model."""
        if not self._has_begun and trainer.global_step:
            self.on_train_start(trainer, pl_module)
            self.on_train_end(trainer, pl_module)
        if (callbacks := pruning.pruning_callbacks(trainer)) and self.peer and self.peer.finished:
            pruning.return_pruned(self.peer, pl_module, callbacks)
        else:
            suspect = self._copying_callbacks or "another callback"
            return_with_joint_model(self.peer, suspect=suspect)

    def on_exception(self, trainer: Any, pl_module: Any, exception: BaseException) -> None:
        """Leave the run, also if the process lives on, as a notebook's does after Ctrl-C."""
        if self.peer is not None and self.peer.is_in_job:
            self.peer.close()
            say(f"training was interrupted: {NOT_JOINT}")


def _attach_defaults(trainer: Any, pl_module: Any) -> dict[str, Any]:
    """Read arguments for `attach` from the Trainer.

    `found_samples` is the number of training records, or 1 if that is unknown. `batch_size` is the
    number of records in one optimizer step, over all processes of torch.distributed.
    """
    data = getattr(trainer.train_dataloader, "dataset", None)
    batch = getattr(trainer.train_dataloader, "batch_size", None) or 0
    tokenizers = (getattr(owner, "tokenizer", None) for owner in (pl_module, trainer.datamodule))
    return {
        "found_samples": len(data) if isinstance(data, Sized) else 1,
        "batch_size": batch * trainer.accumulate_grad_batches * trainer.world_size,
        "optimizer": trainer.optimizers,
        "tokenizer": next((tokenizer for tokenizer in tokenizers if tokenizer is not None), None),
    }


def _callbacks_with_copy(trainer: Any, pl_module: Any) -> list[str]:
    """Name the callbacks that hold another module of the same shapes, as weight averaging does."""
    return [
        type(callback).__name__
        for callback in trainer.callbacks
        if any(_is_copy(value, pl_module) for value in vars(callback).values())
    ]


def _is_copy(value: Any, pl_module: Any) -> bool:
    if not isinstance(value, torch.nn.Module) or not has_same_shapes(value, pl_module):
        return False
    return next(value.parameters()) is not next(pl_module.parameters())


def _epoch_steps(trainer: Any) -> float:
    """Return the optimizer steps in an epoch; infinity if the data have no length."""
    batches = trainer.num_training_batches
    if math.isinf(batches):
        return math.inf
    return max(1, math.ceil(batches / trainer.accumulate_grad_batches))


def _wanted_steps(trainer: Any, max_epochs: int | None, max_steps: int) -> int:
    """Return the optimizer steps that the Trainer wants; 0 if they have no end."""
    limits = [math.inf]
    if max_steps > 0:
        limits.append(max_steps // max(1, len(trainer.optimizers)))  # it counts all optimizers
    if max_epochs is not None and max_epochs > 0:
        limits.append(max_epochs * _epoch_steps(trainer))
    return 0 if math.isinf(min(limits)) else int(min(limits))


def _stop(trainer: Any) -> None:
    """Stop the Trainer, also before `min_epochs` and `min_steps`: further steps would change the
    joint model."""
    trainer.should_stop = True
    trainer.fit_loop.min_epochs = 0
    trainer.fit_loop.epoch_loop.min_steps = None


def _best_checkpoints(trainer: Any) -> list[tuple[str, float]]:
    """Return the path and score of each ModelCheckpoint's best file, which it may be saving now."""
    return [
        (saver.best_model_path, float(saver.best_model_score))
        for saver in trainer.checkpoint_callbacks
        if getattr(saver, "best_model_score", None) is not None
    ]


def _saves_last_epoch(saver: Any) -> bool:
    """Check whether a ModelCheckpoint saves after every epoch, regardless of any metric."""
    return getattr(saver, "monitor", "") is None and getattr(saver, "every_n_epochs", 0) == 1
