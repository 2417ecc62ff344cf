"""Exchanges models in each round: chooses the partners, moves the messages, and weights them.

Start reading at `interface`. Each way to exchange has a folder with an `Exchange`:
- `gossip`: sync rounds with neighbours, whole or compressed;
- `async_gossip`: no peer waits for another;
- `sliced`: one joint model, compressed;
- `sums`: secure aggregation.

`plans` chooses between `gossip` and `sliced` in each turn. The modules beside this one serve
several ways.

A peer announces each round's message with a note. A neighbour requests the message with a `Want`,
and gets an `Offer` that describes it, and then the bytes. Their field `version` is a round's
number. A request *ahead* is made before the message exists. A peer's *row* of the mixing matrix has
the weights of its partners.

The connection between two peers is *slow* if one of them finds that a message takes too long for a
round. They then swap messages in the *background*, as all peers of an async job do (`edges`).
Afterwards each adds a *delta* to its model: weight × (partner's message − own message).

With a plan, members tell each other their *conditions* before each exchange, such as their measured
times. To compress with one joint model, they change to the sliced exchange (`learner.slices`).

Terms that several folders use:
- *update*: the change that a peer's steps make to its model in one round.
- *a round's message*: the vector that a peer *announces* to its partners, which then fetch it. It
  is *whole*, or has only compressed *changes*. Its *fields* are the vectors and scalars in it, and
  its *form* says what its bytes are.
- *reference*: the vector to which changes are added. Sender and receiver must have the same one.
- *public copy*, *remainder*: a peer's message as its neighbours know it from compressed changes,
  and what compression has left out so far.
- *donor*: a peer that gives its model to one that joins or has fallen behind.
- *peers to follow*: the neighbours whose round, and perhaps model, a peer has to take before it
  goes on.
- *idle peer*: a peer that mixes, but takes no steps, unlike an *active* one. Its *lag* is the
  number of last rounds whose steps its message lacks.
- a round *counts*, *rests*: it counts if it advances the round's number; a peer that is *cut off*
  from its partners repeats it instead. It rests if it only mixes, without steps.
- a peer's *size*: its number of training records.
- *pace*, *effective steps*: in rounds by the clock, a peer's number of steps in a round, and the
  common number of steps to which all peers scale their updates.
- *period*: the number of rounds after which a topology's graphs repeat.
- *correction*: what `scaffold` adds to each gradient, against client drift. Its *tracker* is the
  estimate of all peers' mean gradient, and its *lookahead* the outer momentum's move at a turn's
  start.
- *share*, *slice*: in a sum, each of n members cuts its vector into n shares. Member j adds up all
  j-th shares, which gives its slice of the sum.
- *all or nothing*: said of an exchange whose round succeeds for all members of a sum or is
  discarded, as with secure aggregation.
- a model *prevails*: if a merge leaves several models, all members adopt the one whose members have
  together trained the most rounds.
"""
