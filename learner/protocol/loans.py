"""Passes the parts of a payload between the daemon and its learner in shared memory. No I/O.

A *segment* is a block of shared memory, and a *pool* reuses segments (`shared_memory`). A part
travels in one of three ways:
- a small part is copied into the frame;
- a pool's segment is *lent*: the other process reads it, and keeps it mapped for the next loan;
- any other part is copied to a new segment, which is *given* to the other process.

Rules kept here:
- a lent segment stays out of its pool until the borrower's last view of it is gone. The borrower
  says so in its next frame. So no process overwrites what the other one still reads;
- a segment's descriptor travels with its first loan only;
- the borrower unmaps a segment when a frame says that its owner has closed it;
- a learner may run a job's code, so frames are not trusted: an invalid one raises ValueError.
"""

from __future__ import annotations

import mmap
import os
from collections import deque
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from gossipd.system.shared_memory import copy_to_new_segment
from learner.protocol.shared_memory import (
    SHARED_BYTES,
    Segment,
    close_all,
    lease,
    segment_of,
)

# More descriptors than fit into one message (SCM_MAX_FD is 253) are never sent. Further parts are
# in the frame.
MAX_DESCRIPTORS = 200
# Each mapping takes a descriptor. Beyond so many, segments are copied instead of lent.
MAX_MAPPED = 256

# Where a part is. It comes with a number: the part's size for the first two, else the segment's
# number. A SHOWN part is in a segment that the sender has borrowed from the receiver.
IN_FRAME, GIVEN, FIRST_LENT, LENT, SHOWN = range(5)


class Notes(NamedTuple):
    """What a frame says about memory: (where, number) of each part, the numbers of the receiver's
    segments that are returned, and those of the sender's that are closed. On Windows,
    `handles` stand for the frame's descriptors (`gossipd.system.channels`)."""

    parts: Sequence[tuple[int, int]] = ()
    returned: Sequence[int] = ()
    closed: Sequence[int] = ()
    handles: Sequence[int] = ()


class Loans:
    """What one end of a channel has lent and borrowed."""

    def __init__(self) -> None:
        self._known: dict[int, Segment] = {}  # own segments that the other process has mapped
        self._lent: dict[int, list[memoryview]] = {}  # a view for each loan of these
        self._mapped: dict[int, Segment] = {}  # those of the other process
        self._returned: deque[int] = deque()  # since the last frame; any thread appends

    def has_to_copy(self, parts: Sequence[memoryview]) -> bool:
        """Whether `send` copies one of these parts, which takes time."""
        return any(self._place(part) == GIVEN for part in parts)

    def send(self, parts: Sequence[memoryview]) -> tuple[Notes, list[memoryview], list[int]]:
        """The notes for the next frame, the parts that are in it, and its descriptors, which the
        caller closes. Raises OSError without enough memory; the channel is then of no use."""
        places: list[tuple[int, int]] = []
        in_frame: list[memoryview] = []
        descriptors: list[int] = []
        try:
            for part in parts:
                place = self._place(part)
                segment = segment_of(part)
                if place in (GIVEN, FIRST_LENT) and len(descriptors) == MAX_DESCRIPTORS:
                    place = IN_FRAME
                if place == IN_FRAME:
                    in_frame.append(part)
                elif segment is not None and not segment.is_lent:
                    assert segment.descriptor is not None
                    descriptors.append(os.dup(segment.descriptor))
                elif place == GIVEN:
                    descriptors.append(copy_to_new_segment(part))
                if segment is None or place in (IN_FRAME, GIVEN):
                    places.append((place, part.nbytes))
                    continue
                if place == FIRST_LENT:
                    assert segment.descriptor is not None
                    descriptors.append(os.dup(segment.descriptor))
                    self._known[segment.number] = segment
                if place != SHOWN:
                    self._lent.setdefault(segment.number, []).append(part)
                places.append((place, segment.number))
        except BaseException:
            close_all(descriptors)
            raise
        returned = [self._returned.popleft() for _ in range(len(self._returned))]
        closed = [number for number, segment in self._known.items() if segment.descriptor is None]
        for number in closed:
            del self._known[number]
        return Notes(places, returned, closed), in_frame, descriptors

    def receive(
        self, notes: Notes, in_frame: memoryview, descriptors: Sequence[int]
    ) -> list[memoryview]:
        """The parts of a frame, which stay when its descriptors are closed. Raises ValueError if
        the notes do not fit, OSError if memory cannot be mapped."""
        parts = []
        unused = iter(descriptors)
        try:
            for place, number in notes.parts:
                if place == IN_FRAME:
                    parts.append(in_frame[:number])
                    in_frame = in_frame[number:]
                else:
                    parts.append(self._shared_part(place, number, unused))
                if place in (IN_FRAME, GIVEN) and len(parts[-1]) != number:
                    raise ValueError(f"a part of {len(parts[-1])} bytes instead of {number}")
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
        """The other process has ended: all loans are over. Views of its segments stay valid."""
        self._known = {}
        self._lent = {}
        self._mapped = {}

    def _place(self, part: memoryview) -> int:
        if part.nbytes < SHARED_BYTES:
            return IN_FRAME
        if (segment := segment_of(part)) is None or not segment.is_lent:
            return GIVEN
        if segment.descriptor is None:
            return SHOWN if self._mapped.get(segment.number) is segment else GIVEN
        if segment.number in self._known:
            return LENT
        return FIRST_LENT if len(self._known) < MAX_MAPPED else GIVEN

    def _shared_part(self, place: int, number: int, descriptors: Iterator[int]) -> memoryview:
        if place == SHOWN:
            return self._lent[number][-1]
        if place == GIVEN:
            return memoryview(mmap.mmap(next(descriptors), 0))
        if place == FIRST_LENT:
            if len(self._mapped) == MAX_MAPPED:
                raise ValueError(f"more than {MAX_MAPPED} segments are lent")
            self._mapped[number] = Segment(mmap.mmap(next(descriptors), 0), None, number)
        returned = self._returned  # capturing `self` would keep all other segments alive
        return lease(self._mapped[number], lambda segment: returned.append(segment.number))
