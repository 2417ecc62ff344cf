"""The numbers of an exchange: how a message is encoded, and how messages are mixed.

Start reading at `interface`, and then at `peer`. The daemon does the sending. For a joint model,
go on with `sliced`.

A message has m values, in its fields. A payload from the daemon has the bytes of one or more
messages. A `Vector` is a tensor, or computes each piece on demand. A *weight* is a parameter of the
model, or a message's factor in a mean (its *mixing weight*).

With top-k compression, a *place* is an index into the message, and encoded data are vectors of
32-bit *words*.
"""
