"""Decides whether a site may train an intercept of its own (`model.site_intercepts`).

The intercept is a bias term that models the site's *base rate*: how frequent each outcome is among
its patients. Only that site changes it, so secure aggregation does not hide it, and every exported
model has it under the site's name. Together with the site's number of records, it reveals how many
patients have each outcome. So it is allowed only if none of these counts is small.
"""

from __future__ import annotations

import torch

from learner.data.dataset import Dataset
from learner.job.settings import Job


def is_rate_of_few(job: Job, data: Dataset, min_records: int) -> bool:
    """Return whether the site's base rate would reveal the outcomes of under `min_records`
    patients."""
    task = job.data.task
    if min_records <= 1 or task.has_events:  # Cox's loss does not depend on an intercept
        return False
    y = data.y_train
    patients = torch.arange(len(y)) if data.train_groups is None else data.train_groups
    # A cell is a set of patients whose size would be revealed: all of them, or those with one
    # outcome.
    cells = [patients]
    if task.has_classes:
        # With two classes, an empty class counts as too small. If it did not, a site without an
        # intercept would be known to have at least one event.
        classes = range(2) if data.classes == 2 else torch.unique(y).tolist()
        cells += [patients[y == value] for value in classes]
    elif task.gives_probabilities:  # several yes/no labels
        for label in y.T:
            cells += [patients[label == value] for value in (0, 1) if (label == value).any()]
    return any(len(torch.unique(cell)) < min_records for cell in cells)
