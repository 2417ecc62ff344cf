"""A network of its own for each daemon, and a cable between two halves that can be pulled.

Every host is a Linux network namespace; its interface ends at one of two bridges (left and right)
in one more namespace, and a trunk joins the bridges. With the trunk down, packets between the
halves vanish: nobody is told, no connection ends. Nothing is changed outside these namespaces; they
are named after this process, and gone when the block ends. Needs root and the `ip` command.
"""

from __future__ import annotations

import itertools
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

COMMAND_S = 10.0
SIDES = ("left", "right")
_networks = itertools.count()


@dataclass(frozen=True, slots=True)
class Host:
    """One namespace: `address` is its only one, `prefix` runs a command in it."""

    address: str
    prefix: tuple[str, ...]

    def move(self, address: str) -> None:
        """Give the host another address, as in another network."""
        for action, its in (("delete", self.address), ("add", address)):
            ip("-n", self.prefix[-1], "address", action, f"{its}/24", "dev", "eth0")


@dataclass(frozen=True, slots=True)
class SplitNetwork:
    """Hosts on two sides."""

    left: list[Host]
    right: list[Host]
    _switch: str

    def partition(self) -> None:
        """Pull the cable between the sides."""
        ip("-n", self._switch, "link", "set", "trunk-left", "down")

    def join(self) -> None:
        """Put it back."""
        ip("-n", self._switch, "link", "set", "trunk-left", "up")

    def port_of(self, host: Host) -> tuple[str, str]:
        """The namespace and the device at which a host's cable ends."""
        return self._switch, f"port{[*self.left, *self.right].index(host) + 1}"


@contextmanager
def split_network(left: int, right: int) -> Iterator[SplitNetwork]:
    """So many hosts on each side, joined. Raises NoNamespaces."""
    check_namespaces()
    name = f"gossipd-{os.getpid()}-{next(_networks)}"
    with ExitStack() as stack:
        _open_switch(stack, f"{name}-switch")
        numbers = itertools.count(1)
        hosts = [
            [_open_host(stack, name, next(numbers), side) for _ in range(size)]
            for side, size in zip(SIDES, (left, right), strict=True)
        ]
        yield SplitNetwork(hosts[0], hosts[1], f"{name}-switch")


class NoNamespaces(Exception):
    """This machine, or this user, cannot make network namespaces; the message says why."""


def check_namespaces() -> None:
    """Raises NoNamespaces."""
    if shutil.which("ip") is None:
        raise NoNamespaces("there is no `ip` command (iproute2)")
    name = f"gossipd-{os.getpid()}-check"
    try:
        ip("netns", "add", name)
    except OSError as error:
        raise NoNamespaces(f"network namespaces cannot be made: {error}") from None
    try:
        ip("netns", "exec", name, "true")
        ip("-n", name, "link", "add", "bridge0", "type", "bridge")
        ip("-n", name, "link", "add", "veth0", "type", "veth", "peer", "name", "veth1")
    except OSError as error:
        raise NoNamespaces(f"network namespaces cannot be used: {error}") from None
    finally:
        ip("netns", "delete", name)


def _open_switch(stack: ExitStack, switch: str) -> None:
    open_namespace(stack, switch)
    ip("-n", switch, "link", "add", "trunk-left", "type", "veth", "peer", "name", "trunk-right")
    for side in SIDES:
        ip("-n", switch, "link", "add", side, "type", "bridge")
        ip("-n", switch, "link", "set", side, "up")
        ip("-n", switch, "link", "set", f"trunk-{side}", "master", side, "up")


def _open_host(stack: ExitStack, name: str, number: int, side: str) -> Host:
    host, switch, port = f"{name}-{number}", f"{name}-switch", f"port{number}"
    address = f"10.77.0.{number}"
    open_namespace(stack, host)
    ip("-n", switch, "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", host)
    ip("-n", switch, "link", "set", port, "master", side, "up")
    ip("-n", host, "address", "add", f"{address}/24", "dev", "eth0")
    ip("-n", host, "link", "set", "lo", "up")
    ip("-n", host, "link", "set", "eth0", "up")
    return Host(address, ("ip", "netns", "exec", host))


def open_namespace(stack: ExitStack, name: str) -> None:
    """Create a namespace for as long as the stack is open. Raises OSError."""
    ip("netns", "add", name)
    stack.callback(ip, "netns", "delete", name)


def ip(*words: str) -> None:
    """Raises OSError with what `ip` said."""
    done = subprocess.run(["ip", *words], capture_output=True, text=True, timeout=COMMAND_S)
    if done.returncode != 0:
        raise OSError(f"ip {' '.join(words)}: {done.stderr.strip()}")
