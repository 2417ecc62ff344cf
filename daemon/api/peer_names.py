"""Finds the member that a `peer` parameter means, and raises the API's error if there is none.

`daemon.member_names` has the rules.
"""

from __future__ import annotations

from collections.abc import Callable

from daemon.control.errors import Code, RpcError
from daemon.member_names import MemberNames, NameRefused


def peer_named(
    names: MemberNames, word: str, *, applies_to: Callable[[str], bool] = lambda peer: True
) -> str:
    """Return the id of the member that a word means. Raises RpcError (unknown_peer)."""
    try:
        return names.find(word, applies_to=applies_to, min_prefix=1)
    except NameRefused as error:
        data = {"candidates": error.candidates} if error.candidates else {}
        raise RpcError(Code.UNKNOWN_PEER, str(error), **data) from None
