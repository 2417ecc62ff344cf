"""The failure detector: SWIM with Lifeguard.

Start at `detector`. A member's observers are its neighbours on the hash rings, which are circular
orders of all members (`overlay.topology.rings`). Nothing here does I/O, and the time is an
argument.

Terms:
- an accusation's *author* is the observer, and its *subject* is the accused member;
- a *verdict* is a peer's decision that a member is dead;
- a peer *misses* a member that it has accused itself and still cannot reach. It is *alone* if it
  misses all other live members.
"""
