"""Control a daemon from Python.

daemon = gossipd.connect()                      # the daemon of this user
daemon.call("train.status")["round"]
for event in daemon.events("member."): ...
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, TypeVar

from gossipd.averaging import GRACE_S, TIMEOUT_S, Average, average, last_mean
from gossipd.client import Target, call, locate

if TYPE_CHECKING:
    from gossipd.api.calls import CallMethod
    from gossipd.api.events import Event

T = TypeVar("T")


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
        `since` is the `seq` of the last one that you have seen. An event of kind `gap` stands for
        missing ones. Raises ControlError."""
        from gossipd.events import follow  # needs wsproto, which other environments may lack

        return follow(self.target, prefix=prefix, since=since)

    def average(
        self,
        x: T,
        *,
        key: str,
        weight: float = 1,
        min_peers: int = 2,
        timeout: float = TIMEOUT_S,
        grace: float = GRACE_S,
        peers: Iterable[str] | None = None,
        masked: bool = False,
        after: int | None = None,
        keep: bool = False,
    ) -> Average[T]:
        """Return the weighted mean of `x` over the members that call with the same `key`.

        `x` is a numpy array, a PyTorch tensor, or a dictionary of them. Once `min_peers` have
        called, this one included, others have `grace` seconds. `timeout` is in seconds too.

        Those in a mean can learn each other's tensors, unless it is `masked`. `peers` has the names
        or ids of those that may be in it; without it, any member may (docs/average.md).

        `after` is the number of the mean from which `x` was trained, 0 for none: if the key has had
        a later one, the call is `late`. With `keep`, the daemon keeps the mean for `last_mean`.

        Raises AverageFailed, another ControlError, or TypeError for an `x` of another kind."""
        parameters = {
            "key": str(key),
            "weight": float(weight),
            "min_peers": min_peers,
            "timeout": float(timeout),
            "grace": float(grace),
            "masked": "true" if masked else "false",
        }
        # Only if given, because a daemon of 0.4.0 refuses them.
        if after is not None:
            parameters["after"] = after
        if keep:
            parameters["keep"] = "true"
        return average(self.target, x, parameters | self._peers(peers))

    def last_mean(
        self, like: T, *, key: str, timeout: float = TIMEOUT_S, peers: Iterable[str] | None = None
    ) -> Average[T] | None:
        """Return the last mean of a key, from a member that has called `average` with `keep`; None
        if the key has had no mean.

        The result has the form of `like`, whose values are not sent. `peers` has the names or ids
        of those that may give it. `timeout` is in seconds.

        Raises AverageFailed, another ControlError, or TypeError for a `like` of another kind."""
        parameters = {"key": str(key), "timeout": float(timeout)}
        return last_mean(self.target, like, parameters | self._peers(peers))

    def _peers(self, peers: Iterable[str] | None) -> dict[str, list[str]]:
        """Return the parameter `peers` of a URL."""
        if peers is None:
            return {}
        names = [peers] if isinstance(peers, str) else list(peers)
        # An empty list would vanish from the URL, and so admit all members.
        return {"peers": names or [self.call("node.info")["peer"]]}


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
