"""Rules that use the pre-aggregators, as the docs of 10f101a and 0396abb advise."""

import torch

from learner.aggregation import preaggregators


def prepared(own, received, weights, *, name, parameters):
    messages = getattr(preaggregators, name)(**parameters)(torch.cat([own[None], received]))
    return messages.median(dim=0).values
