"""The *tasks*: the kinds of target that a model can predict. A job names one in `data.target`.

A task is one file here, and one entry in TASKS. Other code asks the task, and never tests its name.
`gossipctl` and the daemon read this package too, so only the methods that compute import PyTorch.
"""

from __future__ import annotations

from gossipd.tasks.amounts import Amounts
from gossipd.tasks.classification import Classification
from gossipd.tasks.multi_label import MultiLabel
from gossipd.tasks.regression import Regression
from gossipd.tasks.survival import Survival
from gossipd.tasks.task import Task

__all__ = ["DEFAULT", "TASKS", "Task", "task_named"]

# If several tasks can predict the columns of a table, a job without `data.target` gets the first.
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
