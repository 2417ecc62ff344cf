"""The learner's side of a script's legs (`learner.job.streaming`).

While a model is streamed, the segment `model` has the joint model, and the script keeps its own
weights. It hands them over in the segment `fragment`, one fragment after each leg.

Rules kept here:
- a script that ends hands over all of its weights, in the segment `sent`. They leave in the
  following exchanges, and only then does the script count as ended.
"""

from __future__ import annotations

from fractions import Fraction
from itertools import accumulate

from gossipd.script.protocol import Message
from learner.job.streaming import Fragment, Leg
from learner.model.vector import Layout
from learner.script.attachment import AttachedScript
from learner.script.run_model import RunModel


def ranges_of(layout: Layout, fragment: Fragment) -> tuple[slice, slice]:
    """Return where a fragment's weights and buffers are in the vector. Its weights may begin and
    end within a tensor. A buffer belongs to the fragment in whose share it begins."""
    sizes = [entry.values for entry in layout.entries[layout.parameters :]]
    starts = list(accumulate(sizes, initial=0))
    share = fragment.part(starts[-1])
    first, stop = (next(at for at in starts if at >= end) for end in (share.start, share.stop))
    return fragment.part(layout.trained), slice(layout.trained + first, layout.trained + stop)


class Legs:
    """What is remembered from leg to leg."""

    def __init__(self, model: RunModel, script: AttachedScript, *, is_fixed: bool) -> None:
        """`is_fixed` is true if the job fixes its plan."""
        self.is_streamed = False
        self._model = model
        self._script = script
        self._is_fixed = is_fixed
        # A joint state has no buffers. The model's are this peer's until their fragment's entry.
        self._own_buffer_values = 0
        self._corrected = slice(0, 0)  # the weights of the last result, until the script is told
        self._unsent_share = Fraction(0)  # of the last weights of a script that has ended

    @property
    def has_own_buffers(self) -> bool:
        """Whether some buffers of the model are not joint yet."""
        return self._own_buffer_values > 0

    def begin(self, *, sent: Fragment | None, has_joint_buffers: bool) -> None:
        """Call this before the model gets the joint weights. If one fragment of the script's whole
        turn was `sent`, it keeps the others. Otherwise it loads the joint weights."""
        script = self._script
        memory = self._model.memory
        layout = memory.layout
        self.is_streamed = True
        self._own_buffer_values = 0 if has_joint_buffers else layout.dimension - layout.trained
        self._corrected = slice(0, 0)
        self.drop_last_weights()
        if sent is not None and script.has_ended:  # no script has the other fragments
            memory.sent.copy_(memory.x)
            self.on_script_ended(sent)
        script.is_streamed = True
        script.is_joint = not self.has_own_buffers
        script.changed_ranges = ()
        if sent is None or not script.hello.can_stream:
            script.reload_model()

    def stop(self) -> None:
        """Let the model be this peer's own again, as a merge or a whole turn needs."""
        self.is_streamed = False
        self._own_buffer_values = 0
        if self._unsent_share > 0:
            memory = self._model.memory
            memory.x.copy_(memory.sent)
            self._script.note_change((slice(0, memory.layout.dimension),))

    def announce(self, leg: Leg) -> Message:
        """Return the fields of `gossipd.script.transport.requests.Leg`, which is sent once."""
        weights, buffers = ranges_of(self._model.memory.layout, leg.fragment)
        corrected = self._corrected
        self._corrected = slice(0, 0)
        return {
            "first_step": leg.first_step,
            "steps": leg.steps,
            "weights": (weights.start, weights.stop),
            "buffers": (buffers.start, buffers.stop),
            "corrected": (corrected.start, corrected.stop),
            # Only a script of 0.9.0 reads these two.
            "is_fixed": self._is_fixed,
            "is_joint": self._script.is_joint,
        }

    def on_result(self, weights: slice, buffers: slice) -> None:
        """Note that an entry has changed these ranges of the model."""
        script = self._script
        script.note_change(
            tuple(part for part in (weights, buffers) if part not in script.changed_ranges)
        )
        self._corrected = weights
        self._own_buffer_values -= buffers.stop - buffers.start
        script.is_joint = not self.has_own_buffers

    def on_script_ended(self, sent: Fragment) -> None:
        """Note that the script has written all of its weights, of which one fragment leaves now."""
        self._unsent_share = 1 - Fraction(1, sent.count)

    def offer_last_weights(self, fragment: Fragment) -> bool:
        """Return whether a script that has ended has weights left, and count this fragment as sent.
        The number of fragments may change before all have left."""
        has_weights = self._unsent_share > 0
        self._unsent_share -= Fraction(1, fragment.count)
        return has_weights

    def drop_last_weights(self) -> None:
        """Send nothing further of a script that has ended."""
        self._unsent_share = Fraction(0)
