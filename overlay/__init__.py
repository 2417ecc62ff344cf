"""The overlay network: membership, links between neighbours, and transfers over these links.

Start at `machine/machine.py`, which makes all decisions with the help of `membership`, `detection`
and `topology`. `runtime` is its driver on Trio, and `peer` is the API for other programs. The
overlay imports neither torch nor the training code, and sees notes and blobs only as bytes.

Terms that several folders use:
- *table* of members: each peer's copy of all member entries and fates. A member is *live* if it is
  alive or suspect, and *absent* if it is dead or has left. A *former member* was absent for so long
  that the table has dropped it, but is still dialled.
- *news*: a changed member entry, a fate, an accusation or a revocation. Each peer forwards it on
  its links.
- *dial*: to open a connection. A *hidden* member cannot be dialled, as behind a NAT router. A
  *relay-only* member does nothing but relay.
- *incarnation*: a counter in a member entry. The member raises it after a restart, and to *refute*
  a suspicion.
- *accusation*, *fate*: an observer's signed report of a failure, and the state of a member that is
  not alive: suspect, dead, left or revoked. A fate's accusations are its *votes*.
- *authority*, *chain*: the network's root certificate, and a member's certificate followed by its
  issuer's.
- *note*: a small message to one neighbour. In the readers of data, it is a remark or warning for
  the owner.
- *topic*: the name of a kind of notice. A member has one current notice on each topic.
- *blob*, *stream*: a large block of bytes that a neighbour fetches, such as a model, and a named
  series of such blocks.
- *digest*: a hash, by which peers see that they have the same bits.
"""
