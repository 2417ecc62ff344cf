"""Makes a torch learning rate scheduler follow the run's progress, not its own count of steps.

The two differ if a peer joins late, repeats a round, or takes a different number of steps than
other peers.

The trainer still steps the scheduler as usual. Before each optimizer step, `move_to` corrects the
position. It moves forwards with the scheduler's own `step`, and backwards by restoring the state
from the last `move_to`.
"""

from __future__ import annotations

import warnings
from typing import Any

# What torch's schedulers change in a parameter group.
SCHEDULED = ("lr", "momentum", "betas")


def can_follow(scheduler: object) -> bool:
    """Check whether a scheduler's rates depend only on its count of steps."""
    from torch.optim.lr_scheduler import LRScheduler, ReduceLROnPlateau

    is_counting = isinstance(scheduler, LRScheduler) and hasattr(scheduler, "last_epoch")
    return is_counting and not isinstance(scheduler, ReduceLROnPlateau)


class Schedule:
    """Moves one torch scheduler, for which `can_follow` must be true."""

    def __init__(self, scheduler: Any) -> None:
        self._scheduler = scheduler
        self._save_state()

    def move_to(self, position: int) -> None:
        """Set the rates that the scheduler gives after `position` steps.

        A scheduler that was resumed from a checkpoint beyond that position stays at the
        checkpoint's position, because no earlier state is known. A LambdaLR is the exception, since
        its rates are a function of the step.
        """
        from torch.optim.lr_scheduler import LambdaLR

        scheduler = self._scheduler
        if isinstance(scheduler, LambdaLR):  # the one step below then computes its rates
            scheduler.last_epoch = position - 1
        elif scheduler.last_epoch > position:
            self._restore()
        if scheduler.last_epoch < position:
            with warnings.catch_warnings():
                # Torch takes this for the mistake of stepping the scheduler before the optimizer.
                warnings.filterwarnings("ignore", r".*`(lr_scheduler|optimizer)\.step\(\)`")
                for _ in range(position - scheduler.last_epoch):
                    scheduler.step()
        self._save_state()

    def _save_state(self) -> None:
        self._state = self._scheduler.state_dict()
        self._groups = [
            {name: _copy(group[name]) for name in SCHEDULED if name in group}
            for group in self._scheduler.optimizer.param_groups
        ]

    def _restore(self) -> None:
        self._scheduler.load_state_dict(self._state)
        # A script may have added parameter groups since.
        for group, kept in zip(self._scheduler.optimizer.param_groups, self._groups, strict=False):
            group.update(kept)


def _copy(value: Any) -> Any:
    """A rate may be a tensor, which schedulers change in place."""
    return value.clone() if hasattr(value, "clone") else value
