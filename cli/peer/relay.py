"""The command `gossipd relay`, which runs a relay in the foreground.

A new relay prints a code, with which the founder adds it to the network.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
from functools import partial
from typing import TYPE_CHECKING, Any

from cli.arguments import described
from cli.printable import printable_lines
from gossipd.client import data_dir_of

if TYPE_CHECKING:
    from daemon.relay.main import Listening

CONNECTIONS = 1280  # enough for a control link and a data link between every two of 36 sites
ONLY_HERE = "gossipd: only this machine can reach this relay; for others, give --listen '*:PORT'"
NOT_PUBLIC = (
    "gossipd: only sites in this machine's own network can reach these addresses; if it has a"
    " public one, start again with --advertise wss://HOST:PORT"
)


def add_commands(commands: Any) -> None:
    """Declare the command."""
    relay = commands.add_parser(
        "relay",
        **described(
            "connect sites that cannot reach each other; a relay sees no job and no model",
            "gossipd relay",
            "gossipd relay --listen '*:443' --advertise wss://relay.example.org:443",
        ),
    )
    relay.set_defaults(run=_relay)
    add = relay.add_argument
    add("--data-dir", help="folder for its key and the members; default: $XDG_DATA_HOME/gossipd")
    add("--name", type=_name, help="name of this relay; default: its last one, or from its id")
    add(
        "--listen",
        type=_address,
        default="*:7400",
        metavar="HOST:PORT",
        help="address for the sites; port 0: any free port (default: *:7400)",
    )
    add(
        "--advertise",
        type=_address,
        action="append",
        metavar="ADDRESS",
        help="address at which the sites reach this relay, if it differs from --listen",
    )
    add(
        "--connections",
        type=_count,
        default=CONNECTIONS,
        metavar="N",
        help=f"connections to pass on at a time; two sites need two (default: {CONNECTIONS})",
    )
    add(
        "--profile",
        choices=("lan", "local", "wan"),
        help="time limits of failure detection; default: those of the member that adds it",
    )
    add("--log-level", choices=("debug", "info", "warning", "error"), default="info")
    add(
        "--log-format",
        choices=("auto", "text", "json"),
        default="auto",
        help="default: text on a terminal, JSON elsewhere",
    )
    add("--json", action="store_true", help="print a JSON object for each new code or network")


def _address(text: str) -> str:
    from overlay.addresses import is_address, is_relayed, joined_address, split_address

    if not is_address(text) or is_relayed(text):
        raise argparse.ArgumentTypeError(f"{text!r} is no address; write HOST:PORT")
    return joined_address(*split_address(text))


def _name(text: str) -> str:
    from overlay.wire.entries import MAX_NAME

    if len(text) > MAX_NAME or not text.isprintable():
        raise argparse.ArgumentTypeError(f"a name has at most {MAX_NAME} printable characters")
    return text


def _count(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is no whole number above 0")
    return int(text)


def _relay(arguments: argparse.Namespace) -> int:
    import trio  # imported here: --help should not wait for these

    from cli.logs import log_to_stderr
    from daemon.relay.main import RelayOptions, run_relay
    from daemon.starting import StartFailed
    from daemon.storage.lock import AlreadyRunning

    options = RelayOptions(
        data_dir=data_dir_of(arguments.data_dir),
        name=arguments.name or "",
        listen=arguments.listen,
        advertise=tuple(f"wss://{address}" for address in arguments.advertise or ()),
        profile=arguments.profile or "",
        connections=arguments.connections,
    )
    log_to_stderr(arguments.log_level, arguments.log_format)
    try:
        trio.run(run_relay, options, partial(_announce, arguments))
    except (AlreadyRunning, StartFailed) as error:
        print(f"gossipd: {printable_lines(str(error))}", file=sys.stderr)
        return 1
    return 0


def _announce(arguments: argparse.Namespace, relay: Listening) -> None:
    """Print the relay's addresses, and its network or code. Warn if others may not reach it."""
    from dataclasses import asdict

    from overlay.addresses import is_loopback, is_private, split_address

    where = ", ".join(relay.addresses)
    if arguments.json:
        text = json.dumps(asdict(relay) | {"pid": os.getpid()})
    elif relay.network:
        text = f"gossipd relays for network {relay.network[:8]} at {where}"
    else:
        text = (
            f"gossipd waits for a network at {where}. Its founder adds this relay with a code that"
            f" works once:\n\n  gossipctl relay add {relay.code}\n"
        )
    print(text, flush=True)
    hosts = [split_address(address)[0] for address in relay.addresses]
    is_local = all(is_private(host) or is_loopback(host) for host in hosts)
    if relay.code and is_local and not arguments.advertise:
        print(ONLY_HERE if all(map(is_loopback, hosts)) else NOT_PUBLIC, file=sys.stderr)
