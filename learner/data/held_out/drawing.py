"""Draw the held-out records: by their digests, or by position as in earlier releases."""

from __future__ import annotations

import math

import numpy
import torch
from torch import Tensor

from gossipd.messages import Message
from learner import seeds
from learner.data.held_out import digests
from learner.data.held_out.digests import Digests, Mask, Numbers
from learner.errors import LearnerError

SALT = 4


def draws(keys: Digests) -> Digests:
    """A random number for each unit; those with the lowest are held out. The job's seed has no
    part in it, so that all jobs hold out the same records, and one can go on with another's
    model."""
    return digests.mixed(keys, SALT)


def by_digest(
    keys: Digests,
    classes: Numbers,
    share: float,
    *,
    held: Mask | None = None,
    is_free: Mask | None = None,
    is_private: bool = False,
) -> Mask:
    """Which units are held out: each with the chance `share`, whatever other units there are.

    Chance is corrected only where it gives a class less than half or more than twice its share,
    or nothing to train on. If only some units are free to be drawn, the others stay as in `held`.
    If the job `is_private`, chance stays as it is: one record more must not move any other.
    """
    drawn = draws(keys)
    found = drawn < numpy.uint64(int(share * 2**64))
    if held is not None and is_free is not None:
        found = numpy.where(is_free, found, held)
    if is_private:
        return found
    counts = numpy.bincount(classes)
    fewest, most = _bounds(counts, share)
    now = numpy.bincount(classes[found], minlength=len(counts))
    for label in numpy.flatnonzero((now < fewest) | (now > most)):
        lacks = now[label] < fewest[label]
        movable = (classes == label) & (found != lacks)
        places = numpy.flatnonzero(movable if is_free is None else movable & is_free)
        places = places[numpy.argsort(drawn[places])]
        moved = (
            places[: fewest[label] - now[label]] if lacks else places[most[label] - now[label] :]
        )
        found[moved] = lacks
    return found


def _bounds(counts: Numbers, share: float) -> tuple[Numbers, Numbers]:
    """The fewest and the most held-out units of each class."""
    due = counts * share
    fewest = numpy.ceil(due / 2 - 0.25).astype(numpy.int64)
    if due.sum() >= numpy.count_nonzero(counts):
        fewest = fewest.clip(min=1)
    fewest[counts.argmax()] = max(1, fewest.max())
    most = numpy.minimum(numpy.ceil(2 * due).astype(numpy.int64), counts - 1).clip(min=0)
    return numpy.minimum(fewest, most), most


def stratified_holdout(labels: Tensor, share: float, seed: int) -> Tensor:
    """Sorted indices int64 of the held-out samples: ⌈share · n⌉ of n, stratified by class. They
    follow from the seed and the samples' positions, as in versions 1 and 2 of the preparation.

    Each class keeps at least one training sample. Raises LearnerError (data) if nothing can be held
    out.
    """
    counts = torch.bincount(labels).double()
    exact = counts * share
    quota = torch.minimum(exact.floor(), (counts - 1).clamp_min(0)).long()
    wanted = math.ceil(len(labels) * share - 1e-9)
    # Rounding down leaves some samples over: one more for each of the largest remainders.
    by_remainder = torch.argsort(exact - exact.floor(), descending=True, stable=True)
    for label in by_remainder.tolist():
        if int(quota.sum()) < wanted and quota[label] < counts[label] - 1:
            quota[label] += 1
    if not int(quota.sum()):
        raise too_few(len(labels), "samples")
    generator = seeds.generator(seed, seeds.SHARED, "held-out samples")
    order = torch.randperm(len(labels), generator=generator).numpy()
    # Small numbers stay in the processor's cache while they are shuffled.
    shuffled = labels.numpy().astype(numpy.min_scalar_type(len(counts)))[order]
    is_chosen = numpy.zeros(len(labels), numpy.bool_)
    for label, count in enumerate(quota.tolist()):
        is_chosen[order[numpy.flatnonzero(shuffled == label)[:count]]] = True
    return torch.from_numpy(numpy.flatnonzero(is_chosen))


def by_position(labels: Numbers, share: float, seed: int) -> Mask:
    """`stratified_holdout` as a mask."""
    found = numpy.zeros(len(labels), numpy.bool_)
    found[stratified_holdout(torch.from_numpy(labels), share, seed).numpy()] = True
    return found


def too_few(count: int, what: str) -> LearnerError:
    """The error for data of which nothing can be held out."""
    return LearnerError(
        "data",
        Message(
            f"{count} {what} are too few to hold any out for evaluation",
            "every class needs at least two",
        ),
    )
