"""Chooses at random which records are held out.

There are two methods to hold out a given fraction:
- `by_digest` decides by each unit's key, so the result does not depend on the order of the data;
- `by_position` decides by row number and seed, for the preparations before BY_RECORD.
"""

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

SALT = 4  # makes this hash independent of other hashes of the same keys


def draws(keys: Digests) -> Digests:
    """Hash each unit's key to a random number, its *draw*. The units with the lowest are held out.

    The job's seed is not used. So all jobs hold out the same records, and one job can continue with
    the model of another.
    """
    return digests.mixed(keys, SALT)


def by_digest(
    keys: Digests,
    classes: Numbers,
    fraction: float,
    *,
    held: Mask | None = None,
    is_free: Mask | None = None,
    is_private: bool = False,
) -> Mask:
    """Return the mask of the held-out units. Each unit is held out with the probability `fraction`.

    `classes` has each unit's class. To extend an earlier split `held`, pass the mask `is_free` of
    the units whose side is still open.

    Units then change sides if a class has too few or too many held out (`_bounds`). In a private
    job they never do, because one more record must not move any other record.
    """
    drawn = draws(keys)
    # The draws are uniform between 0 and 2**64.
    is_held = drawn < numpy.uint64(int(fraction * 2**64))
    if held is not None and is_free is not None:
        is_held = numpy.where(is_free, is_held, held)
    if is_private:
        return is_held
    counts = numpy.bincount(classes)
    minimum, maximum = _bounds(counts, fraction)
    held_counts = numpy.bincount(classes[is_held], minlength=len(counts))
    for label in numpy.flatnonzero((held_counts < minimum) | (held_counts > maximum)):
        has_too_few = held_counts[label] < minimum[label]
        # With too few held out, the training units with the lowest draws change sides. With too
        # many, the held-out units with the highest draws do.
        movable = (classes == label) & (is_held != has_too_few)
        places = numpy.flatnonzero(movable if is_free is None else movable & is_free)
        places = places[numpy.argsort(drawn[places])]
        moved = (
            places[: minimum[label] - held_counts[label]]
            if has_too_few
            else places[maximum[label] - held_counts[label] :]  # counted from the end
        )
        is_held[moved] = has_too_few
    return is_held


def _bounds(counts: Numbers, fraction: float) -> tuple[Numbers, Numbers]:
    """Return the minimum and the maximum number of held-out units for each class."""
    expected = counts * fraction
    # The minimum is half of the expected number, rounded so that 1.25 gives 1, and 1.3 gives 2.
    minimum = numpy.ceil(expected / 2 - 0.25).astype(numpy.int64)
    # If the held-out set is large enough for one unit of each class, every class needs one. The
    # largest class needs one in any case.
    if expected.sum() >= numpy.count_nonzero(counts):
        minimum = minimum.clip(min=1)
    minimum[counts.argmax()] = max(1, minimum.max())
    # The maximum is twice the expected number, but one unit must remain for training.
    maximum = numpy.minimum(numpy.ceil(2 * expected).astype(numpy.int64), counts - 1).clip(min=0)
    return numpy.minimum(minimum, maximum), maximum


def stratified_holdout(labels: Tensor, share: float, seed: int) -> Tensor:
    """Return the sorted indices, int64, of ⌈share · n⌉ held-out samples, stratified by class.

    Each class keeps at least one training sample. Raises LearnerError (data) if nothing can be held
    out.
    """
    # A class's *quota* is its number of held-out samples.
    counts = torch.bincount(labels).double()
    unrounded_quota = counts * share
    quota = torch.minimum(unrounded_quota.floor(), (counts - 1).clamp_min(0)).long()
    wanted = math.ceil(len(labels) * share - 1e-9)  # a rounding error must not add a sample
    # The quotas were rounded down, so the classes with the largest remainders get one more.
    by_remainder = torch.argsort(
        unrounded_quota - unrounded_quota.floor(), descending=True, stable=True
    )
    for label in by_remainder.tolist():
        if int(quota.sum()) < wanted and quota[label] < counts[label] - 1:
            quota[label] += 1
    if not int(quota.sum()):
        raise too_few(len(labels), "samples")
    # `seeds.SHARED` gives all peers the same order, and so the same split of a shared data set.
    generator = seeds.generator(seed, seeds.SHARED, "held-out samples")
    order = torch.randperm(len(labels), generator=generator).numpy()
    # The labels are converted to the smallest integer type, so that they stay in the processor's
    # cache while they are shuffled.
    shuffled = labels.numpy().astype(numpy.min_scalar_type(len(counts)))[order]
    is_chosen = numpy.zeros(len(labels), numpy.bool_)
    for label, count in enumerate(quota.tolist()):
        is_chosen[order[numpy.flatnonzero(shuffled == label)[:count]]] = True
    return torch.from_numpy(numpy.flatnonzero(is_chosen))


def by_position(labels: Numbers, fraction: float, seed: int) -> Mask:
    """`stratified_holdout` as a mask."""
    is_held = numpy.zeros(len(labels), numpy.bool_)
    is_held[stratified_holdout(torch.from_numpy(labels), fraction, seed).numpy()] = True
    return is_held


def too_few(count: int, what: str) -> LearnerError:
    """The error for data of which nothing can be held out."""
    return LearnerError(
        "data",
        Message(
            f"{count} {what} are too few to hold any out for evaluation",
            "every class needs at least two",
        ),
    )
