"""Knows which model a script holds, and shows it the shared one.

A script holds the *shared model*, which is the result of the last exchange, from loading it until
its next step. While the model is streamed, it loads only fragments, and so never holds it. To
evaluate or save that model, it is then *shown*: loaded for a block, after which the script gets its
own weights back, bit for bit.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from gossipd.script.metrics.best_model import Candidates
from gossipd.script.metrics.evaluations import Evaluations
from gossipd.script.protocol import Message
from gossipd.script.terminal import say
from gossipd.script.transport.connection import Attachment, Connection
from gossipd.script.turns.handover import Handover
from gossipd.script.turns.local_steps import LocalSteps
from gossipd.script.turns.turn_state import Apply

WRITTEN_IN_BLOCK = (
    "the weights were changed within `with peer.joint_model()`. That block only shows the joint"
    " model, so the change is undone. Load or edit weights after the block"
)


class HeldModel:
    """The weights of one script, beside the shared model."""

    def __init__(
        self,
        connection: Connection,
        local: LocalSteps,
        *,
        handover: Handover,
        evaluations: Evaluations,
        candidates: Candidates,
    ) -> None:
        self.is_shared_joint = False
        """Whether the shared model is a joint model."""
        self.has_unsent_legs = False
        """Whether the script's weights have steps of earlier legs that no exchange has had."""
        self.is_shown = False
        """Whether the script holds another model for a block."""
        self._connection = connection
        self._local = local
        self._steps = local.steps
        self._handover = handover
        self._evaluations = evaluations
        self._candidates = candidates
        self._dropped_steps = 0  # this turn's steps that were lost when the model was replaced
        self._exchanges = 0  # how often each of its weights has got a result

    @property
    def version(self) -> tuple[int, int]:
        """Changes whenever a turn's exchange has ended, or the guard changes the weights."""
        return self._exchanges, self._handover.guard.changes

    @property
    def has_new_steps(self) -> bool:
        """Whether the weights have steps of this turn or leg."""
        return self._steps.taken > self._dropped_steps

    @property
    def is_just_replaced(self) -> bool:
        """Whether another model has replaced all steps of this turn or leg."""
        return self._dropped_steps > 0 and not self.has_new_steps

    @property
    def is_joint(self) -> bool:
        """Whether all trainable tensors are those of a joint model."""
        holds_shared = self.is_shown or not (self.has_new_steps or self.has_unsent_legs)
        if not (self.is_shared_joint and holds_shared) or self._handover.has_new_layers():
            return False
        return self._handover.loaded.matches()  # this waits for the device, so it comes last

    def on_offer(self) -> None:
        self.is_shared_joint = False
        self._dropped_steps = 0

    def apply(self, attachment: Attachment, apply: Apply, *, is_ending: bool) -> None:
        """Load the shared model, or what an entry has changed in it."""
        self.has_unsent_legs = apply.is_streamed and apply.changed is not None
        if apply.is_streamed and apply.changed is not None:
            # A script that ends may have loaded its best weights, which must stay.
            if not is_ending and self._handover.apply_fragments(apply.changed):
                self._exchanges += 1
            return
        self._exchanges += 1
        if apply.changed is None:  # the whole model is replaced
            self._local.forget_model()
            self._dropped_steps = self._steps.taken
        self._handover.apply(attachment, apply.changed, keeps_steps=apply.keeps_steps)

    def evaluate(self, attachment: Attachment, *, is_overlapping: bool) -> Message:
        """Evaluate the shared model, which is the one that an export would have."""
        if not (is_overlapping or self.has_unsent_legs):
            with self._handover.keeping_modes():
                return self._score()
        with self._showing(attachment, _shared_model(attachment)):
            return self._score()

    def evaluate_candidate(self, attachment: Attachment, key: str) -> Message:
        """Evaluate the candidate whose file has come with the last message."""
        vector = self._connection.take_vector()
        with self._candidates.showing_personal(key), self._showing(attachment, vector):
            return self._score()

    @contextmanager
    def showing_shared(self, attachment: Attachment) -> Iterator[None]:
        """Let the script's own code see the shared model, which must not change meanwhile."""
        with self._showing(attachment, _shared_model(attachment)), self._handover.hiding_copies():
            yield
            if not self._handover.loaded.matches():
                say(WRITTEN_IN_BLOCK)

    @contextmanager
    def _showing(self, attachment: Attachment, vector: memoryview | None) -> Iterator[None]:
        with self._handover.keeping_modes(), self._handover.showing(attachment, vector):
            self.is_shown = True
            try:
                yield
            finally:
                self.is_shown = False

    def _score(self) -> Message:
        return self._handover.score(self._evaluations.answer_together)


def _shared_model(attachment: Attachment) -> memoryview | None:
    return attachment.segments.model if attachment.segments else None
