"""Maps the memory that a training script shares with its learner. A *segment* is one block of it,
with one purpose. The *learner* is the daemon's process that mixes the script's weights with those
of other peers. A *turn* is the script's local training in one round.

The learner creates the segments, and names them in its welcome. Each has four bytes for each value
of the model; pages that nobody touches take no memory.

Releases up to 0.5.0 know at most two segments, by their position (`released_names`). They have no
`correction`: its values are in `gradient` when a turn begins.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass, fields

from gossipd.system.shared_memory import map_memory

BYTES_PER_VALUE = 4


@dataclass(frozen=True, slots=True)
class Segments:
    """Writable bytes. A segment that the job does not need is None."""

    model: memoryview
    """float32 [dimension]. The script writes when the learner asks for it, else the learner."""
    sent: memoryview | None = None
    """If turns may have a delay, float32 [dimension]: `model` as the script has seen it last."""
    correction: memoryview | None = None
    """Towards the script, bfloat16 [2, trained]: `scaffold`'s correction, and its lookahead. Only
    the algorithm writes it, between turns."""
    gradient: memoryview | None = None
    """Towards the learner, float32 [trained]: a turn's mean gradient. Only the script writes it,
    between `turn` and `written`."""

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


def segment_names(*, has_delay: bool, corrects: bool) -> tuple[str, ...]:
    """List the segments of a job that `has_delay`, or `corrects` gradients."""
    names = ["model"]
    if has_delay:
        names.append("sent")
    if corrects:
        names += ["correction", "gradient"]
    return tuple(names)


def released_names(*, has_delay: bool, corrects: bool) -> tuple[str, ...]:
    """List the segments as releases up to 0.5.0 pass them, where a correction excludes a delay."""
    if corrects:
        return ("model", "gradient")
    return segment_names(has_delay=has_delay, corrects=False)
