"""Evaluates a script's models for `gossipctl compare`, which runs the script without a network.

When the script ends, its function `evaluate` is called for the model that it has trained alone. If
`evaluate` returns the model's outputs, it is also called for the last and the best joint model,
which gossipctl has put beside the metrics file. So all models are evaluated on the same records,
and only the script needs to know how to read them.
"""

from __future__ import annotations

import json
import random
import struct
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from gossipd.script.model.tensors import Weights

JOINT_MODELS = ("last", "best")


def write_metrics(
    file: Path, evaluate: Callable[[], dict[str, Any]], weights: Weights | None
) -> None:
    """Write the metrics of the script's own model to `file`. If there are predictions, also write
    each model's whole evaluation beside it: alone.json, last.json and best.json. This overwrites
    the script's weights."""
    evaluation = _evaluate_seeded(evaluate)
    file.write_text(json.dumps(evaluation["figures"]), encoding="utf-8")
    if "predictions" not in evaluation:
        return
    file.with_name("alone.json").write_text(json.dumps(evaluation), encoding="utf-8")
    if weights is None:
        return
    for name in JOINT_MODELS:
        if (vector := _read_vector(file.with_name(f"{name}.safetensors"), weights)) is not None:
            weights.replace(memoryview(vector), buffers=True)
            file.with_name(f"{name}.json").write_text(
                json.dumps(_evaluate_seeded(evaluate)), encoding="utf-8"
            )


def _evaluate_seeded(evaluate: Callable[[], dict[str, Any]]) -> dict[str, Any]:
    """Seed all generators first, so that a loader that shuffles gives the same order each time."""
    random.seed(0)
    if "torch" in sys.modules:
        sys.modules["torch"].manual_seed(0)
    if "numpy" in sys.modules:
        sys.modules["numpy"].random.seed(0)
    return evaluate()


def _read_vector(file: Path, weights: Weights) -> bytearray | None:
    """Read an exported model as one float32 vector, with the tensors in the order of `weights`.
    Returns None if the file or a tensor is missing, or if a tensor has another dtype or shape.

    The file is parsed by hand, because the script's environment may lack the library safetensors.
    """
    if not file.exists():
        return None
    vector = bytearray()
    with file.open("rb") as stream:
        (header_size,) = struct.unpack("<Q", stream.read(8))
        header = json.loads(stream.read(header_size))
        for name, shape in (*weights.parameters, *weights.buffers):
            entry = header.get(name, {})
            if (entry.get("dtype"), entry.get("shape")) != ("F32", list(shape)):
                return None
            start, stop = entry["data_offsets"]
            stream.seek(8 + header_size + start)
            vector += stream.read(stop - start)
    return vector
