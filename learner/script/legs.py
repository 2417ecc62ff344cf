"""What a script's trainer remembers from leg to leg, while its `x` is the joint model."""

from __future__ import annotations

from fractions import Fraction

from gossipd.script.protocol import Message
from learner.job.streaming import Fragment, Leg
from learner.model.vector import Layout
from learner.script.fragments import ranges_of


class Legs:
    """One period of streaming."""

    def __init__(self, layout: Layout, *, has_joint_buffers: bool) -> None:
        self._layout = layout
        # A joint state has no buffers. Those in `x` are this peer's until their fragment's entry.
        self._own_buffer_values = 0 if has_joint_buffers else layout.dimension - layout.trained
        self._corrected = slice(0, 0)  # the weights of the last result, until the script is told
        self._unsent_share = Fraction(0)  # of the last weights of a script that has ended

    @property
    def has_own_buffers(self) -> bool:
        """Whether some buffers in `x` are not joint yet."""
        return self._own_buffer_values > 0

    @property
    def has_last_weights(self) -> bool:
        """Whether fragments of a script that has ended have yet to leave."""
        return self._unsent_share > 0

    def announce(self, leg: Leg, *, is_fixed: bool, is_joint: bool) -> Message:
        """Return the fields of `gossipd.script.transport.requests.Leg`, which is sent once."""
        weights, buffers = ranges_of(self._layout, leg.fragment)
        corrected = self._corrected
        self._corrected = slice(0, 0)
        return {
            "first_step": leg.first_step,
            "steps": leg.steps,
            "weights": (weights.start, weights.stop),
            "buffers": (buffers.start, buffers.stop),
            "corrected": (corrected.start, corrected.stop),
            "is_fixed": is_fixed,
            "is_joint": is_joint,
        }

    def on_result(self, weights: slice, buffers: slice) -> None:
        self._corrected = weights
        self._own_buffer_values -= buffers.stop - buffers.start

    def on_script_ended(self) -> None:
        """Note that the script has written all of its weights, of which none has left."""
        self._unsent_share = Fraction(1)

    def on_sent(self, fragment: Fragment) -> None:
        """The number of fragments may change before all of the last weights have left."""
        self._unsent_share -= Fraction(1, fragment.count)

    def drop_last_weights(self) -> None:
        self._unsent_share = Fraction(0)
