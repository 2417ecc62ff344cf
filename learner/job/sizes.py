"""Weights the sites by their numbers of training records, so that each record counts the same
(`algorithm.weighting = "samples"`). Also decides how exactly a site reports its number, and how far
the others believe it. No torch.

Theory of operation. With n_i records at peer i, and v_i of them at i and its partners together, i
gives j's message the weight W_ij = n_j / max(v_i, v_j). These are the Metropolis–Hastings weights
for the distribution n: n_i W_ij = n_j W_ji, so every exchange preserves Σ n_i x_i, also if others
fail. With equal sizes they are the Metropolis weights, and on a complete graph they are FedAvg's.
If the graph has weights w of its own, W_ij = w_ij n_j / max(v_i, v_j) with v_i = Σ_k w_ik n_k.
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

MAX_RECORDS = 2**40  # of a site; a larger claim is not believed
# With a robust rule, no site counts more than so many median sites. This holds even if the network
# has more Byzantine peers than `robust.liars`, as long as they are fewer than half.
MAX_MEDIANS = 4


def weighs_records(job: Job) -> bool:
    """Whether the mixing weights follow the peers' numbers of records. Push-sum has them in its
    masses instead."""
    return job.algorithm.weighting == "samples" and not job.traits.pushes


def are_told(job: Job) -> bool:
    """Whether each site tells all members how many training records it has. That also tells how
    many sites train."""
    optimizer = job.optimizer
    is_needed = bool(optimizer.penalty or job.training.passes) or optimizer.scaling != "none"
    follows_total = is_needed and not job.trains_script
    return (weighs_records(job) or follows_total) and not job.privacy.active


def are_recorded_exactly(job: Job) -> bool:
    """Whether a site's signed statement has its exact numbers of records, and not `about`."""
    return weighs_records(job) or bool(job.study.sites)


def about(records: int) -> int:
    """The nearest power of two: others need not know how many records there are."""
    return 2 ** round(math.log2(records)) if records else 0


def told(job: Job, records: int) -> int:
    """What a site tells of its records: the exact number only if the weights need it."""
    return max(1, min(MAX_RECORDS, records if weighs_records(job) else about(records)))


def counted(job: Job, claims: Mapping[Peer, int]) -> dict[Peer, int]:
    """Return the records that count for each site.

    With a robust rule against b Byzantine peers, the b largest claims are cut to the next one, so
    such a peer counts no more than an honest site. With scaffold, a script that passes no
    `samples`, and so claims 1, counts as the median of the others.
    """
    if job.trains_script and job.algorithm.name == SCAFFOLD:
        known = [claim for claim in claims.values() if claim > 1] or [1]
        return {peer: claim if claim > 1 else median_low(known) for peer, claim in claims.items()}
    if not job.robust.active or not claims:
        return dict(claims)
    ordered = sorted(claims.values(), reverse=True)
    believed = ordered[min(job.robust.liars, len(ordered) - 1)]
    most = min(believed, MAX_MEDIANS * median_low(ordered))
    return {peer: min(claim, most) for peer, claim in claims.items()}


def records_around(own: int, sizes: Mapping[Peer, int], row: Mapping[Peer, float | None]) -> float:
    """v of a peer with `own` records. `sizes` are those of its partners, `row` the graph's own
    weights, None where it has none."""
    if (graph_weights := _explicit_weights(sizes, row)) is None:
        return float(own + sum(sizes.values()))
    kept = max(0.0, 1 - math.fsum(graph_weights.values()))
    return max(1.0, kept * own + math.fsum(graph_weights[peer] * sizes[peer] for peer in sizes))


def weights_by_records(
    own: int,
    sizes: Mapping[Peer, int],
    row: Mapping[Peer, float | None],
    around: Mapping[Peer, float],
) -> dict[Peer, float]:
    """A peer's weights for the partners in `around`, which has their v. The other arguments as in
    `records_around`. The sum is at most 1, whatever the partners claim."""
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
    """A step of the merge at the end: a peer's weights, and its mass afterwards.

    Each peer begins with its records as its mass. The graph's weights `row` average the masses, and
    the models times their masses, as in push-sum. So a graph that gives all peers the exact mean
    gives them the exact weighted mean."""
    parts = {peer: weight * masses[peer] for peer, weight in row.items()}
    mass = max(0.0, 1 - math.fsum(row.values())) * own + math.fsum(parts.values())
    return {peer: part / mass for peer, part in parts.items()}, mass


def _explicit_weights(
    sizes: Mapping[Peer, int], row: Mapping[Peer, float | None]
) -> dict[Peer, float] | None:
    """The graph's own weights of these partners, None unless it has one for each."""
    weights = {peer: weight for peer in sizes if (weight := row.get(peer)) is not None}
    return weights if len(weights) == len(sizes) else None
