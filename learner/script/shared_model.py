"""The shared model and its segments, and its layout in checkpoints.

The first `layout.trained` values of the model are parameters, and the rest are buffers. With
`scaffold`, two more segments hold the script's mean gradient and the correction.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import safetensors
import torch
from torch import Tensor, nn

from gossipd.script.model.names import compared_name
from gossipd.script.transport.handshake import Hello
from gossipd.script.transport.segments import (
    BYTES_PER_VALUE,
    FragmentAreas,
    Segments,
    segment_names,
)
from gossipd.system.pages import release
from gossipd.system.shared_memory import new_segment
from learner.errors import LearnerError
from learner.metadata.checkpoint_metadata import checkpoint_files
from learner.model.vector import Entry, Layout
from learner.protocol import tensors
from learner.training.local_training import Correction

# The tensors in which a checkpoint stores the layout.
LAYOUT_KEY = "script.layout"  # names and shapes as JSON, uint8
PARAMETERS_KEY = "script.parameters"  # how many of these tensors are parameters
EXTRAS_KEY = "script.rest"  # `layout.rest` as JSON, uint8; see `NamedTensors`


@dataclass(frozen=True, slots=True)
class SharedFragment:
    """The `FragmentAreas` as tensors [1, …] for one fragment."""

    values: Tensor
    gradient: Tensor
    correction: Tensor


class SharedModel:
    """The segments that the learner shares with a script, and tensors that are views of them."""

    def __init__(
        self, layout: Layout, *, has_delay: bool, corrects: bool = False, streams: bool = False
    ) -> None:
        """Create the segments (`gossipd.script.transport.segments`).

        `has_delay` is true if the script may have an overlap, `corrects` if the job corrects
        gradients, and `streams` if it may stream the model. Raises LearnerError (model) if there is
        too little memory.
        """
        size_bytes = BYTES_PER_VALUE * layout.dimension
        try:
            names = segment_names(has_delay=has_delay, corrects=corrects, streams=streams)
            self.descriptors = {name: new_segment(size_bytes) for name in names}
            # `map` closes its descriptors, and the originals must stay open for scripts.
            copies = {name: os.dup(descriptor) for name, descriptor in self.descriptors.items()}
            segments = Segments.map(copies, size_bytes)
        except (OSError, ValueError) as error:
            raise LearnerError("model", f"no shared memory for {layout.text}: {error}") from error
        self.layout = layout
        self.x = _row(segments.model, torch.float32, layout.dimension)
        self._segments = segments
        self.gradient: Tensor | None = None
        """The mean gradient of the script's steps in a round, float32 [1, trained]."""
        self.correction: Correction | None = None
        if segments.gradient is not None and segments.correction is not None:
            self.gradient = _row(segments.gradient, torch.float32, layout.trained)
            # The segment `correction` has two bfloat16 vectors: the correction, then the lookahead.
            lookahead = segments.correction[torch.bfloat16.itemsize * layout.trained :]
            self.correction = Correction(
                _row(segments.correction, torch.bfloat16, layout.trained),
                _row(lookahead, torch.bfloat16, layout.trained),
            )

    @property
    def sent(self) -> Tensor:
        """The segment `sent`, float32 [1, d]."""
        assert self._segments.sent is not None, "the job has no overlap"
        return _row(self._segments.sent, torch.float32, self.layout.dimension)

    def fragment(self, weights: int, values: int) -> SharedFragment:
        """View the memory for a fragment with so many weights, and so many values in all."""
        assert self._segments.fragment is not None, "the job does not stream"
        areas = FragmentAreas.of(self._segments.fragment, trained=self.layout.trained)
        return SharedFragment(
            _row(areas.values, torch.float32, values),
            _row(areas.gradient, torch.float32, weights),
            _row(areas.correction, torch.bfloat16, weights),
        )

    def release_fragment(self) -> None:
        """Free the values and the gradient of the last fragment."""
        self._segments.release_fragment(trained=self.layout.trained)

    def release_turns(self) -> None:
        """Free all segments but the model, because no turn follows."""
        segments = self._segments
        for segment in (segments.sent, segments.correction, segments.gradient, segments.fragment):
            if segment is not None:
                release(segment)

    def close(self) -> None:
        """Close the descriptors, so that no further script can get the memory."""
        while self.descriptors:
            os.close(self.descriptors.popitem()[1])

    def state(self, *, copy: bool) -> dict[str, Tensor]:
        """The model and its layout, for a checkpoint."""
        shapes = [entry.shape for entry in self.layout.entries]
        text = bytearray(tensors.encode(zip(self.layout.names, shapes, strict=True)))
        stored = torch.frombuffer(text, dtype=torch.uint8)
        return {
            "x": self.x.clone() if copy else self.x,
            LAYOUT_KEY: stored,
            PARAMETERS_KEY: torch.tensor(self.layout.parameters),
            EXTRAS_KEY: torch.frombuffer(
                bytearray(json.dumps(self.layout.rest).encode()), dtype=torch.uint8
            ),
        }


def _row(memory: memoryview, dtype: torch.dtype, count: int) -> Tensor:
    return torch.frombuffer(memory, dtype=dtype, count=count)[None]


class NamedTensors(nn.Module):
    """A stand-in for the script's module. It offers only `state_dict`, with the script's tensor
    names, which is enough for exports and imports.
    """

    def __init__(self, layout: Layout, vector: Tensor) -> None:
        """`vector` has the exchanged values, float32 [d]."""
        super().__init__()
        exchanged = dict(zip(layout.names, layout.parts(vector), strict=True))
        for name, dtype in layout.rest.get("integers", {}).items():
            if name in exchanged:  # a job may keep its buffers out of the vector
                exchanged[name] = exchanged[name].round().to(getattr(torch, dtype))
        # `layout.rest` has the state_dict's other entries, the *extras*. `tied` maps each further
        # name of a tied weight to its exchanged name. `constants` are not exchanged at all.
        tied = layout.rest.get("tied", {})
        constants = layout.rest.get("constants", {})
        self.unhashed = tuple(layout.rest.get("unhashed", ()))  # see `learner.metadata.model_hash`
        self._tensors = {
            **exchanged,
            **{name: exchanged[first] for name, first in tied.items() if first in exchanged},
            **{
                name: torch.tensor(values, dtype=getattr(torch, dtype))
                for name, (dtype, values) in constants.items()
            },
        }

    def state_dict(self, *args: object, **kwargs: object) -> dict[str, Tensor]:  # type: ignore[override]
        return self._tensors


def layout_of(hello: Hello, *, buffers: bool) -> Layout:
    """Build the layout from a script's description of itself, with or without its buffers. Raises
    LearnerError (layout) if two tensors have the same name.
    """
    shapes = [*hello.parameters, *(hello.buffers if buffers else ())]
    extras = dict(hello.state_extras)
    # BatchNorm's counters tell only the steps before `attach`.
    constants = extras.get("constants", {})
    if unhashed := [name for name in constants if not name.endswith("num_batches_tracked")]:
        extras["unhashed"] = dict.fromkeys(unhashed, True)
    return _layout(shapes, len(hello.parameters), extras)


def stored_layout(checkpoints: Path) -> Layout | None:
    """Read the layout from a run's newest readable checkpoint; None if there is none."""
    for path in checkpoint_files(checkpoints):
        try:
            with safetensors.safe_open(path, framework="pt") as file:
                shapes = tensors.decode(bytes(file.get_tensor(LAYOUT_KEY).numpy()))
                parameters = int(file.get_tensor(PARAMETERS_KEY))
                # Checkpoints of earlier releases do not have it.
                has_extras = EXTRAS_KEY in file.keys()  # noqa: SIM118 (no dictionary)
                extras = (
                    json.loads(bytes(file.get_tensor(EXTRAS_KEY).numpy())) if has_extras else {}
                )
        except (OSError, ValueError, safetensors.SafetensorError):
            continue
        return _layout([*shapes.items()], parameters, extras)
    return None


def _layout(
    shapes: Sequence[tuple[str, Sequence[Any]]], parameters: int, extras: Mapping[str, Any]
) -> Layout:
    """Make a layout from (name, shape) pairs: first `parameters` parameters, then the buffers. The
    script's dtypes do not matter, because float32 values are exchanged.
    """
    names = tuple(str(name) for name, _ in shapes)
    if len(set(names)) < len(names):
        duplicate = next(name for name in names if names.count(name) > 1)
        raise LearnerError("layout", f"two tensors of the script have the name {duplicate!r}")
    # Peers compare the names without the prefixes of wrappers, such as "module.".
    entries = (
        Entry(compared_name(str(name)), tuple(map(int, shape)), "float32") for name, shape in shapes
    )
    return Layout(tuple(entries), parameters, own_names=names, rest=extras)
