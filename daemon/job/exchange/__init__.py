"""Exchanges models in each round: chooses the partners, moves the messages, and weights them.

Start reading at `interface`. `rounds` implements it for sync jobs, and `async_rounds` for async
jobs.

A peer announces each round's message with a note. A neighbour requests the message with a `Want`,
and gets an `Offer` that describes it, and then the bytes. Their field `version` is a round's
number. A request *ahead* is made before the message exists. A peer's *row* of the mixing matrix has
the weights of its partners.

The connection between two peers is *slow* if one of them finds that a message takes too long for a
round. They then swap messages in the *background*, as all peers of an async job do (`edges`).
Afterwards each adds a *delta* to its model: weight × (partner's message − own message).

With a plan, members tell each other their *conditions* before each exchange, such as their measured
times (`planner`). To compress with one joint model, they change to the sliced exchange
(`learner.slices`). `slice_turns` carries out its machine's work within a round, `slice_driver`
gives the machine its events at any time, and `slice_transfers` moves its blobs.
"""
