"""Converts host names to the form in which an HTTP proxy and the TLS ClientHello get them."""

from __future__ import annotations

import re

import idna

from overlay.addresses import split_address

MAX_NAME_BYTES = 253  # RFC 1035, section 2.3.4
# One part of a name, between two dots.
LABEL = re.compile(r"[a-z0-9_-]{1,63}")
# A name whose last label is a number is an IP address: resolvers also read `127.1` and `0x7f000001`
# as IPv4 addresses.
NUMBER = re.compile(r"[0-9]+|0x[0-9a-f]+")


def ascii_host(host: str) -> str:
    """Return the host as Trio looks it up. Raises ValueError if it has no form in ASCII.

    Python's own codec follows IDNA 2003, which turns `gießen.example` into another name."""
    return host if host.isascii() else idna.encode(host, uts46=True).decode()


def server_name(address: str) -> str | None:
    """Return the name for the TLS greeting to `wss://host:port` (SNI: RFC 6066, section 3).

    It is in ASCII, and has no trailing dot. An IP address or an invalid name gives None."""
    host, _ = split_address(address)
    try:
        name = ascii_host(host).removesuffix(".")
    except ValueError:
        return None
    labels = name.split(".")
    if len(name) > MAX_NAME_BYTES or NUMBER.fullmatch(labels[-1]):
        return None
    return name if all(map(LABEL.fullmatch, labels)) else None
