"""The numbers of an exchange: how a message is encoded, and how messages are mixed.

Start reading at `interface`, and then at `peer`. The daemon does the sending.

A message has m values, in *fields* such as the weights or a scalar. Its *form* says what its bytes
are (`learner.job.forms`). A *payload* is the bytes of one or more messages, as the daemon passes
them to the learner. A `Vector` is a tensor, or computes each *piece* (a short slice) on demand.
A *weight* is a parameter of the model, or a message's factor in a mean (its *mixing weight*).

With top-k compression, a peer's *public copy* is its message as the neighbours know it. A *place*
is an index into the message, and encoded data are vectors of 32-bit *words*. With a plan, the
*remainder* is what compression has left out of a peer's earlier messages.
"""
