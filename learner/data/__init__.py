"""Reads a peer's data, holds some records out, and gives the trainer its batches.

Start at `dataset`, then read `loading` and `sources`. The folders `disk` and `tables` read files,
`features` applies a base, and `held_out` decides the split.

Terms, also of these folders:
- A *source* says where the data are, such as `csv:PATH`. It may have its own test set.
- A *reader* stands in for a tensor that is too large for memory, and reads samples on demand.
- A group is always a group of records, and a note is always a remark or warning for the owner.
- A *partition* divides one data set into parts, to simulate non-IID data.
- `own` has the owner's private settings for reading the data (`OwnTable`).

The versions of the preparation are AS_STORED (1), AS_SEEN (2), BY_RECORD (3), WHOLE (4) and later
ones. A job that names none has UNNAMED, which is 2 (`gossipd.inputs.preparation`).
"""
