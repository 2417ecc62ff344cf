"""The overlay network: membership, links between neighbours, and transfers over these links.

Start at `machine/machine.py`, which makes all decisions with the help of `membership`, `detection`
and `topology`. `runtime` is its driver on Trio, and `peer` is the API for other programs. The
overlay imports neither torch nor the training code, and sees notes and blobs only as bytes.

Several of its folders use these terms:
- to *dial* is to open a connection. A *hidden* member cannot be dialled, as behind a NAT router;
- any member can be the relay of a hidden member. A *relay-only* member does nothing else;
- each peer has a *table* with all members' entries and fates. A member is *live* if it is alive or
  suspect, and *absent* if it is dead or has left;
- *news* is a changed entry, a fate, an accusation or a revocation. It floods the overlay: each peer
  forwards it on its links;
- a *vote* is an accusation inside a fate, as the proof of that fate.
"""
