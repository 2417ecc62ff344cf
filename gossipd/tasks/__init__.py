"""The tasks: the kinds of target that a model can predict. A job names one in `data.target`.

Start reading at `task`. Each task has one file here, and one entry in TASKS. Other code calls the
methods of `Task`, and never compares a task's name. `scoring` computes a model's figures: its loss,
its accuracy, and those in `metrics`. `gossipctl` and the daemon import this package too, so PyTorch
is imported only inside the methods that compute.

- A *truth* is a record's target as the user sees it, such as a class's name.
- Of two classes, sensitivity and a threshold refer to the event.
- A survival model's *score* is its output: the logarithm of a record's hazard, up to a constant.
- `groups` are always groups of records, and `least` is the threshold for small cells.
"""

from __future__ import annotations

from gossipd.tasks.amounts import Amounts
from gossipd.tasks.classification import Classification
from gossipd.tasks.multi_label import MultiLabel
from gossipd.tasks.regression import Regression
from gossipd.tasks.survival import Survival
from gossipd.tasks.task import Task

__all__ = ["DEFAULT", "TASKS", "Task", "task_named"]

# A job without `data.target` gets the first task that can predict its table's columns.
TASKS: dict[str, Task] = {
    task.name: task
    for task in (Classification(), Regression(), Amounts(), MultiLabel(), Survival())
}
DEFAULT = Classification.name


def task_named(name: object) -> Task:
    """The task that a job or a model file names. Raises ValueError if there is none."""
    if not isinstance(name, str) or name not in TASKS:
        raise ValueError(
            f"this version of gossipd does not know the task {name!r:.100} (it knows"
            f" {', '.join(TASKS)}); if a later version wrote this, upgrade gossipd"
        )
    return TASKS[name]
