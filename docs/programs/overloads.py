"""Writes gossipd/api/calls.py, which tells type checkers the result of each method."""

from __future__ import annotations

import re
import subprocess
import sys
import typing
from pathlib import Path
from typing import Any

from daemon.api import methods

FILE = Path(__file__).parents[2] / "gossipd" / "api" / "calls.py"
TEXT = '''"""The result of each method, for type checkers.

Written by `make reference` from the methods' declarations; change it there.
"""

from collections.abc import Mapping
from typing import Any, Literal, Protocol, TypeVar, overload

from gossipd.api import ({modules},)

Params = Mapping[str, Any] | list[Any] | None
Target = TypeVar("Target", contravariant=True)


class CallFunction(Protocol[Target]):
    """The type of `gossipd.client.call`."""

{function}


class CallMethod(Protocol):
    """The type of `Daemon.call`."""

{method}
'''


def source() -> str:
    """Return the file's text, formatted."""
    results = {
        f'Literal["{name}"]': _spelled(method.result) for name, method in methods.declared().items()
    }
    results["str"] = "Any"  # a method of a later release, or one that is chosen at run time
    text = TEXT.format(
        modules=", ".join(sorted(set(re.findall(r"(\w+)\.", " ".join(results.values()))))),
        function=_overloads("target: Target, method: {}, params: Params = None", results),
        method=_overloads("method: {}, **params: Any", results),
    )
    command = [sys.executable, "-m", "ruff", "format", "--stdin-filename", str(FILE)]
    return subprocess.run(command, input=text, stdout=subprocess.PIPE, text=True, check=True).stdout


def _overloads(parameters: str, results: dict[str, str]) -> str:
    text = "\n".join(
        f"    @overload\n    def __call__(self, {parameters.format(name)}) -> {result}: ..."
        for name, result in results.items()
    )
    # Newer versions of mypy say that these are too many to compare in pairs.
    return text.replace("\n", "  # type: ignore[performance-limit, unused-ignore]\n", 1)


def _spelled(hint: Any) -> str:
    """Write a type as source code, such as `list[network.ListedMember]`."""
    if typing.is_typeddict(hint):
        return f"{hint.__module__.removeprefix('gossipd.api.')}.{hint.__name__}"
    if hint is type(None):
        return "None"
    inner = " | ".join(map(_spelled, typing.get_args(hint)))
    return f"list[{inner}]" if typing.get_origin(hint) is list else inner
