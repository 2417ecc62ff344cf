"""Defines the messages that members send each other during a call of `gossipd.average`, which
computes a mean of tensors without a job (`daemon.averaging`).

`key` is a digest of the caller's key. `number` counts the means that this key has had before.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from daemon.job.state.sum_notes import GroupTerms, Ready, SumState
from overlay.wire.codec import Packed, since

AVERAGES_SINCE = 20  # the protocol version
KEPT_SINCE = 21  # the one that added kept groups and kept means
MAX_NAMED = 64

Digest = Annotated[str, msgspec.Meta(max_length=32)]
Number = Annotated[int, msgspec.Meta(ge=0, lt=2**53)]
PeerId = Annotated[str, msgspec.Meta(max_length=64)]
# The `peers` of the sender's call, which also limit who may fetch the mean. None admits all.
Named = Annotated[tuple[PeerId, ...], msgspec.Meta(max_length=MAX_NAMED)] | None


class AverageStep(Packed, frozen=True, tag="average"):
    """A note for the agreement on the group. `layout` is a digest of the sender's description.
    `peers` counts only beside `GroupTerms`."""

    key: Digest
    number: Number
    layout: Digest
    note: GroupTerms | SumState
    peers: Annotated[Named, since(KEPT_SINCE)] = None

    def __post_init__(self) -> None:
        ready = self.note.ready if isinstance(self.note, SumState) else None
        if ready is not None and len(ready.exponents) != 2:
            raise ValueError("not two exponents")

    @property
    def is_calling(self) -> bool:
        """Whether the note says that its sender has a call, and so needs an answer."""
        return isinstance(self.note, GroupTerms)


class AverageAgain(Packed, frozen=True, tag="average again"):
    """An offer to sum with the members of the key's last mean, of whose ids `group` is a digest. It
    stands for the `GroupTerms` and the `SumState` of a member that hears just these and is `ready`,
    but only if all of them make it. A later `SumState` withdraws it."""

    key: Digest
    number: Number
    layout: Digest
    group: Digest
    session: Number
    smallest: Number
    ready: Ready
    peers: Named

    def __post_init__(self) -> None:
        if len(self.ready.exponents) != 2:
            raise ValueError("not two exponents")

    @property
    def is_calling(self) -> bool:
        """See `AverageStep`."""
        return True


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


class AverageQuestion(Packed, frozen=True, tag="average?"):
    """The sender wants to fetch the key's last mean. `question` is random."""

    key: Digest
    question: Number


class AverageAnswer(Packed, frozen=True, tag="average!"):
    """The sender knows of `number` means, and would give the `kept` one; 0 is none. A member that
    it does not admit gets the answer for an unknown key."""

    key: Digest
    question: Number
    number: Number
    kept: Number


CallNote = AverageStep | AverageAgain | AverageDiffers | AverageOver
AverageNote = CallNote | AverageQuestion | AverageAnswer
