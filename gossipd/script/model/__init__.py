"""A script's model as one flat vector, and what must be equal in it at all peers.

Start reading at `tensors`, which copies a torch model to the vector and back. The subjects are:
- copying: `weights`, `tensors`, `arrays`, `names`, `buckets`;
- which tensors are exchanged: `selection`, `declarations`, `unfreezing`;
- what peers compare instead: `agreement`, `frozen`, `meaning`, `untrained`;
- warnings of changes that are not exchanged: `unshared`, `late_edits`, `fingerprint`;
- edits that a streamed result must not overwrite: `flight_edits`, `script_writes`.

A *property* is a named list of strings that must be equal at all peers. A script can declare a
tensor *shared*, so that it is exchanged although it is frozen, or *personal*, so that it may differ
between peers.
"""
