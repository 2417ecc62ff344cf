"""Splits the held-out records into the choosing half and the reporting half.

The best model is chosen on one half, and its metrics are reported on the other, so that the choice
does not bias them. A record's half depends only on a hash of its group, so it stays the same when
the data grow or are reordered.
"""

from __future__ import annotations

import numpy
import torch
from torch import Tensor

from gossipd.tasks import Task
from learner.data.held_out import digests

# The minimum size of each half. An accuracy on 30 records has a standard error of up to 9 points,
# and a sensitivity on 5 events has one of up to 22 points. With fewer records, noise decides the
# choice, and the other half is too small to report anything.
MIN_GROUPS = 30
MIN_EVENTS = 5
TOO_FEW = (
    "too few records are held out to choose a model on one half and report it on the other: each"
    f" half needs {MIN_GROUPS} records (or groups), {MIN_EVENTS} of them outside its most"
    " frequent class (of a time to an event: with the event)"
)
SALT = 2  # makes this hash independent of the hash that decides which records are held out


def choosing(y: Tensor, groups: Tensor | None = None, task: Task | None = None) -> Tensor:
    """Return the mask of the choosing half, bool [n]. It is all False if the records are too few.

    `y` has the targets. `groups`, int64 [n], has ids that stay the same when the data change.
    Without them, a record's position is its id.
    """
    ids = numpy.arange(len(y)) if groups is None else groups.cpu().numpy()
    is_choosing = digests.mixed(ids, SALT) < numpy.uint64(2**63)
    classes = y.cpu().numpy() if y.ndim == 1 and not y.is_floating_point() else None
    events = task.strata(y).cpu().numpy() > 0 if task and task.has_events else None
    for half in (is_choosing, ~is_choosing):
        if not _has_distinct(ids[half], MIN_GROUPS):
            return torch.zeros(len(y), dtype=torch.bool)
        if events is not None and not _has_distinct(ids[half & events], MIN_EVENTS):
            return torch.zeros(len(y), dtype=torch.bool)
        if classes is not None:  # the classes other than the most frequent one count as events
            labels, counts = numpy.unique(classes[half], return_counts=True)
            if not _has_distinct(ids[half & (classes != labels[counts.argmax()])], MIN_EVENTS):
                return torch.zeros(len(y), dtype=torch.bool)
    return torch.from_numpy(is_choosing)


def _has_distinct(ids: digests.Numbers, minimum: int) -> bool:
    """Return whether `ids` has `minimum` distinct values. The first ids usually suffice."""
    return any(len(set(some.tolist())) >= minimum for some in (ids[: 100 * minimum], ids))
