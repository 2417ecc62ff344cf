"""Passes large payloads between the daemon and its learner in shared memory. No I/O.

Each part of a frame's payload travels by one of five *routes*:
- IN_FRAME: a small part is copied into the frame;
- FIRST_LENT: a pool's segment is *lent*, with its descriptor. The other process maps and reads it,
  and keeps it mapped for the next loan;
- LENT: such a segment is lent again, and needs no descriptor;
- SHOWN: the sender only names a segment that it borrowed from the receiver;
- GIVEN: any other part is at the start of a segment that the other process may keep. It is copied
  there, unless its memory was made to be given.

Rules kept here:
- a lent segment stays out of its pool until the borrower's last view of it is gone. The borrower
  reports that in its next frame. So no process overwrites what the other process still reads;
- the borrower unmaps a segment when a frame says that the lender has closed it;
- a learner may run a job's code, so frames are not trusted: an invalid frame raises ValueError.
"""

from __future__ import annotations

import contextlib
import mmap
import os
from collections import deque
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from gossipd.system.shared_memory import copy_to_new_segment, descriptor_to_pass, map_passed
from learner.protocol.shared_memory import (
    SHARED_BYTES,
    Segment,
    close_all,
    lease,
    segment_of,
    segment_to_give,
)

# One socket message carries at most 253 descriptors (SCM_MAX_FD). Parts beyond this limit are
# copied into the frame.
MAX_DESCRIPTORS = 200
# Each mapping uses up a descriptor. Beyond this number, segments are copied instead of lent.
MAX_MAPPED = 256

IN_FRAME, GIVEN, FIRST_LENT, LENT, SHOWN = range(5)


class Notes(NamedTuple):
    """What a frame says about shared memory."""

    # For each part: (route, size in bytes) for IN_FRAME and GIVEN, else (route, segment's number).
    parts: Sequence[tuple[int, int]] = ()
    returned: Sequence[int] = ()  # the receiver's segments that the sender no longer reads
    closed: Sequence[int] = ()  # the sender's segments that it has closed
    handles: Sequence[int] = ()  # on Windows, in place of descriptors (`gossipd.system.channels`)


class Loans:
    """What one end of a channel has lent and borrowed."""

    def __init__(self) -> None:
        self._known: dict[int, Segment] = {}  # own segments that the other process has mapped
        self._lent: dict[int, list[memoryview]] = {}  # for each lent segment, one view per loan
        self._mapped: dict[int, Segment] = {}  # the other process's segments that are mapped here
        # The borrowed segments that were released since the last frame. Any thread may append.
        self._returned: deque[int] = deque()

    def has_to_copy(self, parts: Sequence[memoryview]) -> bool:
        """Whether `send` copies one of these parts, which takes time."""
        return any(self._route(part) == GIVEN for part in parts)

    def send(self, parts: Sequence[memoryview]) -> tuple[Notes, list[memoryview], list[int]]:
        """Prepare the parts of the next frame.

        Returns the frame's notes, the parts to copy into the frame, and the descriptors to send,
        which the caller closes. Raises OSError without enough memory; the channel is then unusable.
        """
        routes: list[tuple[int, int]] = []
        in_frame: list[memoryview] = []
        descriptors: list[int] = []
        try:
            for part in parts:
                route = self._route(part)
                if route in (GIVEN, FIRST_LENT) and len(descriptors) == MAX_DESCRIPTORS:
                    route = IN_FRAME
                if route == IN_FRAME:
                    in_frame.append(part)
                    routes.append((route, part.nbytes))
                elif route == GIVEN:
                    descriptors.append(_descriptor_to_give(part))
                    routes.append((route, part.nbytes))
                else:
                    routes.append((route, self._lend(part, route, descriptors)))
        except BaseException:
            close_all(descriptors)
            raise
        returned = [self._returned.popleft() for _ in range(len(self._returned))]
        closed = [number for number, segment in self._known.items() if segment.descriptor is None]
        for number in closed:
            del self._known[number]
        return Notes(routes, returned, closed), in_frame, descriptors

    def receive(
        self, notes: Notes, in_frame: memoryview, descriptors: Sequence[int]
    ) -> list[memoryview]:
        """Return the parts of a received frame. They stay valid after the descriptors are closed.

        Raises ValueError if the notes are invalid, OSError if memory cannot be mapped.
        """
        parts = []
        next_descriptors = iter(descriptors)
        try:
            for route, number in notes.parts:
                if route == IN_FRAME:
                    parts.append(in_frame[:number])
                    in_frame = in_frame[number:]
                else:
                    parts.append(self._shared_part(route, number, next_descriptors))
                if route in (IN_FRAME, GIVEN) and len(parts[-1]) != number:
                    raise ValueError(f"a part of {len(parts[-1])} bytes instead of {number}")
            # Each return ends one loan.
            for number in notes.returned:
                self._lent[number].pop()
                if not self._lent[number]:
                    del self._lent[number]
            for number in notes.closed:
                del self._mapped[number]
        except (LookupError, StopIteration, TypeError) as error:
            raise ValueError(f"a frame names shared memory that is not there: {error!r}") from None
        return parts

    def close(self) -> None:
        """End all loans, because the other process has ended. Views of its segments stay valid."""
        self._known = {}
        self._lent = {}
        self._mapped = {}

    def _route(self, part: memoryview) -> int:
        if part.nbytes < SHARED_BYTES:
            return IN_FRAME
        # `is_lent` is false for a segment that was made to be given away.
        if (segment := segment_of(part)) is None or not segment.is_lent:
            return GIVEN
        # A segment without a descriptor is borrowed, or closed. If it was borrowed through this
        # channel, the receiver has it already.
        if segment.descriptor is None:
            return SHOWN if self._mapped.get(segment.number) is segment else GIVEN
        if segment.number in self._known:
            return LENT
        return FIRST_LENT if len(self._known) < MAX_MAPPED else GIVEN

    def _lend(self, part: memoryview, route: int, descriptors: list[int]) -> int:
        """Record a part that travels as FIRST_LENT, LENT or SHOWN, and return its segment's number.
        A first loan adds its descriptor to `descriptors`.
        """
        segment = segment_of(part)
        assert segment is not None
        if route == FIRST_LENT:
            assert segment.descriptor is not None
            descriptors.append(os.dup(segment.descriptor))
            self._known[segment.number] = segment
        if route != SHOWN:
            # This view keeps the segment out of its pool.
            self._lent.setdefault(segment.number, []).append(part)
        return segment.number

    def _shared_part(self, route: int, number: int, descriptors: Iterator[int]) -> memoryview:
        """Return a view of a received part that is in a segment."""
        if route == SHOWN:
            return self._lent[number][-1]
        if route == GIVEN:
            return memoryview(map_passed(next(descriptors)))[:number]
        if route == FIRST_LENT:
            if len(self._mapped) == MAX_MAPPED:
                raise ValueError(f"more than {MAX_MAPPED} segments are lent")
            self._mapped[number] = Segment(
                mmap.mmap(next(descriptors), 0), descriptor=None, number=number
            )
        # For FIRST_LENT and LENT: `lease` calls back when the last view is gone. The callback must
        # not capture `self`, which would keep all other segments alive.
        returned = self._returned
        return lease(self._mapped[number], lambda segment: returned.append(segment.number))


def _descriptor_to_give(part: memoryview) -> int:
    """Return a new descriptor of a segment with this part, which the other process may keep."""
    if (segment := segment_to_give(part)) is not None:
        assert segment.descriptor is not None
        with contextlib.suppress(OSError):  # as on a system without /proc
            return descriptor_to_pass(segment.descriptor)
    return copy_to_new_segment(part)
