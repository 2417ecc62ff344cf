"""Holds the model of a run that scripts train, and checks that each new script fits it.

Here a model's facts are called `properties`, and its marks `frozen_hashes`.

Rules kept here:
- the first script of a run decides the layout and the properties. They are in the checkpoints, so
  that a restarted peer can give its model to other peers before its script is back;
- a model that grows gets new shared memory. The run switches to that memory when the script has
  written its weights there;
- all members can fetch a run's first weights. So with secure aggregation or differential privacy,
  a script that has trained outside the rounds never writes them. It is admitted, and the model
  *awaits* its weights from a checkpoint or a neighbour (`daemon.job.training.first_weights`);
- with secure aggregation, the same holds for new layers, so trained ones are refused;
- an optimizer's state enters the updates. So a private run takes a trained script only at a peer
  that resumes, where that state can stem from private steps.
"""

from __future__ import annotations

import json
from dataclasses import dataclass

import torch
from torch import Tensor

from gossipd.script.model import frozen
from gossipd.script.transport.handshake import Hello, Properties, to_properties
from learner.errors import LearnerError
from learner.job.algorithms import SCAFFOLD
from learner.job.plans import may_have_plan, may_stream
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
from learner.script.shared_model import SharedModel, layout_of
from learner.training.local_training import State

# A checkpoint's tensors.
PROPERTIES_KEY = "script.facts"
HASHES_KEY = "script.frozen"
SMALL_HASHES_KEY = "script.small_frozen"
OPTIMIZER_KEY = "script.optimizer"
CAME_TRAINED = (
    "it has trained before gossipd.private.attach, and its weights or its optimizer's state would"
    " reach the others without noise. Attach a new model before its first backward pass. If the"
    " weights have seen public data only, or come from this run's checkpoint, load them without the"
    " optimizer's state"
)
NEW_LAYERS_TRAINED = (
    "its new layers may have seen this owner's records, and all members could see them, in spite of"
    " privacy.secure_aggregation. Add layers with buffers before gossipd.attach, and train those"
    " that you unfreeze with an optimizer of torch; then start the script again"
)


@dataclass(frozen=True, slots=True)
class Growth:
    """The new memory for a script that trains more layers, and that script's hello."""

    memory: SharedModel
    hello: Hello


class RunModel:
    """One peer's model in a run: its weights in shared memory, and its properties."""

    def __init__(self, job: Job, layout: Layout | None, *, has_private_steps: bool = False) -> None:
        """`layout` is the layout of an earlier script, or None. `has_private_steps` is as in
        `Configure`. Raises LearnerError (model)."""
        self.properties: Properties = {}
        self.frozen_hashes: tuple[str, ...] = ()
        self.small_frozen_hashes: tuple[str, ...] | None = None
        """Those of them that must stay on this peer; None if no script has said which."""
        self.optimizer: dict[str, str] = {}
        """The settings of the first script's optimizers."""
        self.has_weights = False  # whether the shared memory has been filled with weights
        self.is_all_or_nothing = job.privacy.secure_aggregation
        self.growth: Growth | None = None
        """Set while the model grows: from `admit` until `grow`."""
        self._job = job
        self._has_private_steps = has_private_steps
        self._has_withheld = False  # whether a script was admitted without its weights
        self._shared = self._new_memory(layout) if layout is not None else None

    @property
    def memory(self) -> SharedModel:
        """The weights. They exist once a layout is known."""
        assert self._shared is not None, "no script was attached yet"
        return self._shared

    @property
    def awaits_weights(self) -> bool:
        """Whether the weights have to come from a checkpoint or a neighbour, and not a script."""
        return self._has_withheld and not self.has_weights

    @property
    def takes_first_weights(self) -> bool:
        """Whether the next script decides the layout, and writes the weights."""
        return not (self.has_weights or self._has_withheld)

    def must_withhold(self, hello: Hello) -> bool:
        """Whether a script's weights would tell what the job protects."""
        if self.is_all_or_nothing and hello.has_stepped:
            return True
        return self._job.privacy.active and hello.came_trained

    def admit(self, hello: Hello) -> SharedModel:
        """Check a script's model, and return the shared memory that the script must use. Raises
        LearnerError (layout) if the model differs from the run's model.
        """
        layout = layout_of(hello, buffers=self._job.model.buffers == "average")
        has_other_layout = self._shared is not None and layout != self._shared.layout
        grows = self.has_weights and has_other_layout and hello.has_grown
        resumes = self.has_weights or self._has_private_steps
        if self._job.privacy.active and hello.came_trained and not resumes:
            raise LearnerError("script", CAME_TRAINED)
        if self.is_all_or_nothing and grows:
            self._refuse_trained_layers(hello, layout)
        # While the run has no weights, the script decides the layout. Later, another layout is
        # accepted only as growth.
        if self._shared is None or (has_other_layout and self.takes_first_weights):
            self._shared = self._new_memory(layout)
        elif grows:
            self.growth = Growth(self._new_memory(layout), hello)
            return self.growth.memory
        if layout != self.memory.layout:
            difference = differences(
                dict(layout.shapes), dict(self.memory.layout.shapes), "in the run"
            )
            raise LearnerError(
                "layout",
                f"its model is not that of this run: {difference}. Start the run's script, or"
                " submit the job with --fresh",
            )
        self._compare_properties(hello)
        if not self.has_weights:
            self.optimizer = hello.optimizer
            self._has_withheld |= self.must_withhold(hello)
        return self.memory

    def _compare_properties(self, hello: Hello) -> None:
        """Raise LearnerError (layout) if a script's properties differ from the run's. Otherwise
        adopt the properties that the run does not have yet.
        """
        properties = _all_properties(hello)
        hashes = hello.frozen_hashes
        # Compare the script with the run as two peers compare their models: by hashes. `digest`
        # covers the required properties, and `meaning` also those that a script may leave out.
        frozen_weights_match = frozen.agree(
            frozen.digest(hashes), frozen.digest(self.frozen_hashes)
        )
        meanings = meaning(properties, hashes), meaning(self.properties, self.frozen_hashes)
        if not (
            frozen_weights_match
            and mean_the_same((digest(properties), digest(self.properties)), meanings)
        ):
            run_properties = {**self.properties, frozen.HASHES_PROPERTY: self.frozen_hashes}
            difference = differences(
                {**properties, frozen.HASHES_PROPERTY: hashes}, run_properties, "in the run"
            )
            raise LearnerError(
                "layout", f"its model does not mean what the run's does: {difference}"
            )
        self.properties = properties | self.properties
        self.frozen_hashes = self.frozen_hashes or hashes
        if self.frozen_hashes == hashes:
            self.small_frozen_hashes = hello.small_frozen_hashes

    def grow(self) -> None:
        """Switch to the new memory. The learner then saves a checkpoint, and restarts."""
        assert self.growth is not None
        old = self.memory
        self._shared = self.growth.memory
        self.properties = _all_properties(self.growth.hello)
        self.frozen_hashes = self.growth.hello.frozen_hashes
        self.small_frozen_hashes = self.growth.hello.small_frozen_hashes
        self.growth = None
        # With secure aggregation, keep the joint values of the old layers. The script's copy may be
        # rounded, or trained further.
        if self.is_all_or_nothing:
            old_views = dict(zip(old.layout.entries, old.layout.parts(old.x[0]), strict=True))
            new = self.memory
            for entry, view in zip(new.layout.entries, new.layout.parts(new.x[0]), strict=True):
                if entry in old_views:
                    view.copy_(old_views[entry])

    def _refuse_trained_layers(self, hello: Hello, layout: Layout) -> None:
        """Raise LearnerError (script) if the joint model would get new layers that were trained on
        this owner's data."""
        # The entries after the parameters are buffers, such as BatchNorm's statistics. New ones may
        # have seen the owner's records even without a training step.
        new_buffers = set(layout.entries[layout.parameters :]) - set(self.memory.layout.entries)
        if new_buffers or not hello.are_new_layers_untrained:
            raise LearnerError("script", NEW_LAYERS_TRAINED)

    def state(self, *, copy: bool) -> State:
        """Return the weights and all that describes them, as tensors for a checkpoint."""
        state = self.memory.state(copy=copy)
        if self.properties:
            state[PROPERTIES_KEY] = _tensor(encode((), self.properties))
        if self.frozen_hashes:
            state[HASHES_KEY] = _tensor("\n".join(self.frozen_hashes).encode())
        if self.frozen_hashes and self.small_frozen_hashes is not None:
            state[SMALL_HASHES_KEY] = _tensor(json.dumps(self.small_frozen_hashes).encode())
        if self.optimizer:
            state[OPTIMIZER_KEY] = _tensor(json.dumps(self.optimizer).encode())
        return state

    def restore(self, state: State) -> None:
        """Take the properties from a checkpoint, unless a script has sent them already."""
        if PROPERTIES_KEY in state and not self.properties:
            self.properties = to_properties(decode(bytes(state[PROPERTIES_KEY].numpy())))
        if HASHES_KEY in state and not self.frozen_hashes:
            self.frozen_hashes = tuple(bytes(state[HASHES_KEY].numpy()).decode().split("\n"))
        if SMALL_HASHES_KEY in state and self.small_frozen_hashes is None:
            self.small_frozen_hashes = tuple(json.loads(bytes(state[SMALL_HASHES_KEY].numpy())))
        if OPTIMIZER_KEY in state and not self.optimizer:
            self.optimizer = json.loads(bytes(state[OPTIMIZER_KEY].numpy()))

    def close(self) -> None:
        """Close the shared memory, so that no further script can get it."""
        if self._shared is not None:
            self._shared.close()

    def _new_memory(self, layout: Layout) -> SharedModel:
        corrects = self._job.algorithm.name == SCAFFOLD
        # Whether the script may overlap steps with an exchange.
        has_delay = self._job.training.delay > 0 or may_have_plan(self._job)
        return SharedModel(
            layout, has_delay=has_delay, corrects=corrects, streams=may_stream(self._job)
        )


def _all_properties(hello: Hello) -> Properties:
    """Combine a script's required and optional properties (`learner.protocol.tensors`). The prefix
    OPTIONAL tells them apart.
    """
    optional = list(hello.optional_properties.items())[:MAX_OPTIONAL]
    return hello.properties | {f"{OPTIONAL}{name}": values for name, values in optional if values}


def _tensor(data: bytes) -> Tensor:
    """Wrap bytes in a uint8 tensor, because a checkpoint stores tensors."""
    return torch.frombuffer(bytearray(data), dtype=torch.uint8)
