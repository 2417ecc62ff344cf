"""Exchanges models in each round: chooses the partners, moves the messages, and weights them.

Start reading at `interface`. `rounds` implements it for *sync* jobs, in which neighbours train the
same round and wait for each other. `async_rounds` does so for *async* jobs, in which no peer waits.

A peer *announces* each round's message with a note. A neighbour requests the message with a `Want`,
and gets an `Offer` that describes it, and then the bytes. Their field `version` is a round's
number. A request *ahead* is made before the message exists. A peer's *row* of the mixing matrix has
the weights of its partners.

A round *counts* if it advances the round's number. A peer that is *cut off* from its partners
repeats the round instead.

The connection between two peers is *slow* if one of them finds that a message takes too long for a
round. They then swap messages in the *background*, as all peers of an async job do (`edges`).
Afterwards each adds a *delta* to its model: weight × (partner's message − own message).

With a plan, members tell each other their *conditions* before each exchange: their measured times,
and the digest of their joint model (`planner`). *Holders* have the joint model on which the others
agree, and an *entrant* fetches it from one of them (`learner.job.agreement`).
"""
