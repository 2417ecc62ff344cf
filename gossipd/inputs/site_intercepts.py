"""An intercept for each site of a study, as the last layer of a built-in network.

Sites differ in how frequent an outcome is. With one intercept, a model explains that by whatever
else differs between them. Here each site trains its own row, and all rows are averaged like other
weights. A new site gets the median of the trained rows, because one site at which nearly all are
ill would move their mean far.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor, nn

LAYER = "sites"
TENSOR = f"{LAYER}.intercepts"


class SiteIntercepts(nn.Module):
    """Adds the intercept of `site` to outputs [..., k]. Any name outside `names` is a new site."""

    def __init__(self, names: Sequence[str], outputs: int) -> None:
        super().__init__()
        self.names = tuple(names)
        self.site = ""
        self.intercepts = nn.Parameter(torch.zeros(len(names), outputs))

    def forward(self, x: Tensor) -> Tensor:
        return x + self.chosen(self.intercepts)

    def chosen(self, rows: Tensor) -> Tensor:
        """The site's intercept [..., k], of the rows [..., sites, k]."""
        if self.site in self.names:
            return rows[..., self.names.index(self.site), :]
        trained = rows.detach().where(rows.any(-1, keepdim=True), torch.nan)
        lower, upper = (sign * (sign * trained).nanmedian(-2).values for sign in (1, -1))
        return ((lower + upper) / 2).nan_to_num()


def with_intercepts(
    make: Callable[..., nn.Module], names: Sequence[str]
) -> Callable[..., nn.Module]:
    """The function that makes a built-in network, followed by intercepts for these sites."""

    def make_network(input_shape: tuple[int, ...], outputs: int, /, **options: Any) -> nn.Module:
        layers = make(input_shape, outputs, **options)
        layers.add_module(LAYER, SiteIntercepts(names, outputs))
        return layers

    return make_network if names else make


def at_site(network: nn.Module, site: str) -> nn.Module:
    """Let the network answer for this site from now on; '' is a new one."""
    for layer in network.modules():
        if isinstance(layer, SiteIntercepts):
            layer.site = site
    return network
