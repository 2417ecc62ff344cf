"""Short constructors for messages."""

from overlay.wire.entries import Fate, State, Vote
from overlay.wire.messages import News


def told(*records):
    """A message with these records."""
    return News(records, (), ())


def fated(*fates):
    """A message with these fates."""
    return News((), fates, ())


def proven(machine, peer, incarnation=1):
    """A death with the votes of two observers of the peer, according to the table of `machine`."""
    observers = sorted(machine.graph.observers(peer))[:2]
    return Fate(
        peer, incarnation, State.DEAD, tuple(Vote(o, incarnation, True, b"") for o in observers)
    )


def witnessed(*accusations):
    """A message with these accusations."""
    return News((), (), accusations)


def subject_and_liar(world):
    """(a member, one of its observers that will lie about it, a neighbour of that observer)."""
    subject = world.peers[1]
    liar = next(p for p in world.up() if p.id in subject.machine.links)
    listener = next(
        p for p in world.up() if p.id in liar.machine.links and p not in (subject, liar)
    )
    return subject, liar, listener
