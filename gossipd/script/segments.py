"""The model in memory that a training script and its learner share."""

from __future__ import annotations

import os
from collections.abc import Sequence

from gossipd.system.shared_memory import map_memory

BYTES_PER_VALUE = 4


class Segments:
    """Writable bytes of float32 values: `model`, and beside it `sent` with a delay, or `gradient`
    if gradients are corrected. The others are None."""

    def __init__(
        self, descriptors: Sequence[int], size_bytes: int, *, corrects: bool = False
    ) -> None:
        """Map the memory and close the descriptors. Raises ValueError for another size."""
        try:
            maps = [memoryview(map_memory(descriptor, size_bytes)) for descriptor in descriptors]
        finally:
            for descriptor in descriptors:
                os.close(descriptor)
        self.model = maps[0]
        self.gradient = maps.pop() if corrects else None
        self.sent = maps[1] if len(maps) > 1 else None
