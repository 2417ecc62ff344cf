"""The notes that members exchange during a call of `average` (`daemon.averaging`).

Members that call with the same key first agree on a sum group, and then add up their tensors. These
fields occur in several notes:
- `key`: a digest of the key, a name that the callers choose.
- `number`: how many means have been computed for this key before.
- `layout`: the digest of the layout of the sender's tensors.

The agreement reuses the notes of secure aggregation (`sum_notes`). Here, `Ready` has exactly two
`exponents`: with masks, the sender's floats are below 2**exponents[0] in magnitude, and its
integers below 2**exponents[1].
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from daemon.job.state.sum_notes import GroupTerms, Ready, SumState
from overlay.wire.codec import Packed

MAX_NAMED = 64  # the most ids in `Named`

Digest = Annotated[str, msgspec.Meta(max_length=32)]
Number = Annotated[int, msgspec.Meta(ge=0, lt=2**53)]
PeerId = Annotated[str, msgspec.Meta(max_length=64)]
# The members that the sender *admits*: only they may be in its mean, or fetch it. None admits all.
Named = Annotated[tuple[PeerId, ...], msgspec.Meta(max_length=MAX_NAMED)] | None


class AverageStep(Packed, frozen=True, tag="average"):
    """Wraps a `note` of the agreement: the sender's conditions for a group (`GroupTerms`), or how
    far it has got (`SumState`). `peers` is read only with the former.
    """

    key: Digest
    number: Number
    layout: Digest
    note: GroupTerms | SumState
    peers: Named = None

    def __post_init__(self) -> None:
        ready = self.note.ready if isinstance(self.note, SumState) else None
        if ready is not None and len(ready.exponents) != 2:
            raise ValueError("not two exponents")

    @property
    def is_calling(self) -> bool:
        """Whether the note says that its sender has a call in progress, and needs an answer."""
        return isinstance(self.note, GroupTerms)


class AverageAgain(Packed, frozen=True, tag="average again"):
    """A shortcut: an offer to sum with the same members as in the key's last mean.

    If all these members make the offer, it replaces their `GroupTerms` and `SumState` messages. A
    later `SumState` withdraws the offer.

    - `group`: a digest of the ids of these members.
    - `session`: the random number that the sender's `GroupTerms` would have.
    - `smallest`: the sender's minimum number of members in the mean.
    - `ready`: the sender's public key, weight and value range for the sum.
    """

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
        """See `AverageStep.is_calling`."""
        return True


class AverageDiffers(Packed, frozen=True, tag="average differs"):
    """Says that the sender's tensors do not match the receiver's.

    `description` has the first (name, value) entries of the sender's description: whether it masks
    its values, and the type and shape of each tensor.
    """

    key: Digest
    number: Number
    description: Annotated[tuple[tuple[str, str], ...], msgspec.Meta(max_length=8192)]


class AverageOver(Packed, frozen=True, tag="average over"):
    """Says that the receiver is too late for a mean. Here, `number` is that of the last mean."""

    key: Digest
    number: Number


class AverageQuestion(Packed, frozen=True, tag="average?"):
    """Asks whether the receiver can give the key's last mean. `question` is a random number that
    the answer repeats.
    """

    key: Digest
    question: Number


class AverageAnswer(Packed, frozen=True, tag="average!"):
    """The answer to an `AverageQuestion`.

    - `number`: how many means of this key the sender knows of.
    - `kept`: the number of the mean that the sender can give; 0 if it has no mean to give.

    A member that the sender does not admit gets the same answer as for an unknown key.
    """

    key: Digest
    question: Number
    number: Number
    kept: Number


CallNote = AverageStep | AverageAgain | AverageDiffers | AverageOver
AverageNote = CallNote | AverageQuestion | AverageAnswer
