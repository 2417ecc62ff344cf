"""Keep an app that asks for secure aggregation or a server's noise from training without them.

Rules kept here:
- the job's secure aggregation takes the place of SecAgg+. Nothing takes that of a server's noise;
- each owner waives for itself, on its own command line. The founder cannot do so for a partner;
- an app is refused before any of its updates leaves, and at the founder before the run begins.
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
    """What one app asks for, and what its owner has `waived`."""

    def __init__(self, waived: Collection[str]) -> None:
        self._waived = waived
        self._uses_secure_aggregation = False
        self._has_warned = False

    def note_secure_aggregation(self) -> None:
        """The app has shown that it uses SecAgg or SecAgg+."""
        self._uses_secure_aggregation = True

    @contextlib.contextmanager
    def replacing_secure_mods(self) -> Iterator[None]:
        """An app that is imported in this block gets mods for SecAgg that pass each message on.
        Flower's own would answer only the messages of its protocol."""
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
        """Raise Refused if the app's strategy has a `wrapper` for differential privacy."""
        if not wrapper:
            return
        if DIFFERENTIAL_PRIVACY not in self._waived:
            raise Refused(NOT_PRIVATE.format(wrapper))
        say(f"as waived, {wrapper} adds no noise: the model has no differential privacy from it")

    def check_unmasked(self) -> None:
        """Raise Refused unless this owner's updates may leave without secure aggregation."""
        if not self._uses_secure_aggregation or self._has_warned:
            return
        if SECURE_AGGREGATION not in self._waived:
            raise Refused(NOT_SECURE)
        self._has_warned = True
        say("as waived, there is no secure aggregation: partners see this owner's updates")
