"""The model of a script's run: its memory, what it means, and whether another script's fits it.

Rules kept here:
- the first script of a run decides the layout and the facts. They are in the checkpoints, so that a
  restarted peer can give its model to others before its script is back;
- a script that trains more layers than before gets new memory, which becomes the run's when the
  script has written to it;
- a joint model (secure aggregation) takes no weights that a script has trained outside a round,
  because every member can fetch it.
"""

from __future__ import annotations

import torch
from torch import Tensor

from gossipd.script import frozen
from gossipd.script.protocol import Message
from learner.errors import LearnerError
from learner.job.algorithms import SCAFFOLD
from learner.job.settings import Job
from learner.model.vector import Layout
from learner.protocol.tensors import (
    MAX_OPTIONAL,
    OPTIONAL,
    decode,
    differences,
    digest,
    encode,
    mean_the_same,
    meaning,
)
from learner.script.answers import words_of
from learner.script.shared_model import SharedModel, layout_of
from learner.training.local_training import State

# A checkpoint's tensors.
FACTS, MARKS = "script.facts", "script.frozen"
TOO_OLD = "its copy of gossipd is too old for a job with privacy.secure_aggregation; upgrade it"
HAS_TRAINED = (
    "it has trained its model already, and all members could see these first weights, in spite of"
    " privacy.secure_aggregation. Start the script again, and attach before its first backward pass"
    " (a client of Flower: give `parameters`). If the weights have seen public data only, load them"
    " without the optimizer's state"
)
NEW_LAYERS_TRAINED = (
    "its new layers may have seen this owner's records, and all members could see them, in spite of"
    " privacy.secure_aggregation. Add layers with buffers before gossipd.attach, and train those"
    " that you unfreeze with an optimizer of torch; then start the script again"
)


class RunModel:
    """What the scripts of one peer train in a run."""

    def __init__(self, job: Job, known: Layout | None) -> None:
        """`known` is the layout of an earlier script. Raises LearnerError (model)."""
        self.facts: dict[str, tuple[str, ...]] = {}
        """What must be equal at all peers besides the layout, as the first script said it."""
        self.marks: tuple[str, ...] = ()
        """The same of its frozen weights (`gossipd.script.frozen`)."""
        self.has_weights = False
        self.is_joint = job.privacy.secure_aggregation
        self.grown: tuple[SharedModel, Message] | None = None
        """New memory and the script's hello, until the script has written to it."""
        self._job = job
        self._shared = self._new_memory(known) if known is not None else None

    @property
    def memory(self) -> SharedModel:
        """The weights."""
        assert self._shared is not None, "no script was attached yet"
        return self._shared

    def admit(self, hello: Message) -> SharedModel:
        """The memory for this script. Raises LearnerError (layout) if its model is another one."""
        layout = layout_of(hello, buffers=self._job.model.buffers == "average")
        is_other = self._shared is not None and layout != self._shared.layout
        if self.is_joint:
            self._refuse_own_weights(hello, layout, grows=is_other and hello.get("grown", False))
        if self._shared is None or (is_other and not self.has_weights):
            self._shared = self._new_memory(layout)
        elif is_other and hello.get("grown"):
            self.grown = self._new_memory(layout), hello
            return self.grown[0]
        if layout != self.memory.layout:
            wrong = differences(dict(layout.shapes), dict(self.memory.layout.shapes), "in the run")
            raise LearnerError(
                "layout",
                f"its model is not that of this run: {wrong}. Start the run's script, or submit the"
                " job with --fresh",
            )
        facts, marks = _meaning(hello)
        are_equal = frozen.agree(frozen.digest(marks), frozen.digest(self.marks))
        meanings = meaning(facts, marks), meaning(self.facts, self.marks)
        if not (are_equal and mean_the_same((digest(facts), digest(self.facts)), meanings)):
            run = {**self.facts, frozen.FACT: self.marks}
            wrong = differences({**facts, frozen.FACT: marks}, run, "in the run")
            raise LearnerError("layout", f"its model does not mean what the run's does: {wrong}")
        self.facts, self.marks = facts | self.facts, self.marks or marks
        return self.memory

    def grow(self) -> None:
        """The script has written all its layers, the mixed ones too, to the new memory, from which
        the next learner begins."""
        assert self.grown is not None
        old = self.memory
        (self._shared, hello), self.grown = self.grown, None
        self.facts, self.marks = _meaning(hello)
        if self.is_joint:  # the script's copy of the old layers may be rounded, or trained further
            kept = dict(zip(old.layout.entries, old.layout.parts(old.x[0]), strict=True))
            new = self.memory
            for entry, part in zip(new.layout.entries, new.layout.parts(new.x[0]), strict=True):
                if entry in kept:
                    part.copy_(kept[entry])

    def _refuse_own_weights(self, hello: Message, layout: Layout, *, grows: bool) -> None:
        """Raises LearnerError (script) if the joint model would get weights that were trained
        here."""
        if "stepped" not in hello:
            raise LearnerError("script", TOO_OLD)
        if not self.has_weights and hello["stepped"]:
            raise LearnerError("script", HAS_TRAINED)
        if self.has_weights and grows:
            new_buffers = set(layout.entries[layout.parameters :]) - set(self.memory.layout.entries)
            if new_buffers or not hello["untrained"]:
                raise LearnerError("script", NEW_LAYERS_TRAINED)

    def state(self, *, copy: bool) -> State:
        """The weights or a copy of them, and what they mean, for a checkpoint."""
        state = self.memory.state(copy=copy)
        if self.facts:
            state[FACTS] = _tensor(encode((), self.facts))
        if self.marks:
            state[MARKS] = _tensor("\n".join(self.marks).encode())
        return state

    def restore(self, state: State) -> None:
        """Take from a checkpoint what no script has said yet."""
        if FACTS in state and not self.facts:
            self.facts = words_of(decode(bytes(state[FACTS].numpy())))
        if MARKS in state and not self.marks:
            self.marks = tuple(bytes(state[MARKS].numpy()).decode().split("\n"))

    def close(self) -> None:
        """No further script can get the memory."""
        if self._shared is not None:
            self._shared.close()

    def _new_memory(self, layout: Layout) -> SharedModel:
        corrects = self._job.algorithm.name == SCAFFOLD
        return SharedModel(layout, has_delay=self._job.training.delay > 0, corrects=corrects)


def _meaning(hello: Message) -> tuple[dict[str, tuple[str, ...]], tuple[str, ...]]:
    """A script's facts and marks."""
    told = list(words_of(hello.get("meaning", {})).items())[:MAX_OPTIONAL]
    optional = {f"{OPTIONAL}{name}": words for name, words in told if words}
    return words_of(hello.get("facts", {})) | optional, tuple(map(str, hello.get("frozen", ())))


def _tensor(data: bytes) -> Tensor:
    return torch.frombuffer(bytearray(data), dtype=torch.uint8)
