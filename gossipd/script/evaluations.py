"""What a script's `evaluate` returns: figures, or the outputs and targets that give them.

    {"accuracy": 0.9, "dice": 0.8}
    {"outputs": logits, "targets": y, "groups": patients, "dice": 0.8}

The script's process may have no PyTorch, so it only packs the arrays. The learner unpacks them.
"""

from __future__ import annotations

import base64
import hashlib
import itertools
import random
from array import array
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from gossipd.script.record_count import CountedFigures, RecordCount
from gossipd.script.speaking import say

if TYPE_CHECKING:
    from torch import Tensor

    from gossipd.tasks import Task
    from gossipd.tasks.scoring import Predictions

Figures = Mapping[str, Any]
ARRAYS = ("outputs", "probabilities", "targets", "groups")
# Of more outputs, those of a fixed sample of the records are sent: 11 MB on the line.
MAX_OUTPUTS = 1 << 21
SMALLEST = 1e-7  # a probability of 0 or 1 has no logit


class Evaluations:
    """Calls a script's `evaluate`."""

    def __init__(self, evaluate: Callable[[], Figures] | None, models: Sequence[Any] = ()) -> None:
        """`models`: the torch modules that it evaluates."""
        self._evaluate = evaluate
        self._count = RecordCount(models)

    def answer(self) -> dict[str, Any]:
        """The `figures` of the current weights, and their `predictions` (see `packed`) if the
        script gives any. Without them, `counted` is how many records the accuracy rests on at
        least, if that is known. After an unreadable result, `evaluate` is not called again."""
        with self._count.watching():
            given: Any = self._evaluate() if self._evaluate is not None else {}
        try:
            arrays = {k: v for k, v in given.items() if k in ARRAYS and _is_array(v)}
            figures = {str(k): float(v) for k, v in given.items() if k not in arrays}
        except (AttributeError, TypeError, ValueError, RuntimeError):
            self._evaluate = None
            say(
                'evaluate has to return figures such as {"accuracy": 0.9, "loss": 0.3}, or'
                f' {{"outputs": logits, "targets": y}}, not {given!r:.80}; without them, the'
                " network's metrics have no evaluation"
            )
            return {"figures": {}}
        if not arrays and "accuracy" in figures:
            is_told = isinstance(given, CountedFigures)
            counted = given.records if is_told else self._count.behind(figures["accuracy"])
            return {"figures": figures} | ({"counted": counted} if counted else {})
        if arrays or figures:  # there is nothing to count
            self._count.stop()
        try:
            return {"figures": figures} | ({"predictions": packed(arrays)} if arrays else {})
        except (TypeError, ValueError) as error:
            self._evaluate = None
            say(f"evaluate: {error}; the network's metrics have no further evaluation")
            return {"figures": figures}


def _is_array(value: Any) -> bool:
    """Scripts may also have plain figures with these names."""
    return isinstance(value, (list, tuple)) or getattr(value, "ndim", 0) > 0


def packed(arrays: Mapping[str, Any]) -> dict[str, Any]:
    """Arrays or lists with a row for each record, as JSON. Raises ValueError, TypeError."""
    kinds = [name for name in ("outputs", "probabilities") if name in arrays]
    if len(kinds) != 1 or "targets" not in arrays:
        raise ValueError('give "targets", and either "outputs" or "probabilities"')
    rows = {name: _rows(name, given) for name, given in arrays.items()}
    lengths = {name: len(found) for name, found in rows.items()}
    if len(set(lengths.values())) != 1 or not (count := lengths["targets"]):
        raise ValueError(f"each array needs a row for each record, not {lengths}")
    first = rows[kinds[0]][0]
    most = max(1, MAX_OUTPUTS // max(1, len(first) if isinstance(first, list) else 1))
    if count > most:
        kept = sorted(random.Random(0).sample(range(count), most))
        rows = {name: [found[number] for number in kept] for name, found in rows.items()}
    found: dict[str, Any] = {"records": min(count, most)}
    for name in (*kinds, "targets"):
        found[name] = base64.b64encode(_floats(name, rows[name])).decode()
    if "groups" in rows:
        found["groups"] = base64.b64encode(b"".join(map(_digest, rows["groups"]))).decode()
    return found


def _rows(name: str, given: Any) -> list[Any]:
    if getattr(given, "ndim", 1) > 2:
        raise ValueError(f"{name} must be [records] or [records, k], not {tuple(given.shape)}")
    if hasattr(given, "tolist"):
        return list(given.tolist())
    return [row.tolist() if hasattr(row, "tolist") else row for row in given]


def _floats(name: str, rows: list[Any]) -> array[float]:
    try:
        if not isinstance(rows[0], (list, tuple)):
            return array("f", rows)
        if len(set(map(len, rows))) == 1:
            return array("f", itertools.chain.from_iterable(rows))
    except (TypeError, OverflowError):
        pass
    raise ValueError(f"{name} must be numbers, [records] or [records, k]; join batches first")


def _digest(group: Any) -> bytes:
    """An int64 that is the same for a group in every evaluation, and not negative."""
    return hashlib.blake2b(str(group).encode(errors="replace"), digest_size=7).digest() + b"\0"


def unpacked(given: Mapping[str, Any], task: Task) -> Predictions:
    """The inverse of `packed`, for the job's task. One output for two classes is that of class 1.
    Raises ValueError with what the script's owner has to change."""
    import torch

    from gossipd.tasks.scoring import Predictions

    def read(name: str, dtype: torch.dtype = torch.float32) -> Tensor:
        data = bytearray(base64.b64decode(given[name]))
        return torch.frombuffer(data, dtype=dtype).reshape(given["records"], -1)

    try:
        are_logits = "outputs" in given
        outputs, y = read("outputs" if are_logits else "probabilities"), read("targets")
        groups = read("groups", torch.int64).reshape(len(y)) if "groups" in given else None
    except (KeyError, TypeError, ValueError, RuntimeError):
        raise ValueError("its outputs and targets cannot be read") from None
    if not are_logits:
        if not task.gives_probabilities or not ((outputs >= 0) & (outputs <= 1)).all():
            raise ValueError(
                '"probabilities" are for classes and labels, from 0 to 1: give "outputs"'
            )
        is_softmax = task.has_classes and outputs.shape[1] > 1
        outputs = outputs.clamp_min(SMALLEST).log() if is_softmax else outputs.logit(SMALLEST)
    if task.has_classes and outputs.shape[1] == 1:
        outputs = torch.cat([torch.zeros_like(outputs), outputs], dim=1)
    try:
        y = task.targets(y.squeeze(1))
        needed = int(y.max()) + 1 if task.has_classes else task.width(y, y, ())
        if outputs.shape[1] < needed or (outputs.shape[1] > needed and not task.has_classes):
            raise ValueError(f"the targets need {needed} outputs, not {outputs.shape[1]}")
    except ValueError as error:
        raise ValueError(
            f'its targets do not fit the job\'s data.target = "{task.name}": {error}'
        ) from None
    return Predictions(outputs, y, groups)
