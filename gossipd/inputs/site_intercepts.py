"""Adds a last layer with one intercept (bias) for each site to a built-in network.

Sites differ in how frequent an outcome is. With a single intercept, a model would explain that
difference by whatever else differs between the sites. Here each site trains its own row of
intercepts, and all rows are averaged between peers like other weights.

A new site gets the median of the trained rows. The mean would be pulled far by a single site at
which nearly all patients are ill.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor, nn

LAYER = "sites"
TENSOR = f"{LAYER}.intercepts"


class SiteIntercepts(nn.Module):
    """Adds the intercept of the current `site` to outputs [..., k]. A site that is not in `names`
    counts as new.
    """

    def __init__(self, names: Sequence[str], outputs: int) -> None:
        super().__init__()
        self.names = tuple(names)
        self.site = ""
        self.intercepts = nn.Parameter(torch.zeros(len(names), outputs))

    def forward(self, x: Tensor) -> Tensor:
        return x + self.chosen(self.intercepts)

    def chosen(self, rows: Tensor) -> Tensor:
        """Select the current site's intercept [..., k] from all sites' `rows` [..., sites, k]."""
        if self.site in self.names:
            return rows[..., self.names.index(self.site), :]
        # A row of zeros was never trained, so it is left out of the median.
        trained = rows.detach().where(rows.any(-1, keepdim=True), torch.nan)
        # `nanmedian` returns the lower of two middle values. Negating the values gives the upper
        # one.
        lower, upper = (sign * (sign * trained).nanmedian(-2).values for sign in (1, -1))
        return ((lower + upper) / 2).nan_to_num()


def with_intercepts(
    make: Callable[..., nn.Module], names: Sequence[str]
) -> Callable[..., nn.Module]:
    """Wrap `make`, so that its network ends with intercepts for the sites in `names`, if any."""

    def make_network(input_shape: tuple[int, ...], outputs: int, /, **options: Any) -> nn.Module:
        layers = make(input_shape, outputs, **options)
        layers.add_module(LAYER, SiteIntercepts(names, outputs))
        return layers

    return make_network if names else make


def at_site(network: nn.Module, site: str) -> nn.Module:
    """Make the network predict for this site from now on; '' means a new site."""
    for layer in network.modules():
        if isinstance(layer, SiteIntercepts):
            layer.site = site
    return network
