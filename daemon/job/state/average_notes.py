"""Defines the messages that members send each other during a call of `gossipd.average`, which
computes a mean of tensors without a job (`daemon.averaging`).

`key` is a digest of the caller's key. `number` counts the means that this key has had before.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from daemon.job.state.sum_notes import GroupTerms, SumState
from overlay.wire.codec import Packed

AVERAGES_SINCE = 20  # the protocol version

Digest = Annotated[str, msgspec.Meta(max_length=32)]
Number = Annotated[int, msgspec.Meta(ge=0, lt=2**53)]


class AverageStep(Packed, frozen=True, tag="average"):
    """A note for the agreement on the group. `layout` is a digest of the sender's description."""

    key: Digest
    number: Number
    layout: Digest
    note: GroupTerms | SumState

    def __post_init__(self) -> None:
        ready = self.note.ready if isinstance(self.note, SumState) else None
        if ready is not None and len(ready.exponents) != 2:
            raise ValueError("not two exponents")


class AverageDiffers(Packed, frozen=True, tag="average differs"):
    """The sender's layout is not the receiver's. `description` has the first entries of its own:
    its masking, and the type and shape of each tensor, each after its name."""

    key: Digest
    number: Number
    description: Annotated[tuple[tuple[str, str], ...], msgspec.Meta(max_length=8192)]


class AverageOver(Packed, frozen=True, tag="average over"):
    """The receiver is late. `number` is that of the key's next mean."""

    key: Digest
    number: Number


AverageNote = AverageStep | AverageDiffers | AverageOver
