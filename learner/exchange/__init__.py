"""The numbers of an exchange: how a message is encoded, and how messages are mixed.

Start reading at `interface`, and then at `rounds.peer`, which chooses among the first three ways.
The daemon does the sending. Each way to exchange has a folder:
- `gossip`: whole messages among neighbours;
- `copies`: compressed changes among neighbours, with top-k or with a plan;
- `sliced`: compressed changes of one joint model, among all members;
- `sums`: secure aggregation.

The modules beside this one serve several ways:
- `codecs`, `wire_format` and `mixing` encode and average whole messages;
- `planned_messages`, `level_code` and `joint_model` are for plans that compress;
- `influence` and `evidence` measure whether a partner's model helps this peer.

A message has m values, in its fields. A payload from the daemon has the bytes of one or more
messages. A `Vector` is a tensor, or computes each piece on demand. A *weight* is a parameter of the
model, or a message's factor in a mean (its *mixing weight*).
"""
