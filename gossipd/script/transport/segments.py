"""Maps the segments that a script shares with its learner.

The learner creates them, and lists their names in its welcome. Each has four bytes for each value
of the model; pages that are never touched take no memory.
"""

from __future__ import annotations

import math
import os
from collections.abc import Mapping
from dataclasses import dataclass, fields

from gossipd.system.pages import release
from gossipd.system.shared_memory import map_memory

BYTES_PER_VALUE = 4
BYTES_PER_CORRECTION = 2


@dataclass(frozen=True, slots=True)
class Segments:
    """The segments as writable bytes. A segment that the job does not need is None.

    In the shapes below, `dimension` is the number of exchanged values, and `trained` is the number
    of values in the parameters, without the buffers.
    """

    model: memoryview
    """The weights, float32 [dimension]. The script writes them only when the learner asks for that.
    At all other times, the learner may write them.
    """
    sent: memoryview | None = None
    """`model` as the script last wrote or loaded it, float32 [dimension]. Only an overlap needs
    it. While the model is streamed, it has the buffers that were sent, and at a script's end all
    of its weights."""
    correction: memoryview | None = None
    """From the learner to the script, bfloat16 [2, trained]: the correction and the lookahead. The
    learner writes it only between turns. While the model is streamed, only the lookahead is used,
    and the learner writes a fragment's part with its result.
    """
    gradient: memoryview | None = None
    """From the script to the learner, float32 [trained]: a turn's mean gradient. The script writes
    it only between the messages `turn` and `written`. While the model is streamed, the learner does
    not read it, and a script on the CPU adds up its gradients there.
    """
    fragment: memoryview | None = None
    """The fragment in flight, while the model is streamed. `FragmentAreas` has its layout."""

    @classmethod
    def map(cls, descriptors: Mapping[str, int], size_bytes: int) -> Segments:
        """Map the segments whose names this release knows, and close all descriptors. Raises
        ValueError for another size."""
        known = [field.name for field in fields(cls) if field.name in descriptors]
        try:
            maps = {name: memoryview(map_memory(descriptors[name], size_bytes)) for name in known}
        finally:
            for descriptor in descriptors.values():
                os.close(descriptor)
        return cls(**maps)

    def release_whole_turn(self, *, trained: int) -> None:
        """Free the mean gradient and the correction, which only a turn that is not streamed hands
        over. The script calls this, because only it knows when it has read the correction."""
        if self.gradient is not None and self.correction is not None:
            release(self.gradient)
            release(self.correction, stop=BYTES_PER_CORRECTION * trained)

    def release_fragment(self, *, trained: int) -> None:
        """Free what a script has written to the segment `fragment`. The correction stays, because
        the script may not have read it yet."""
        if self.fragment is not None:
            areas = FragmentAreas.of(self.fragment, trained=trained)
            release(self.fragment, stop=len(areas.values) + len(areas.gradient))


@dataclass(frozen=True, slots=True)
class FragmentAreas:
    """The areas of the segment `fragment`. Each has room for a third of the weights, and is used
    from its start."""

    values: memoryview  # the fragment's weights, float32. The learner appends its buffers
    gradient: memoryview  # from the script: its mean gradient, float32
    correction: memoryview  # from the learner: the correction of the last result, bfloat16

    @classmethod
    def of(cls, segment: memoryview, *, trained: int) -> FragmentAreas:
        """`trained` is the number of values in the model's parameters."""
        third = math.ceil(trained / 3)
        gradient = len(segment) - BYTES_PER_VALUE * (trained - third)
        correction = gradient + BYTES_PER_VALUE * third
        return cls(segment[:gradient], segment[gradient:correction], segment[correction:])


def segment_names(*, has_delay: bool, corrects: bool, streams: bool) -> tuple[str, ...]:
    """List the segments that a job needs. `has_delay` is true if it may have an overlap."""
    names = ["model"]
    if has_delay:
        names.append("sent")
    if corrects:
        names += ["correction", "gradient"]
    if streams:
        names.append("fragment")
    return tuple(names)
