"""The commands for shell scripts: `gossipctl rpc`, `raw` and `completion`."""

from __future__ import annotations

import contextlib
import json
from typing import Any

from cli.arguments import SHELLS, shell_code, standard_input
from cli.control.command import Arguments, Commands
from gossipd.client import USAGE, ControlError, Target, call, post


def add_commands(commands: Commands) -> None:
    """Declare the commands of this module."""
    rpc = commands.add(
        "rpc", "call any method of the control API", _rpc,
        "gossipctl rpc node.status", """gossipctl rpc events.list '{"prefix": "train."}'""",
    )  # fmt: skip
    rpc.add_argument("method", help="for example node.status; rpc.discover lists all")
    rpc.add_argument("params", nargs="?", help="JSON array or object")
    commands.add(
        "raw", "send JSON-RPC text from standard input, for example a batch", _raw,
        "gossipctl raw < batch.json",
    )  # fmt: skip
    completion = commands.add(
        "completion", "print what makes a shell complete these commands", _complete,
        'bash, in ~/.bashrc:   eval "$(gossipctl completion bash)"',
        'zsh, in ~/.zshrc:     eval "$(gossipctl completion zsh)"',
        "fish, in config.fish: gossipctl completion fish | source",
    )  # fmt: skip
    completion.add_argument("shell", choices=SHELLS)


def _rpc(target: Target, arguments: Arguments) -> None:
    params: Any = {}
    if arguments.params is not None:
        try:
            params = json.loads(arguments.params)
        except RecursionError:
            raise ControlError(USAGE, "PARAMS is nested too deep; use fewer brackets") from None
        except ValueError as error:
            raise ControlError(USAGE, f"PARAMS is not JSON: {error}") from None
        if not isinstance(params, (dict, list)):
            raise ControlError(USAGE, "PARAMS must be a JSON array or object")
    print(json.dumps(call(target, arguments.method, params), indent=2))


def _raw(target: Target, arguments: Arguments) -> None:
    text = standard_input("send fewer calls at once")
    with contextlib.suppress(BrokenPipeError):
        print(post(target, text))


def _complete(_target: Target, arguments: Arguments) -> None:
    print(shell_code(arguments.shell))
