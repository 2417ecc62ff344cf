"""Learning-rate schedulers that follow a run."""

import pytest
import torch
from torch.optim import lr_scheduler

from gossipd.trainers.schedules import Schedule, can_follow

SCHEDULERS = {
    "function": lambda o: lr_scheduler.LambdaLR(o, lambda step: 1 - step / 12),
    "recursive": lambda o: lr_scheduler.StepLR(o, 3, 0.5),
    "with momentum": lambda o: lr_scheduler.OneCycleLR(o, 1.0, total_steps=12),
    "after a warm-up": lambda o: lr_scheduler.SequentialLR(
        o, [lr_scheduler.LinearLR(o, 0.1, total_iters=3), lr_scheduler.CosineAnnealingLR(o, 9)], [3]
    ),
}


def rates(kind, positions=None):
    """The rate and momentum of each step of a trainer, whose scheduler is moved to `positions`."""
    optimizer = torch.optim.SGD([torch.zeros(1)], lr=1.0, momentum=0.9)
    scheduler, found = SCHEDULERS[kind](optimizer), []
    schedule = Schedule(scheduler)
    for position in positions or range(12):
        if positions:
            schedule.move_to(position)
        found.append([optimizer.param_groups[0][name] for name in ("lr", "momentum")])
        optimizer.step()
        scheduler.step()
    return torch.tensor(found)


@pytest.mark.parametrize("kind", SCHEDULERS)
@pytest.mark.parametrize(
    "positions",
    [range(12), range(8, 12), range(0, 12, 3), [step // 3 for step in range(36)]],
    ids=["in step", "late", "shorter run", "longer run"],
)
def test_the_rate_is_that_of_the_run(kind, positions):
    torch.testing.assert_close(rates(kind, positions), rates(kind)[list(positions)])


def test_a_scheduler_that_watches_a_figure_is_left_alone():
    optimizer = torch.optim.SGD([torch.zeros(1)], lr=1.0)
    assert not can_follow(lr_scheduler.ReduceLROnPlateau(optimizer))
    assert not can_follow(None)
    assert all(can_follow(make(optimizer)) for make in SCHEDULERS.values())
