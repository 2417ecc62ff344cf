"""The arithmetic of times to an event: Cox's loss, Harrell's C-index, the cumulative hazard.

A record has a `time` ≥ 0 and an `event`: 1 if the event happened then, 0 if the record was followed
until then without it (it is censored). A `score` is the logarithm of its hazard, up to a constant.

Rules kept here:
- the records at risk at a time are those with that time or a later one;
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
    """Sort the records from the latest time to the earliest, censored ones before the events of
    their time. That is the order in which they join those at risk when time runs backwards.

    Returns three tensors [..., b]: the order; and for each place in it, the first place and the
    place after the last of the records with the same time and event."""
    # The bits of floats that are not negative are in the floats' order. All negative times are one.
    bits = (time.float() + 0.0).contiguous().view(torch.int32).long().clamp_min(-1)
    keys, order = (event.long() - 2 * bits).sort(stable=True)
    return order, torch.searchsorted(keys, keys), torch.searchsorted(keys, keys, right=True)


def cox_losses(score: Tensor, time: Tensor, event: Tensor) -> Tensor:
    """Each record's term of the negative log partial likelihood (Cox, 1972) with Efron's (1977)
    rule for ties, [..., b]. That of a censored record is 0. Each row of b records is one batch. A
    censored record with a negative time is never at risk, so it can pad a batch."""
    order, first, end = _latest_first(time, event)
    ordered = score.gather(-1, order)
    ordered = ordered - ordered.detach()[..., :1]  # a large common part would cost precision
    sums = ordered.logcumsumexp(-1)
    with_tied, without = (sums.gather(-1, (at - 1).clamp_min(0)) for at in (end, first))
    # The j-th of d tied events has j/d of the others' hazard taken from those at risk.
    gone = (torch.arange(score.shape[-1], device=score.device) - first) / (end - first)
    others = torch.where(first > 0, (without - with_tied).exp(), 0.0)
    terms = with_tied + torch.log1p(gone * (others - 1)) - ordered
    terms = terms * event.gather(-1, order)
    return torch.empty_like(terms).scatter(-1, order, terms)


def concordance(score: Tensor, time: Tensor, event: Tensor) -> float:
    """Harrell's C-index of n records: of the pairs in which one is known to have had the event
    first, the share in which that one has the higher score. Equal scores count half. NaN if there
    is no such pair."""
    order, first, _ = _latest_first(time, event)
    ranks = numpy.unique(score[order].numpy(), return_inverse=True)[1]
    is_event = event[order].numpy() > 0
    outlived_by = first.numpy()[is_event]
    if not (pairs := int(outlived_by.sum())):
        return math.nan
    return float(_count_below(ranks, outlived_by, ranks[is_event]).sum()) / pairs


def concordant_pairs(score: Tensor, time: Tensor, event: Tensor) -> NDArray[Any]:
    """Count for each of n ≥ 1 records the pairs of `concordance` that it is in. Returns float64 [2,
    n]: the concordant pairs, and all pairs."""
    order, first, end = (tensor.numpy() for tensor in _latest_first(time, event))
    ranks = numpy.unique(score.numpy()[order], return_inverse=True)[1]
    is_event = event.numpy()[order] > 0
    counts = numpy.zeros((2, len(order)))
    if is_event.any():
        earlier = is_event.sum() - is_event.cumsum()[end - 1]
        counts[:, order] = earlier - _count_below(ranks[is_event][::-1], earlier, ranks), earlier
        outlived_by = first[is_event]
        counts[:, order[is_event]] += _count_below(ranks, outlived_by, ranks[is_event]), outlived_by
    return counts


def _count_below(ranks: NDArray[Any], ends: NDArray[Any], values: NDArray[Any]) -> NDArray[Any]:
    """For each i, how many of `ranks[:ends[i]]` are below `values[i]`. An equal one counts half.

    A wavelet matrix (Claude, Navarro & Ordóñez, 2015): the ranks are sorted by one bit after the
    other, and each range follows those that agree with its value so far."""
    starts = numpy.zeros_like(ends)
    lower = numpy.zeros(len(ends))
    for bit in reversed(range(int(max(ranks.max(), values.max())).bit_length())):
        is_zero = (ranks >> bit) & 1 == 0
        has_one = (values >> bit) & 1 == 1
        zeros = numpy.concatenate([[0], is_zero.cumsum()])
        lower += (zeros[ends] - zeros[starts]) * has_one
        starts, ends = (
            numpy.where(has_one, zeros[-1] + at - zeros[at], zeros[at]) for at in (starts, ends)
        )
        ranks = numpy.concatenate([ranks[is_zero], ranks[~is_zero]])
    lower += (ends - starts) / 2
    return lower


def log_cumulative_hazard(score: Tensor, time: Tensor, event: Tensor, until: Tensor) -> Tensor:
    """The logarithm of Breslow's (1972) cumulative hazard of a record with the score 0, from n
    records, at the times `until` [m]; float64 [m], −∞ before the first event."""
    times, order = time.contiguous().sort()
    at_risk = score[order].double().flip(0).logcumsumexp(0).flip(0)
    steps = event[order].double().log() - at_risk[torch.searchsorted(times, times)]
    sums = torch.cat([steps.new_full((1,), -math.inf), steps.logcumsumexp(0)])
    return sums[torch.searchsorted(times, until.to(times).contiguous(), right=True)]
