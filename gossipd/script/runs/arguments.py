"""Lets `gossipd.config(args, "lr", "epochs")` read and set values in an argparse namespace.

All peers use the same values for the arguments that the call names. The other arguments are not
shared, because they may be paths or differ between machines.
"""

from __future__ import annotations

import difflib
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from gossipd.script.runs.config_values import Value, config_in_words
from gossipd.script.terminal import say

USAGE = 'gossipd.config(args, "lr", "epochs")'


@dataclass(frozen=True)
class Positional:
    """The positional arguments of a call of `gossipd.config`.

    - `data_dir`: the daemon's data directory, or None for the default;
    - `namespace`: the script's argparse namespace, or None if the call has no namespace;
    - `values`: the script's own value for each argument that the call names.
    """

    data_dir: str | os.PathLike[str] | None
    namespace: object
    values: dict[str, Any]

    def set_values(self, chosen: Mapping[str, Value], *, source: str) -> None:
        """Write the `chosen` values into the namespace, and print which of the script's values they
        replace. `source` says where they come from, such as "--set"; with '', nothing is printed.
        """
        own = {
            key: list(value) if isinstance(value, tuple) else value
            for key, value in self.values.items()
        }
        replaced = {key: value for key, value in own.items() if chosen[key] != value}
        for key in self.values:
            setattr(self.namespace, key, chosen[key])
        if replaced and source:
            new = config_in_words({key: chosen[key] for key in replaced})
            say(f"{source} gives {new}, in place of this script's {config_in_words(replaced)}")


def read_positional(arguments: Sequence[Any]) -> Positional:
    """Read the positional arguments of `gossipd.config`. Raises TypeError.

    The forms are `config()`, `config("dir")`, `config(args, "lr")` and `config("dir", args, "lr")`.
    """
    rest = list(arguments)
    data_dir = None
    if rest and (rest[0] is None or isinstance(rest[0], str | os.PathLike)):
        data_dir = rest.pop(0)
    if not rest:
        return Positional(data_dir, None, {})
    namespace, *keys = rest
    if not hasattr(namespace, "__dict__") or isinstance(namespace, Mapping):
        raise TypeError(
            f"gossipd.config takes defaults as keywords, or argparse's namespace as in {USAGE}, not"
            f" a {type(namespace).__name__}"
        )
    if not keys or not all(isinstance(key, str) for key in keys):
        raise TypeError(f"gossipd.config: name the arguments that all owners share, as in {USAGE}")
    known = vars(namespace)
    for key in keys:
        if key not in known:
            close_matches = difflib.get_close_matches(key.lstrip("-"), known, n=1)
            hint = (
                f"did you mean {close_matches[0]!r}?"
                if close_matches
                else f"they have: {', '.join(known)}"
            )
            raise TypeError(f"gossipd.config: the script's arguments have no {key!r}; {hint}")
    return Positional(data_dir, namespace, {key: known[key] for key in keys})
