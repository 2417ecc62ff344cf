"""Defines `Daemon` and `connect`, with which a Python program controls a running daemon.

For example:

    daemon = gossipd.connect()                      # the daemon of this user
    daemon.call("train.status")["round"]
    for event in daemon.events("member."): ...
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, TypeVar

from gossipd.averaging import GRACE_S, TIMEOUT_S, Average, average, last_mean
from gossipd.client import UNREACHABLE, ControlError, Target, call, laboratory_folder, locate

if TYPE_CHECKING:
    from gossipd.api.calls import CallMethod
    from gossipd.api.events import Event

T = TypeVar("T")

IN_LABORATORY = (
    "a simulated owner has no daemon, and so no `average`. To standardize inputs by all owners'"
    " statistics, keep these in the model (gossipd manual guide). Or try the script with real"
    " daemons: gossipd local SCRIPT"
)


def _typed_by_method(function: Callable[..., Any]) -> CallMethod:
    """Tell type checkers the result of each method, without importing the types."""
    return function


class Daemon:
    """A running daemon."""

    def __init__(self, target: Target) -> None:
        self.target = target

    @_typed_by_method
    def call(self, method: str, **params: Any) -> Any:
        """Call a method of the API, and return its result (docs/reference/api.md). Raises
        ControlError.
        """
        return call(self.target, method, params)

    def events(self, prefix: str = "", *, since: int | None = None) -> Iterator[Event]:
        """Yield the daemon's events whose kind begins with `prefix`, as they happen, until the
        daemon stops. Raises ControlError.

        To get earlier events too, pass as `since` the `seq` of the last event that you have seen.
        If some events are no longer available, an event of the kind `gap` takes their place.
        """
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

        The call blocks until the mean is complete. Arguments:
        - `x`: a numpy array, a PyTorch tensor, or a dictionary of them;
        - `weight`: this peer's weight in the mean;
        - `min_peers`: how many members must call, including this peer;
        - `grace`: the seconds for which further members may join after that;
        - `timeout`: the seconds after which the call fails.

        The members in a mean can learn each other's tensors, unless `masked` is true, which uses
        secure aggregation. `peers` has the names or ids of the members that may take part; by
        default, any member may (docs/programming/average.md).

        `after` is the number of the mean from which `x` was trained, or 0 if there was none. If the
        key has had a later mean, the call fails as `late`. If `keep` is true, the daemon keeps the
        mean for `last_mean`.

        Raises AverageFailed, another ControlError, or TypeError for an `x` of another kind."""
        parameters = {
            "key": str(key),
            "weight": float(weight),
            "min_peers": min_peers,
            "timeout": float(timeout),
            "grace": float(grace),
            "masked": "true" if masked else "false",
        }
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

        The result has the same form as `like`, whose values are not sent. `peers` has the names or
        ids of the members that may supply the mean. `timeout` is in seconds.

        Raises AverageFailed, another ControlError, or TypeError for a `like` of another kind."""
        parameters = {"key": str(key), "timeout": float(timeout)}
        return last_mean(self.target, like, parameters | self._peers(peers))

    def _peers(self, peers: Iterable[str] | None) -> dict[str, list[str]]:
        """Return the parameter `peers` of a URL."""
        if peers is None:
            return {}
        names = [peers] if isinstance(peers, str) else list(peers)
        # An empty list would vanish from the URL, and so admit all members. Name only this peer
        # instead.
        return {"peers": names or [self.call("node.info")["peer"]]}


def connect(
    data_dir: str | os.PathLike[str] | None = None,
    *,
    url: str = "",
    timeout_s: float | None = None,
    job: str | None = None,
) -> Daemon:
    """Connect to the daemon with this data directory, or at `url`. Without arguments, the GOSSIPD_*
    variables select the daemon, as for gossipctl. Raises ControlError if there is no daemon.

    Calls refer to `job`, by default the job that the daemon trains.
    """
    if laboratory_folder() is not None:
        raise ControlError(UNREACHABLE, IN_LABORATORY)
    daemon = Daemon(locate(data_dir=data_dir, url=url, timeout_s=timeout_s, job=job))
    daemon.target.connect().close()
    return daemon
