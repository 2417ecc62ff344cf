"""Waiting for real daemons on a machine that may be slow or busy."""

from __future__ import annotations

from collections.abc import Callable

from cli.local import daemons

# A limit only ends a test that would hang; how fast things are is measured in benchmarks/.
PATIENCE = 4
POLL_S = 0.15  # each look costs the daemons time that they need for what is waited for


def wait_until(condition: Callable[[], bool], limit_s: float, what: str) -> float:
    """Wait for what takes less than `limit_s` on an idle machine. Returns the seconds it took.
    Raises TimeoutError with the text `what`."""
    return daemons.wait_until(condition, PATIENCE * limit_s, what, poll_s=POLL_S)
