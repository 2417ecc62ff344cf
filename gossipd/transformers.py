"""Makes Hugging Face's Trainer a gossipd peer: `Trainer(…, callbacks=[GossipCallback()])`.

At the leader, the Trainer's epochs or `max_steps` set the run's length. The Trainer's schedule
follows the run's progress, and `train()` returns with the final joint model
(`gossipd.trainers.run`). With GOSSIPD_ALONE=1, the Trainer behaves as it would without the
callback.

With rounds by the clock, the Trainer must be able to go on beyond its own steps. But it fixes its
number of epochs before it tells a callback that training begins. So the callback raises `max_steps`
when the Trainer is built, and restores the value when training begins.
"""

from __future__ import annotations

import math
from collections.abc import Sized
from functools import partial
from typing import Any

import torch
from transformers import TrainerCallback, get_scheduler

from gossipd.client import locate
from gossipd.peer import Peer
from gossipd.script.processes.process_peers import is_alone
from gossipd.script.processes.ranks import current_ranks
from gossipd.script.runs.run_length import goes_by_clock
from gossipd.script.terminal import say
from gossipd.trainers import evaluation
from gossipd.trainers.checkpoints import RUN_KEY, attach_trainer
from gossipd.trainers.run import (
    ENDLESS_STEPS,
    proposed_steps,
    return_with_joint_model,
    tell_of_best,
    tell_run_length,
    wait_for_joint_model,
)
from gossipd.trainers.schedules import Schedule, can_follow

# The raised `max_steps`: ten million, or eleven days at ten steps a second. It is no larger because
# a subclass of Trainer may make a scheduler of this length, which may have to be stepped through.
MAX_STEPS_BY_CLOCK = 10 * ENDLESS_STEPS
MAY_END_EARLY = (
    "this Trainer stops after its own {} steps, perhaps long before the run, because it was built"
    " before it knew of the rounds by the clock. Start the script again now that the daemon has the"
    " job, with Trainer(…, callbacks=[GossipCallback()])"
)


class GossipCallback(TrainerCallback):
    """Attaches the Trainer's model when training begins, and reports each step to the peer.

    A callback sees the loss only in the Trainer's logs. So at the end of a turn, `on_step_end` asks
    the Trainer to log, and `on_log` reports that step, which triggers the exchange.
    """

    def __init__(self, **options: Any) -> None:
        """`options` are passed on to `gossipd.attach`."""
        self.peer: Peer | None = None
        self._options = evaluation.with_plain_best(options, "eval_")
        self._turn_loss_sum = 0.0  # the sum of the losses in the current turn
        self._turn_began_at = 0  # the Trainer's step at which that turn began
        self._logged_at = 0  # the Trainer's step at its last log of the loss
        self._exchanges_at_next_log = False
        self._is_in_network = False  # false if the script trains alone
        self._joint_steps: set[int] = set()  # the steps whose checkpoints have a joint model
        self._schedule: _RunSchedule | None = None
        # Whether `load_best_model_at_end` is switched off temporarily.
        self._is_load_best_disabled = False
        # The original `args.max_steps` while that argument is raised; else None.
        self._original_max_steps: int | None = None
        # Whether the Trainer has planned enough epochs to go on until the run ends.
        self._can_exceed_own_steps = False
        # Whether the script gave the Trainer a scheduler. It is set only if `max_steps` is raised.
        self._has_own_scheduler = False

    def on_init_end(self, args: Any, state: Any, control: Any, **context: Any) -> None:
        """Raise the Trainer's limit if the job's rounds go by the clock."""
        if self._options.get("alone") or is_alone() or args.max_steps >= MAX_STEPS_BY_CLOCK:
            return
        ranks = current_ranks()
        target = locate(data_dir=self._options.get("data_dir"))
        if ranks.share(ranks.is_first and goes_by_clock(target)):
            self._original_max_steps = args.max_steps
            self._has_own_scheduler = context.get("lr_scheduler") is not None
            args.max_steps = MAX_STEPS_BY_CLOCK

    def on_train_begin(self, args: Any, state: Any, control: Any, **context: Any) -> None:
        """Attach to the daemon, and wait for the first turn."""
        loader = context.get("train_dataloader")
        self._can_exceed_own_steps = state.max_steps >= ENDLESS_STEPS
        scheduled_steps = self._restore_max_steps(args, state, loader)
        defaults = self._attach_defaults(args, state, context)
        # The Trainer saves `stateful_callbacks` in each checkpoint, and has loaded it from there.
        peer, run_key = attach_trainer(
            context["model"],
            defaults | self._options,
            resumed_at=state.global_step,
            resumed_key=state.stateful_callbacks.get(RUN_KEY, ""),
        )
        self.peer = peer
        state.stateful_callbacks[RUN_KEY] = run_key
        # After a call of `step`, the peer leaves an exchange to the next such call. So call it now:
        # then even the first exchange waits until `on_log` has the turn's loss.
        peer.step()
        self._logged_at = self._turn_began_at = state.global_step
        self._turn_loss_sum = 0.0
        self._exchanges_at_next_log = False
        self._schedule = None
        self._joint_steps = set()
        self._is_in_network = peer.is_in_job or peer.finished
        control.should_training_stop = peer.finished
        if self._is_in_network:
            tell_run_length(peer, wanted_steps=state.max_steps, resumed_at=state.global_step)
        if not peer.is_in_job:
            return
        is_by_clock = bool(peer.round_s)
        if is_by_clock and not self._can_exceed_own_steps:
            say(MAY_END_EARLY.format(state.max_steps))
        if can_follow(scheduler := context.get("lr_scheduler")):
            self._schedule = _RunSchedule(scheduler, args, scheduled_steps)
        elif scheduler is not None:
            say(f"{type(scheduler).__name__} follows this Trainer alone, not the run")

    def _restore_max_steps(self, args: Any, state: Any, loader: Any) -> int:
        """Restore `max_steps` if `on_init_end` has raised it. Return the number of steps for which
        the scheduler was made: the Trainer made its scheduler for the raised value, but a script
        made its own for the original one.
        """
        scheduled_steps: int = state.max_steps
        if self._original_max_steps is not None:
            args.max_steps = self._original_max_steps
            self._original_max_steps = None
            _return_to_own_length(args, state, loader)
        if self._has_own_scheduler:
            scheduled_steps = state.max_steps
        return scheduled_steps

    def _attach_defaults(self, args: Any, state: Any, context: dict[str, Any]) -> dict[str, Any]:
        """Read arguments for `attach` from the Trainer. The user's options override them."""
        data = getattr(context.get("train_dataloader"), "dataset", None)
        # `found_samples` is the number of training records, or 1 if that is unknown.
        defaults: dict[str, Any] = {
            "found_samples": len(data) if isinstance(data, Sized) else 1,
            "batch_size": args.train_batch_size
            * args.gradient_accumulation_steps
            * args.world_size,
            "optimizer": context.get("optimizer"),
            "tokenizer": _tokenizer(context),
            "evaluate": evaluation.of_transformers(state, for_best=bool(self._options.get("best"))),
        }
        if "steps" not in self._options:
            epochs = state.num_train_epochs if isinstance(data, Sized) else 0
            defaults["steps"] = proposed_steps(
                state.max_steps, resumed_at=state.global_step, epochs=epochs
            )
        return defaults

    def on_step_begin(self, args: Any, state: Any, control: Any, **context: Any) -> None:
        """Set the learning rate for the run's current progress. If rounds go by the clock, also
        keep `max_steps` ahead of the Trainer.
        """
        if self.peer is None or not self.peer.is_in_job:
            return
        is_by_clock = bool(self.peer.round_s)
        if is_by_clock and self._can_exceed_own_steps:
            # The Trainer stops when a step reaches `max_steps`, so stay one beyond this step.
            state.max_steps = max(state.max_steps, state.global_step + 2)
        if self._schedule is not None:
            self._schedule.follow(self.peer)

    def on_pre_optimizer_step(self, args: Any, state: Any, control: Any, **context: Any) -> None:
        """Clear the gradients if the job is finished. The Trainer does a step even then, and
        without gradients that changes nothing."""
        if self.peer is not None and self.peer.finished:
            context["model"].zero_grad(set_to_none=True)

    def on_step_end(self, args: Any, state: Any, control: Any, **context: Any) -> None:
        """Report an optimizer step, or leave that to `on_log` if it ends a turn or the training."""
        assert self.peer is not None
        is_last = control.should_training_stop and self.peer.is_in_job
        self._exchanges_at_next_log = self.peer.has_done_turn() or is_last
        if self._exchanges_at_next_log:
            control.should_log = True
        else:
            self._step(args, control, loss=None)

    def on_log(self, args: Any, state: Any, control: Any, logs: Any = None, **context: Any) -> None:
        """Report the metrics that the Trainer logs. Its loss is the mean since the previous log."""
        figures = {name: value for name, value in (logs or {}).items() if _is_number(value)}
        loss = figures.pop("loss", None)
        if self.peer is None:
            return
        if "train_runtime" in figures:  # the Trainer's last log before it loads its best model
            self._disable_load_best(args)
            return
        self.peer.report(**figures)
        # The Trainer may log several times in a turn. Weight each logged mean by its steps, to get
        # the mean of the whole turn.
        if loss is not None:
            self._turn_loss_sum += loss * (state.global_step - self._logged_at)
            self._logged_at = state.global_step
        if self._exchanges_at_next_log and loss is not None:
            self._exchanges_at_next_log = False
            mean = self._turn_loss_sum / max(1, state.global_step - self._turn_began_at)
            self._turn_loss_sum = 0.0
            self._turn_began_at = state.global_step
            self._step(args, control, loss=mean)

    def on_save(self, args: Any, state: Any, control: Any, **context: Any) -> None:
        """Remember whether this checkpoint has a joint model."""
        if self.peer is not None and self.peer.is_joint:
            self._joint_steps.add(state.global_step)

    def on_train_end(self, args: Any, state: Any, control: Any, **context: Any) -> None:
        """Wait for the joint model. Another callback, such as EarlyStoppingCallback, may end the
        Trainer before the run."""
        if self._is_in_network and (best := state.best_model_checkpoint):  # ".../checkpoint-STEP"
            is_joint = any(best.endswith(f"-{step}") for step in self._joint_steps)
            tell_of_best(best, is_joint=is_joint)
        wants_best = self._is_load_best_disabled and bool(self._options.get("best"))
        if self._is_load_best_disabled:
            args.load_best_model_at_end = True
            self._is_load_best_disabled = False
        if self.peer is not None and self.peer.is_in_job:
            wait_for_joint_model(self.peer)
            if self.peer.finished and args.save_strategy != "no":
                say("the Trainer's checkpoints are older than the joint model: call save_model()")
        if self.peer is not None and wants_best:
            self.peer.load_best()
        # The Trainer is going through its list of callbacks, so a new one comes after all others.
        if (trainer := evaluation.running_trainer(state)) is not None:
            callbacks = trainer.callback_handler.callbacks
            callbacks.append(_LastCallback(self.peer, callbacks))

    def _step(self, args: Any, control: Any, loss: float | None) -> None:
        """Report a step to the peer. After the last step, make the Trainer evaluate and save the
        joint model.
        """
        assert self.peer is not None
        self.peer.step(loss=loss)
        if control.should_training_stop:
            wait_for_joint_model(self.peer)
        if self.peer.finished:
            control.should_training_stop = True
            # The run may end between two intervals, so ask for a last evaluation and checkpoint.
            control.should_evaluate |= args.eval_strategy == "steps"
            control.should_save |= args.save_strategy == "steps"

    def _disable_load_best(self, args: Any) -> None:
        """Keep the Trainer from loading its best checkpoint at the end. The best checkpoint differs
        between peers, and most checkpoints were saved between two exchanges.
        """
        if self._is_in_network and args.load_best_model_at_end:
            args.load_best_model_at_end = False
            self._is_load_best_disabled = True
            if not self._options.get("best"):  # otherwise `on_train_end` loads the owners' choice
                say("load_best_model_at_end is not applied: all owners end with the joint model")


class _LastCallback(TrainerCallback):
    """Runs once, when all other callbacks have seen the end of the training."""

    def __init__(self, peer: Peer | None, callbacks: list[Any]) -> None:
        self._peer = peer
        self._callbacks = callbacks

    def on_train_end(self, args: Any, state: Any, control: Any, **context: Any) -> None:
        self._callbacks.remove(self)
        return_with_joint_model(self._peer)


class _RunSchedule:
    """Adapts the Trainer's learning rate schedule to the run's number of steps.

    If the schedule is *described* by the TrainingArguments, it is rebuilt for the run's length, so
    that it is the same at all peers, warm-up included. A scheduler that the script has made itself
    is stretched to that length.
    """

    def __init__(self, scheduler: Any, args: Any, own_steps: int) -> None:
        self._scheduler = scheduler
        self._args = args
        self._steps = own_steps  # the length of the scheduler's current schedule
        self._schedule = Schedule(scheduler)
        # A LambdaLR has one *rule* for each parameter group: a function from the step to the factor
        # of the learning rate. The schedule is described by the arguments if rebuilding it from
        # them gives the same rules.
        rules = getattr(scheduler, "lr_lambdas", [None])
        self._is_described = isinstance(rules[0], partial) and all(
            _is_same(rule, self._described_rule(own_steps)) for rule in rules
        )

    def follow(self, peer: Peer) -> None:
        """Set the learning rates for the run's current progress."""
        if self._is_described and self._steps != peer.steps:  # a run can be prolonged, too
            rules = self._scheduler.lr_lambdas
            self._steps = peer.steps
            rules[:] = [self._described_rule(peer.steps)] * len(rules)
        self._schedule.move_to(peer.steps_done * self._steps // peer.steps)

    def _described_rule(self, steps: int) -> Any:
        """Return the rule that the TrainingArguments describe for `steps` steps."""
        args = self._args
        rate = self._scheduler.optimizer.defaults.get("lr")
        # Only the rule is needed, so the scheduler is built for a dummy optimizer.
        scheduler = get_scheduler(
            args.lr_scheduler_type,
            torch.optim.SGD([torch.zeros(1)], lr=rate or args.learning_rate),
            num_warmup_steps=args.get_warmup_steps(steps),
            num_training_steps=steps,
            scheduler_specific_kwargs=args.lr_scheduler_kwargs,
        )
        return getattr(scheduler, "lr_lambdas", [None])[0]


def _return_to_own_length(args: Any, state: Any, loader: Any) -> None:
    """Compute the lengths and intervals in the Trainer's state again from the restored `args`."""
    try:
        epoch_steps = max(1, math.ceil(len(loader) / args.gradient_accumulation_steps))
    except TypeError:  # a stream, for which the Trainer demands max_steps
        epoch_steps = args.max_steps
    if args.max_steps > 0:
        state.max_steps = args.max_steps
    else:
        state.max_steps = math.ceil(args.num_train_epochs * epoch_steps)
    state.num_train_epochs = math.ceil(state.max_steps / epoch_steps)
    for name in ("logging_steps", "eval_steps", "save_steps"):
        interval = getattr(args, name)
        if interval is not None and interval < 1:  # an interval below 1 is a fraction of all steps
            setattr(state, name, math.ceil(interval * state.max_steps))


def _is_same(rule: Any, other: Any) -> bool:
    are_rules = isinstance(rule, partial) and isinstance(other, partial)
    return are_rules and (rule.func, rule.keywords) == (other.func, other.keywords)


def _tokenizer(context: dict[str, Any]) -> Any:
    """Return the Trainer's tokenizer, or else the tokenizer of its data collator."""
    collator = getattr(context.get("train_dataloader"), "collate_fn", None)
    collator = getattr(collator, "data_collator", collator)  # inside the Trainer's wrapper
    candidates = context.get("processing_class"), context.get("tokenizer")
    return next(
        (candidate for candidate in candidates if candidate is not None),
        getattr(collator, "tokenizer", None),
    )


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float)
