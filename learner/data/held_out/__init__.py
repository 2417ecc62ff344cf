"""Decides which records are held out, and keeps that split when an owner's data change.

Start at `split`. `records` identifies records, `drawing` makes a new split, `history` stores it,
and `changes` carries it over to changed data.

Terms, beside those of `learner.data`:
- A record's *side* is training, held out or unused.
- A record's *key* is a digest of its inputs. For a row of numbers, it joins two *halves*: a digest
  of the even columns, and one of the odd columns. Correcting one cell changes only one half.
- A *unit* is a set of records that must stay on one side: a group, equal records, or a single
  record.
- The *history* of a run's split has each record's side, and the digests by which the record is
  recognised later. Its *summary* lacks these digests.
- A data set is *shared* if all peers have it and divide it into parts. Otherwise it is a peer's
  *own*.
"""
