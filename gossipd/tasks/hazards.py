"""The arithmetic of times to an event: Cox's loss, Harrell's C-index, the cumulative hazard.

A record has a `time` ≥ 0 and an `event`, which is 1 if the event happened at that time, and 0 if
the record was censored then.

Rules kept here:
- the records at risk at a time are the records with that time or a later time;
- only the order of the times counts, not their unit;
- each function sorts once, and takes O(n log n).
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any

import numpy
import torch
from torch import Tensor

if TYPE_CHECKING:
    from numpy.typing import NDArray


def _latest_first(time: Tensor, event: Tensor) -> tuple[Tensor, Tensor, Tensor]:
    """Sort the records from the latest time to the earliest. At equal times, censored records come
    before events. So the records at risk for an event are a prefix of this order.

    A *tie* is a series of records with the same time and event. Returns three tensors [..., b]: the
    sort order, and for each sorted record the start and the end (exclusive) of its tie.
    """
    # Build one integer key from time and event. Non-negative floats have the same order as their
    # bits. Adding 0.0 turns −0.0 into 0.0. Negative times, which pad a batch, all count as −1.
    bits = (time.float() + 0.0).contiguous().view(torch.int32).long().clamp_min(-1)
    keys, order = (event.long() - 2 * bits).sort(stable=True)
    return order, torch.searchsorted(keys, keys), torch.searchsorted(keys, keys, right=True)


def cox_losses(score: Tensor, time: Tensor, event: Tensor) -> Tensor:
    """Return each record's term of the negative log partial likelihood (Cox, 1972), with Efron's
    (1977) rule for ties. The shape is [..., b], and each row of b records is one batch.

    The hazard of a record is exp(score). Without ties, an event's term is log(the summed hazards of
    the records at risk) − its score. A censored record's term is 0. A censored record with a
    negative time is never at risk, so it can pad a batch.
    """
    order, tie_start, tie_end = _latest_first(time, event)
    ordered = score.gather(-1, order)
    # Only differences of scores matter, and a large common offset would cost precision.
    ordered = ordered - ordered.detach()[..., :1]
    sums = ordered.logcumsumexp(-1)
    # The log of the summed hazards of the records at risk, with and without the tied events.
    log_with_tie, log_without_tie = (
        sums.gather(-1, (at - 1).clamp_min(0)) for at in (tie_end, tie_start)
    )
    # Efron's rule: for the j-th of d tied events (from 0), j/d of the tied events' total hazard is
    # removed from the hazard at risk. `untied_fraction` is the fraction of the hazard at risk that
    # belongs to the records outside the tie.
    removed_fraction = (torch.arange(score.shape[-1], device=score.device) - tie_start) / (
        tie_end - tie_start
    )
    untied_fraction = torch.where(tie_start > 0, (log_without_tie - log_with_tie).exp(), 0.0)
    terms = log_with_tie + torch.log1p(removed_fraction * (untied_fraction - 1)) - ordered
    terms = terms * event.gather(-1, order)
    return torch.empty_like(terms).scatter(-1, order, terms)


def concordance(score: Tensor, time: Tensor, event: Tensor) -> float:
    """Compute Harrell's C-index of n records.

    A pair of records is *comparable* if one of them is known to have had the event first. The
    C-index is the fraction of comparable pairs in which that record has the higher score. Equal
    scores count half. Returns NaN if no pair is comparable.
    """
    order, tie_start, _ = _latest_first(time, event)
    ranks = numpy.unique(score[order].numpy(), return_inverse=True)[1]  # of the scores, from 0
    is_event = event[order].numpy() > 0
    # An event is comparable with all records that are sorted before its tie, because they have
    # outlived it. So the index of the tie's start is also their number.
    outlived_by = tie_start.numpy()[is_event]
    if not (pairs := int(outlived_by.sum())):
        return math.nan
    # A pair is concordant if the record that lived longer has the lower score.
    return float(_count_below(ranks, outlived_by, ranks[is_event]).sum()) / pairs


def concordant_pairs(score: Tensor, time: Tensor, event: Tensor) -> NDArray[Any]:
    """For each of n ≥ 1 records, count the pairs of `concordance` that contain the record. Returns
    float64 [2, n]: the counts of concordant pairs, and of all comparable pairs.
    """
    order, tie_start, tie_end = (tensor.numpy() for tensor in _latest_first(time, event))
    ranks = numpy.unique(score.numpy()[order], return_inverse=True)[1]
    is_event = event.numpy()[order] > 0
    counts = numpy.zeros((2, len(order)))
    if not is_event.any():
        return counts
    concordant, comparable = counts  # views of its rows

    # The pairs in which a record has outlived an event. These events are sorted after the record's
    # tie, so they are the first ones if the order is reversed. Concordant are those with a
    # higher score than the record; an equal score counts half.
    earlier_events = is_event.sum() - is_event.cumsum()[tie_end - 1]
    event_ranks = ranks[is_event]
    comparable[order] = earlier_events
    concordant[order] = earlier_events - _count_below(event_ranks[::-1], earlier_events, ranks)

    # The pairs in which a record is the event that was outlived, as in `concordance`.
    outlived_by = tie_start[is_event]
    comparable[order[is_event]] += outlived_by
    concordant[order[is_event]] += _count_below(ranks, outlived_by, event_ranks)
    return counts


def _count_below(ranks: NDArray[Any], ends: NDArray[Any], values: NDArray[Any]) -> NDArray[Any]:
    """For each i, count how many of `ranks[:ends[i]]` are below `values[i]`. An equal rank counts
    half.

    This uses a wavelet matrix (Claude, Navarro & Ordóñez, 2015), which answers all queries i in one
    pass for each bit, from the highest bit. A rank is below a value if, at the first bit in which
    they differ, the rank has the 0. For each query, the range from `starts` to `ends` holds the
    ranks that do not differ from its value yet.
    """
    starts = numpy.zeros_like(ends)
    lower = numpy.zeros(len(ends))
    for bit in reversed(range(int(max(ranks.max(), values.max())).bit_length())):
        is_zero = (ranks >> bit) & 1 == 0
        has_one = (values >> bit) & 1 == 1
        zeros = numpy.concatenate([[0], is_zero.cumsum()])  # how many 0s precede each index
        lower += (zeros[ends] - zeros[starts]) * has_one
        # The ranks with a 0 move to the front, and both kinds keep their order. So the ranks of a
        # range that have its value's bit stay adjacent, and are its next range. Among the 0s, index
        # `at` moves to `zeros[at]`. Among the 1s, it moves behind all 0s, plus the 1s before it.
        starts, ends = (
            numpy.where(has_one, zeros[-1] + at - zeros[at], zeros[at]) for at in (starts, ends)
        )
        ranks = numpy.concatenate([ranks[is_zero], ranks[~is_zero]])
    lower += (ends - starts) / 2  # the ranks that remain equal the value in all bits
    return lower


def log_cumulative_hazard(score: Tensor, time: Tensor, event: Tensor, until: Tensor) -> Tensor:
    """Estimate Breslow's (1972) cumulative baseline hazard from n records, at the times `until`
    [m]. The baseline is the hazard of a record with the score 0. Returns its logarithm, float64
    [m], which is −∞ before the first event.
    """
    times, order = time.contiguous().sort()
    # In logarithms: each event adds 1 / (the summed hazards of the records at risk at its time).
    at_risk = score[order].double().flip(0).logcumsumexp(0).flip(0)
    steps = event[order].double().log() - at_risk[torch.searchsorted(times, times)]
    sums = torch.cat([steps.new_full((1,), -math.inf), steps.logcumsumexp(0)])
    return sums[torch.searchsorted(times, until.to(times).contiguous(), right=True)]
