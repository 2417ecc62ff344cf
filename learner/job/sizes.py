"""Weights the peers so that each record counts the same (`algorithm.weighting = "samples"`).

This module also decides how exactly a peer reports its size, and how far the others believe that
claim.

Theory of operation. Peer i has n_i records, and v_i is the sum over i and its partners. Peer i
gives j's model the weight W_ij = n_j / max(v_i, v_j). These are the Metropolis–Hastings weights for
the distribution n. Since n_i W_ij = n_j W_ji, every exchange preserves the weighted sum Σ n_i x_i
of the models, even if other exchanges fail. With equal sizes, these are the Metropolis weights; on
a complete graph, they are FedAvg's weights. If the graph has its own weights w, then
W_ij = w_ij n_j / max(v_i, v_j) with v_i = Σ_k w_ik n_k.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Mapping
from statistics import median_low
from typing import TYPE_CHECKING, TypeVar

from learner.job.algorithms import SCAFFOLD

if TYPE_CHECKING:
    from learner.job.settings import Job

Peer = TypeVar("Peer", bound=Hashable)

MAX_RECORDS = 2**40  # for one peer; a larger claim is not believed
# With a robust rule, no peer counts more than this many times the median size. This holds even if
# the network has more Byzantine peers than `robust.liars`, as long as they are fewer than half.
MAX_MEDIANS = 4


def weighs_records(job: Job) -> bool:
    """Whether the mixing weights follow the peers' sizes. They do not in a push-sum algorithm (the
    trait `pushes`), which uses the sizes as its initial masses instead.
    """
    return job.algorithm.weighting == "samples" and not job.traits.pushes


def are_announced(job: Job) -> bool:
    """Whether each peer tells all members its size, which also shows how many peers train. In a
    private job no peer does, because no noise protects that number."""
    optimizer = job.optimizer
    # For these three settings, the built-in trainer needs the number of all records or all peers.
    is_needed = bool(optimizer.penalty or job.training.passes) or optimizer.scaling != "none"
    follows_total = is_needed and not job.trains_script
    return (weighs_records(job) or follows_total) and not job.privacy.active


def are_recorded_exactly(job: Job) -> bool:
    """Whether a peer's statement about a run has its exact size, and not one rounded by `about`."""
    return weighs_records(job) or bool(job.study.sites)


def about(records: int) -> int:
    """Round to the nearest power of two, where other peers do not need the exact number."""
    return 2 ** round(math.log2(records)) if records else 0


def announced(job: Job, records: int) -> int:
    """Return the size that a peer announces. It is exact only if the weights need it."""
    return max(1, min(MAX_RECORDS, records if weighs_records(job) else about(records)))


def uses_median(job: Job, *, is_chosen: bool) -> bool:
    """Whether a script that does not tell gossipd its size counts as the median of the known sizes.

    Such a script claims 1, which gives it almost no weight. That claim stands only if the job has
    asked for the weighting, and is not scaffold's. `is_chosen` is true if gossipd has chosen it
    (`learner.job.defaults`), which it never does beside a robust rule.
    """
    is_default = is_chosen or job.algorithm.name == SCAFFOLD
    return job.trains_script and is_default and not job.robust.active


def counted(job: Job, claims: Mapping[Peer, int], *, is_chosen: bool = False) -> dict[Peer, int]:
    """Return the size that counts for each peer, from the sizes that the peers claim.

    With a robust rule against b Byzantine peers, the b largest claims are cut to the next largest
    claim, so such a peer counts no more than an honest one.
    """
    if uses_median(job, is_chosen=is_chosen):
        known = [claim for claim in claims.values() if claim > 1] or [1]
        return {peer: claim if claim > 1 else median_low(known) for peer, claim in claims.items()}
    if not job.robust.active or not claims:
        return dict(claims)
    ordered = sorted(claims.values(), reverse=True)
    believed = ordered[min(job.robust.liars, len(ordered) - 1)]
    most = min(believed, MAX_MEDIANS * median_low(ordered))
    return {peer: min(claim, most) for peer, claim in claims.items()}


def records_around(own: int, sizes: Mapping[Peer, int], row: Mapping[Peer, float | None]) -> float:
    """Compute v (see above) for a peer with `own` records. `sizes` has its partners' sizes. `row`
    has the graph's own weights for these partners, or None for each if the graph has no weights.
    """
    if (graph_weights := _explicit_weights(sizes, row)) is None:
        return float(own + sum(sizes.values()))
    own_weight = max(0.0, 1 - math.fsum(graph_weights.values()))
    return max(
        1.0, own_weight * own + math.fsum(graph_weights[peer] * sizes[peer] for peer in sizes)
    )


def weights_by_records(
    own: int,
    sizes: Mapping[Peer, int],
    row: Mapping[Peer, float | None],
    around: Mapping[Peer, float],
) -> dict[Peer, float]:
    """Compute a peer's weights for the partners in `around`, which has each partner's v. For the
    other arguments, see `records_around`. The weights sum to at most 1, whatever the partners
    claim.
    """
    own_around = records_around(own, sizes, row)
    graph_weights = _explicit_weights(sizes, row)
    return {
        peer: (1.0 if graph_weights is None else graph_weights[peer])
        * sizes[peer]
        / max(own_around, partner_around)
        for peer, partner_around in around.items()
    }


def weights_by_masses(
    own: float, masses: Mapping[Peer, float], row: Mapping[Peer, float]
) -> tuple[dict[Peer, float], float]:
    """Compute one exchange of the merge: return a peer's weights, and its new mass.

    Each peer begins with its size as its mass m. As in push-sum, the graph's weights w (`row`) give
    the new mass Σ w_j m_j, and the new model Σ w_j m_j x_j / Σ w_j m_j. So a graph that gives all
    peers the exact mean also gives them the exact weighted mean.
    """
    parts = {peer: weight * masses[peer] for peer, weight in row.items()}
    mass = max(0.0, 1 - math.fsum(row.values())) * own + math.fsum(parts.values())
    return {peer: part / mass for peer, part in parts.items()}, mass


def _explicit_weights(
    sizes: Mapping[Peer, int], row: Mapping[Peer, float | None]
) -> dict[Peer, float] | None:
    """The graph's own weights of these partners, None unless it has one for each."""
    weights = {peer: weight for peer in sizes if (weight := row.get(peer)) is not None}
    return weights if len(weights) == len(sizes) else None
