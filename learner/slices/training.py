"""Counts the *training* in a model: the sum of its rounds over all owners that took steps in them.

Of two histories, that with more training wins. So the count goes wherever the model goes: into a
checkpoint, to a peer that fetches the model, and into the first head of a new history. A head
counts each of the model's parts, because an entry may lack a change for some slices only.

Rules kept here:
- only a round that advances the run adds training. So a peer that repeats a round alone gains
  nothing on the others, however quick it is;
- a mean of models has all the training of each. They have most of it in common, so the mean gets
  the highest count, and not the sum.
"""

from __future__ import annotations

from collections.abc import Iterable

from learner.slices.history import MAX_MEMBERS, Entry


def in_parts_after(entry: Entry) -> int:
    """Return `Head.training` after an entry."""
    head = entry.head
    training = 0
    for number, result in entry.results.items():
        active = [member for member in result.header.contributors if member.weight]
        training += head.turn.span * head.parts.count(number) * len(active)
    return head.training + head.share_of(training)


def after_entry(entry: Entry) -> int:
    """Return the training in the joint model after an entry."""
    training = in_parts_after(entry) // len(entry.head.parts)
    return possible(training, round=entry.head.next_round)


def after_mean(counts: Iterable[int], *, active: int, span: int, round: int) -> int:
    """Return the training in a mean of whole models, whose turn of `span` rounds ends with `round`.
    `counts` are those of the models before that turn, in which `active` owners have taken steps."""
    return possible(max(counts) + active * span, round=round)


def possible(training: int, *, round: int) -> int:
    """Limit a count to what a history can have by this round. So the wrong count of a faulty peer
    cannot overflow a message."""
    return min(training, round * MAX_MEMBERS)
