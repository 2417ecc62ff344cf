"""Builds a job's robust rule from its name. It replaces the weighted average of the messages.

All rules have these properties:
- a rule takes the peer's own message [m], the neighbours' messages [k, m] and their weights, and
  returns a new message; it does not change its input. Only a user's own class may have state;
- the peer's own message is trusted: it is always among a rule's inputs;
- the weight of a message that `guard` has removed is added to the peer's own weight.
"""

from __future__ import annotations

import inspect
import logging
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

import torch
from torch import Tensor

from learner.aggregation import reweighing
from learner.aggregation.aggregator import Aggregator, TooFew
from learner.aggregation.byzfl import RobustAggregator, robust_aggregator
from learner.aggregation.coordinatewise import Median, TrMean
from learner.aggregation.distances import exact_norm, gram, squares_from
from learner.aggregation.mean import weighted_mean
from learner.aggregation.reweighing import Neighbourhood, Reweighing
from learner.job.references import call, calling, check_tensor, is_code_reference, load
from learner.job.settings import Job, Robust

# 2**18 float32 are 1 MiB, which stays in the L2 cache.
CHUNK_VALUES = 1 << 18

logger = logging.getLogger("learner")


@dataclass(frozen=True, slots=True)
class Mixture:
    """The result of a rule."""

    vector: Tensor  # float32 [m]
    weights: tuple[float, ...] | None  # each neighbour's weight; None if the rule has no weights


# Called with own [m], received [k, m], k weights whose sum is below 1, and the round.
Rule = Callable[[Tensor, Tensor, Sequence[float], int], Mixture]

# These rules change the neighbours' weights according to their distances from the own message.
REWEIGHINGS: dict[str, Reweighing] = {
    "nna": reweighing.nearest,
    "monna": reweighing.monna,
    "clipped-gossip": reweighing.clipped_gossip,
    "clipped-sum": reweighing.clipped_sum,
    "remove-then-clip": reweighing.remove_then_clip,
    "balance": reweighing.balance,
}


def rule_of(job: Job) -> Rule:
    """The job's mixing rule. Raises LearnerError (job) for invalid ByzFL dictionaries."""
    settings = job.robust
    rounds = job.training.rounds
    if not settings.active:
        return mean
    if settings.rule in REWEIGHINGS:
        return _by_distance(REWEIGHINGS[settings.rule], settings, rounds)
    if settings.rule == "ios":
        return _outlier_scissor(settings)
    if is_code_reference(settings.rule):
        return _load_users_rule(settings)
    return _aggregating(settings)


def mean(own: Tensor, received: Tensor, weights: Sequence[float], round: int) -> Mixture:
    """The plain rule, with this peer's row w of W: (1 − Σw)·own + Σ w_j·received_j."""
    mixed = weighted_mean(own, received, 1 - math.fsum(weights), weights)
    return Mixture(mixed, tuple(weights))


def _keep_own(own: Tensor, received: Tensor, round: int) -> Mixture:
    return mean(own, received, [0.0] * len(received), round)


def average_of(
    models: Tensor, worths: Sequence[float], settings: Robust, *, caught: int = 0
) -> Tensor:
    """Compute the initial model of a joining peer, float32 [d], from its neighbours' models [n, d].

    Without a robust rule, this is the mean with the weights `worths`. The neighbours claim these
    weights themselves, so with a robust rule it is the unweighted trimmed mean. Its f is b minus
    `caught`, the number of bad models already left out. Raises TooFew (job) unless n > 2f.
    """
    if settings.active:
        return TrMean(max(0, settings.liars - caught))(models)
    total = math.fsum(worths)
    return weighted_mean(models[0], models[1:], worths[0] / total, [w / total for w in worths[1:]])


def _load_users_rule(settings: Robust) -> Rule:
    """Load a user's rule. It has one of three forms:
    - a function of own [m], received [k, m] with k ≥ 1, and the weights, float32 [k], that returns
      a new message [m];
    - a class whose objects are such functions;
    - a class whose objects take all messages at once, [k + 1, m] with the own one first, as in
      ByzFL.
    """
    reference = settings.rule
    code = load(reference, kind="job")
    takes_all = False
    if inspect.isclass(code):
        options = dict(settings.options)
        if "f" in inspect.signature(code).parameters and settings.liars:  # ByzFL calls b "f"
            options.setdefault("f", settings.liars)
        function = call(reference, options)
        takes_all = not _takes_three_arguments(getattr(function, "forward", function))
    else:
        function = partial(code, **settings.options)

    def rule(own: Tensor, received: Tensor, weights: Sequence[float], round: int) -> Mixture:
        # As in `_aggregating`, an aggregator needs an honest majority among the messages.
        is_outnumbered = takes_all and len(received) < 2 * settings.liars
        if not len(received) or is_outnumbered:
            return _keep_own(own, received, round)
        with calling(reference):
            if takes_all:
                mixed = function(torch.cat([own[None], received]))
            else:
                mixed = function(own, received, torch.tensor(weights))
        check_tensor(mixed, own.shape, reference)
        # Copy an object's result: the object may keep it as state, and the caller may change it.
        return Mixture(mixed.clone() if inspect.isclass(code) else mixed, weights=None)

    return rule


def _takes_three_arguments(function: Callable[..., object]) -> bool:
    try:
        inspect.signature(function).bind(None, None, None)
    except TypeError:
        return False
    return True


def _by_distance(reweigh: Reweighing, settings: Robust, rounds: int) -> Rule:
    def rule(own: Tensor, received: Tensor, weights: Sequence[float], round: int) -> Mixture:
        distances = _distances(own, received)
        progress = min(1.0, round / rounds)
        neighbours = Neighbourhood(
            distances, weights, own_norm=exact_norm(own), progress=progress, settings=settings
        )
        return mean(own, received, reweigh(neighbours), round)

    return rule


def _distances(own: Tensor, received: Tensor) -> list[float]:
    """The Euclidean distances from own [m] to received [k, m], accumulated in float64; infinity
    where a difference overflows float32."""
    squares = torch.zeros(len(received), dtype=torch.float64)
    step = max(1, CHUNK_VALUES // max(1, len(received)))
    for start in range(0, own.numel(), step):
        chunk = slice(start, start + step)
        differences = received[:, chunk] - own[chunk]
        squares += torch.linalg.vector_norm(differences, dim=1, dtype=torch.float64).square_()
    return squares.sqrt_().tolist()


def _outlier_scissor(settings: Robust) -> Rule:
    """IOS, the iterative outlier scissor: b times, remove the neighbour farthest from the weighted
    mean of the remaining messages (the own one included); the result is the last such mean (Wu,
    Chen & Ling, "Byzantine-resilient decentralized stochastic optimization with robust aggregation
    rules", IEEE TSP 2023, Algorithm 2)."""

    def rule(own: Tensor, received: Tensor, weights: Sequence[float], round: int) -> Mixture:
        products = gram(torch.cat([own[None], received])).products
        remaining_weights = torch.tensor([1 - math.fsum(weights), *weights], dtype=torch.float64)
        for _ in range(min(settings.liars, len(received))):
            distances = squares_from(products, _normalised(remaining_weights))
            # Never pick a message that is removed already, or the own one.
            distances[remaining_weights == 0] = -torch.inf
            distances[0] = -torch.inf
            remaining_weights[distances.argmax()] = 0
        return mean(own, received, _normalised(remaining_weights)[1:].tolist(), round)

    return rule


def _normalised(weights: Tensor) -> Tensor:
    """Scaled to a sum of 1; if all are 0, the first (the own one) becomes 1."""
    total = weights.sum()
    if total > 0:
        return weights / total
    alone = torch.zeros_like(weights)
    alone[0] = 1
    return alone


def _aggregating(settings: Robust) -> Rule:
    """Make a rule from an aggregator. It treats the own message like the others, and ignores W."""
    aggregate: Aggregator | RobustAggregator
    match settings.rule:
        case "trimmed-mean":
            aggregate = TrMean(settings.liars)
        case "median":
            aggregate = Median()
        case _:  # the job describes the aggregators by ByzFL's dictionaries
            info = settings.aggregator_info
            pre_aggregators = settings.pre_agg_list
            aggregate = robust_aggregator(info, pre_aggregators, f=settings.liars)

    def rule(own: Tensor, received: Tensor, weights: Sequence[float], round: int) -> Mixture:
        alone = _keep_own(own, received, round)
        if len(received) < 2 * settings.liars:  # half of the messages or more may be Byzantine
            return alone
        try:
            rows = torch.cat([own[None], received])
            return Mixture(aggregate(rows, round=round, overwrite=True), weights=None)
        # The messages can still be too few: the job may give an aggregator its own f in place of b,
        # and the pre-aggregator Bucketing averages several messages into one.
        except TooFew as error:
            logger.warning("round %d: own model kept: %s", round, error)
            return alone

    return rule
