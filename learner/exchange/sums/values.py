"""Selects the values of a model that go into a secure sum, for learners and the laboratory.

Personal layers and frozen weights are left out.
"""

from __future__ import annotations

import hashlib
import math

import numpy as np
import torch
from torch import Tensor
from torch.nn.functional import pad

from learner.algorithms.base import Algorithm
from learner.exchange.sums.words import PIECE, Words
from learner.model.fragments import Ranges, take
from learner.model.vector import Layout

VARIANCE = "running_var"  # the buffer of torch's normalisation layers


class JointValues:
    """Extracts the m exchanged values from a model of d values. `words` is a message's layout as
    integers in the sum.
    """

    def __init__(self, algorithm: Algorithm) -> None:
        # A job with secure aggregation has one fragment, with all exchanged values. So all rounds
        # send the same values, and round 1 stands for them in `part` and `ranges`.
        fragments = algorithm.fragments
        layout = algorithm.trainer.layout
        bits = 16 if algorithm.settings.gossip.wire == "bf16" else 32
        message = algorithm.part(1)  # a message's fields and their lengths
        # The scalars and gradients that follow the model.
        self._extra_values = message.values - fragments.values
        # Only scaffold's mean gradient is declared as int8, so this is its length. The sum needs
        # that, because gradients get 16-bit words with their own unit.
        gradients = message.int8_count
        # `message.exact` counts the buffers and scalars, which always get 32-bit words.
        self._ranges = fragments.ranges(1)
        tensors = _parameter_sizes(layout, self._ranges)
        scalars = len(algorithm.scalars)
        self.words = Words(message.values, message.exact, bits, gradients, scalars, tensors)
        self._is_whole = fragments.values == layout.dimension
        self._variances = torch.empty(0, dtype=torch.long)  # their places in a message
        if fragments.exact:  # the number of exchanged buffer values
            # Flag the variances in a whole model, and then keep the flags of the exchanged values.
            flags = torch.zeros(layout.dimension, dtype=torch.bool)
            for entry, part in zip(layout.entries, layout.parts(flags), strict=True):
                part.fill_(entry.name.endswith(VARIANCE))
            self._variances = self.take(flags[None])[0].nonzero()[:, 0]

    def take(self, x: Tensor) -> Tensor:
        """Select these values from models [n, d], as [n, m]: a copy, or the models themselves."""
        return x if self._is_whole else take(x, self._ranges)

    def as_message(self, joint: Tensor) -> Tensor:
        """Pad the joint model's values [1, m] with zeros for a message's scalars and gradients. An
        update is a message minus the result."""
        return pad(joint, (0, self._extra_values)) if self._extra_values else joint

    def mend(self, joint: Tensor) -> None:
        """Clamp to 0 the variances in `joint`, float32 [m], that rounding has made negative.

        A layer adds its epsilon before it takes the square root, but that may be too little: a
        coarse unit follows from the largest change of all buffers.
        """
        joint[self._variances] = joint[self._variances].clamp_min(0)

    def digest(self, x: Tensor) -> str:
        """Return the SHA-256 of these values of the model x, float32 [d], on any device."""
        digest = hashlib.sha256()
        scratch = np.empty(PIECE, np.float32)
        for part in self._ranges:
            values = x[part].cpu().numpy()
            for at in range(0, len(values), PIECE):
                piece = values[at : at + PIECE]
                # Adding 0 turns −0 into 0. A peer that has joined by averaging other peers' models
                # may have 0 where they have −0, and must get the same digest.
                digest.update(np.add(piece, np.float32(0), out=scratch[: len(piece)]).data)
        return digest.hexdigest()


def _parameter_sizes(layout: Layout, ranges: Ranges) -> tuple[int, ...]:
    """Return the sizes of the parameters that lie in these ranges of the vector, in their order."""
    sizes = []
    start = 0
    for entry in layout.entries[: layout.parameters]:
        stop = start + math.prod(entry.shape)
        sizes.append(sum(max(0, min(stop, part.stop) - max(start, part.start)) for part in ranges))
        start = stop
    return tuple(filter(None, sizes))
