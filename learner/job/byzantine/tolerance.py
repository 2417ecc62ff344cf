"""Computes how many Byzantine neighbours (`robust.liars`) a robust rule tolerates."""

from __future__ import annotations

MAX_DEGREE = 64  # the maximum of gossip.degree


def tolerated(degree: int) -> int:
    """The most Byzantine peers that are recommended among `degree` neighbours: less than a third.

    A peer with b Byzantine neighbours then has at least 2b + 1 honest ones. Every rule needs at
    least b + 1, and on sparse graphs every rule fails if half of the neighbours lie (Gaucher,
    Dieuleveut & Hendrikx, ICML 2025). Just below half, the honest peers still reach consensus, but
    on a biased model.
    """
    return max(0, (degree - 1) // 3)


def advice(liars: int, degree: int) -> str:
    """A warning if `degree` neighbours are too few for `liars`, else ''."""
    if liars <= tolerated(degree):
        return ""
    # The smallest degree that tolerates them is 3 × liars + 1. An expander needs an even one.
    wanted = 3 * liars + 1 + (3 * liars + 1) % 2
    raise_degree = f"raise gossip.degree to {wanted} or " if wanted <= MAX_DEGREE else ""
    return (
        f"{degree} neighbours tolerate {tolerated(degree)} liars, not {liars}: {raise_degree}take"
        ' gossip.topology = "complete", or wait for more peers'
    )
