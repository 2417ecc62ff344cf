"""Lets libraries work in the sandbox (`learner.sandbox`), where they would meet a refusal.

Each module replaces a library's call by one that needs no further right. So none of this protects
anything: code that undoes it only fails.
"""

from __future__ import annotations

import functools

from gossipd.confined import data_parallel, loaders, renames


@functools.cache
def adapt_libraries() -> None:
    """Adapt a process that runs confined code. This imports none of the libraries."""
    renames.adapt()
    data_parallel.adapt()


def adapt_script() -> None:
    """Adapt a process of an offered script."""
    adapt_libraries()
    loaders.adapt()
