"""Control a daemon from Python.

daemon = gossipd.connect()                      # the daemon of this user
daemon.call("train.status")["round"]
for event in daemon.events("member."): ...
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from gossipd.client import Target, call, locate

if TYPE_CHECKING:
    from gossipd.api.calls import CallMethod
    from gossipd.api.events import Event


def _typed_by_method(function: Callable[..., Any]) -> CallMethod:
    """Tell type checkers the result of each method, without importing the types."""
    return function


class Daemon:
    """A running daemon."""

    def __init__(self, target: Target) -> None:
        self.target = target

    @_typed_by_method
    def call(self, method: str, **params: Any) -> Any:
        """The result of a method (docs/reference/api.md). Raises ControlError."""
        return call(self.target, method, params)

    def events(self, prefix: str = "", *, since: int | None = None) -> Iterator[Event]:
        """The events whose kind begins with `prefix`, as they happen, until the daemon stops;
        `since` is the number of the first one wanted. Raises ControlError."""
        from gossipd.events import follow  # needs wsproto, which other environments may lack

        return follow(self.target, prefix=prefix, since=since)


def connect(
    data_dir: str | os.PathLike[str] | None = None,
    *,
    url: str = "",
    timeout_s: float | None = None,
    job: str | None = None,
) -> Daemon:
    """The daemon with this data directory, or at `url`. Without arguments, the GOSSIPD_* variables
    name it, as for gossipctl. Calls are about this `job`, by default the one that it trains. Raises
    ControlError if there is no daemon."""
    daemon = Daemon(locate(data_dir=data_dir, url=url, timeout_s=timeout_s, job=job))
    daemon.target.connect().close()
    return daemon
