"""Helpers for tests of a single overlay machine."""

import random

from overlay.machine.events import LinkUp, Received, Send, Wake
from overlay.machine.machine import OverlayMachine
from overlay.membership.view import Report
from overlay.timing import PROFILES
from overlay.wire.entries import Fate
from overlay.wire.messages import Accusation, Heartbeat, News

LAN = PROFILES["lan"]


def make_machine(member, *, profile=LAN, signer=None, **changes):
    return OverlayMachine(
        member(0, **changes),
        network_id=member("network").peer_id,
        profile=profile,
        rng=random.Random(1),
        now=0.0,
        signer=signer,
    )


def link(machine, record, now):
    """A link to a member, which the machine dialled."""
    return machine.handle(LinkUp(record, machine.table.digest, record.peer_id), now)


def linked(member, count=4):
    machine = make_machine(member)
    for number in range(1, count):
        link(machine, member(number), 0.0)
    for number in range(1, count):
        machine.handle(Received(member(number).peer_id, Heartbeat(machine.table.digest)), 0.0)
    machine.handle(Wake(), 1.5 * LAN.flush_s)  # send the remaining news about them
    return machine


def of(kind, effects):
    return [effect for effect in effects if isinstance(effect, kind)]


def sent(kind, effects):
    """The sent messages of this kind, or the sent accusations or fates."""
    messages = [e.message for e in of(Send, effects)]
    parts = {Accusation: "accusations", Fate: "fates"}
    if kind in parts:
        return [item for m in messages if isinstance(m, News) for item in getattr(m, parts[kind])]
    return [message for message in messages if isinstance(message, kind)]


def reported(effects):
    return [effect.kind for effect in of(Report, effects)]
