"""Stops a Flower app from silently training without a privacy protection that it asks for.

gossipd has no server, so it runs neither Flower's secure aggregation (SecAgg, SecAgg+) nor the
noise that a server adds for differential privacy. An app that uses one of them is refused, unless
the job replaces the protection, or the peer's owner *waives* it with `--waive`.

Rules kept here:
- gossipd's own secure aggregation, if the job has it, replaces SecAgg+. Nothing replaces a server's
  noise;
- each owner waives only for its own peer, on its own command line. The leader cannot waive for
  other peers;
- an app is refused before any of its updates is sent. At the leader, it is refused before the run
  begins.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterator
from typing import Any

from gossipd.script.protocol import Refused
from gossipd.script.terminal import say

SECURE_AGGREGATION = "secure-aggregation"
DIFFERENTIAL_PRIVACY = "differential-privacy"
SECURE_MODS = ("secagg_mod", "secaggplus_mod")
NOT_SECURE = (
    "this app uses SecAgg+, but the job has no secure aggregation, so partners would see this"
    " owner's updates. The founder passes a job with privacy.secure_aggregation = true, as in:"
    " gossipd run --job job.toml FOLDER (gossipd manual flower). To train without it, write after"
    f" the folder: --waive {SECURE_AGGREGATION}"
)
NOT_PRIVATE = (
    "this app's server adds noise for differential privacy ({}), and gossipd has no server that"
    " could. Add the noise in the client, with Opacus or LocalDpMod, or use gossipd.private in a"
    " script (gossipd manual privacy). To train without the noise, write after the folder: --waive"
    f" {DIFFERENTIAL_PRIVACY}"
)


class Protections:
    """The protections that one app asks for, and the names of those that its owner has waived."""

    def __init__(self, waived: Collection[str]) -> None:
        self._waived = waived
        self._uses_secure_aggregation = False
        self._has_warned = False

    def note_secure_aggregation(self) -> None:
        """Note that the app uses SecAgg or SecAgg+."""
        self._uses_secure_aggregation = True

    @contextlib.contextmanager
    def replacing_secure_mods(self) -> Iterator[None]:
        """Within this block, replace Flower's SecAgg mods by mods that pass each message on
        unchanged. Import the app inside the block. Flower's own mods would answer only the messages
        of the SecAgg protocol.
        """
        from flwr.client import mod

        def pass_on(message: Any, context: Any, call_next: Callable[[Any, Any], Any]) -> Any:
            self.note_secure_aggregation()
            return call_next(message, context)

        originals = {name: getattr(mod, name) for name in SECURE_MODS}
        vars(mod).update(dict.fromkeys(SECURE_MODS, pass_on))
        try:
            yield
        finally:
            vars(mod).update(originals)

    def check_noise(self, wrapper: str) -> None:
        """Raise Refused if the app's server adds noise, and the owner has not waived that.
        `wrapper` names the strategy class that adds the noise, or is ''.
        """
        if not wrapper:
            return
        if DIFFERENTIAL_PRIVACY not in self._waived:
            raise Refused(NOT_PRIVATE.format(wrapper))
        say(f"as waived, {wrapper} adds no noise: the model has no differential privacy from it")

    def check_unmasked(self) -> None:
        """Raise Refused if the app uses SecAgg, and the owner has not waived it. Call this before
        an update is sent without secure aggregation.
        """
        if not self._uses_secure_aggregation or self._has_warned:
            return
        if SECURE_AGGREGATION not in self._waived:
            raise Refused(NOT_SECURE)
        self._has_warned = True
        say("as waived, there is no secure aggregation: partners see this owner's updates")
