"""Builds an aggregator and its pre-aggregators from dictionaries, as ByzFL's RobustAggregator does.

For example:

    robust_aggregator({"name": "TrMean", "parameters": {"f": 2}}, [{"name": "NNM"}], f=2)

ByzFL ignores unknown parameters; here they are errors.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor

from learner.aggregation.aggregator import Aggregator
from learner.aggregation.coordinatewise import Average, Meamed, Median, TrMean
from learner.aggregation.iterating import CAF, CenteredClipping, GeometricMedian
from learner.aggregation.preaggregators import ARC, NNM, Bucketing, Clipping
from learner.aggregation.selecting import MDA, SMEA, Krum, MoNNA, MultiKrum
from learner.errors import LearnerError
from learner.job.byzantine.aggregators import (
    AGGREGATORS,
    PRE_AGGREGATORS,
    Parameters,
    check_info,
    check_whole,
)

RULES: dict[str, type[Aggregator]] = {
    rule.__name__: rule
    for rule in (
        *(Average, Median, TrMean, GeometricMedian, Krum, MultiKrum, CenteredClipping, MDA, MoNNA),
        *(Meamed, CAF, SMEA, NNM, Bucketing, Clipping, ARC),
    )
}
assert {name: set(known) for name, known in (AGGREGATORS | PRE_AGGREGATORS).items()} == {
    name: {field.name for field in dataclasses.fields(rule)} for name, rule in RULES.items()
}


@dataclass(frozen=True)
class RobustAggregator:
    """Applies the pre-aggregators in order, and then the aggregator: float32 [n, d] → [d]."""

    aggregator: Aggregator
    pre_aggregators: tuple[Aggregator, ...] = ()

    def __call__(self, vectors: Tensor, *, round: int = 0, overwrite: bool = False) -> Tensor:
        """See `Aggregator`."""
        for rule in (*self.pre_aggregators, self.aggregator):
            vectors = rule(vectors, round=round, overwrite=overwrite)
            overwrite = True  # the first rule has made a new tensor, which later rules may change
        return vectors


def robust_aggregator(
    aggregator_info: Mapping[str, Any],
    pre_agg_list: Sequence[Mapping[str, Any]] = (),
    *,
    f: int | None = None,
) -> RobustAggregator:
    """Build from `{"name": …, "parameters": {…}}`, and a list of these for the pre-aggregators.

    `f` is the default for rules that have the parameter f. Raises LearnerError (job) that lists all
    unknown names and parameters.
    """
    problems = check_info(aggregator_info, AGGREGATORS, "the aggregator")
    if not isinstance(pre_agg_list, (list, tuple)):
        problems.append(f"the pre-aggregators must be a list of tables, not {pre_agg_list!r}")
        pre_agg_list = ()
    for index, info in enumerate(pre_agg_list, start=1):
        problems += check_info(info, PRE_AGGREGATORS, f"pre-aggregator {index}")
    if problems:
        raise LearnerError("job", "\n".join(problems))
    if f is not None:
        check_whole("the robust aggregator", "f", f)
    return RobustAggregator(
        _built(aggregator_info, AGGREGATORS, f),
        tuple(_built(info, PRE_AGGREGATORS, f) for info in pre_agg_list),
    )


def _built(info: Mapping[str, Any], known: Mapping[str, Parameters], f: int | None) -> Aggregator:
    name = info["name"]
    parameters = dict(info.get("parameters", {}))
    if f is not None and "f" in known[name]:
        parameters.setdefault("f", f)
    if isinstance(parameters.get("m"), list):
        parameters["m"] = torch.tensor(parameters["m"], dtype=torch.float32)
    return RULES[name](**parameters)
