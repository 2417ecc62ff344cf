"""Calls a script's function `evaluate`, and encodes the result for the learner.

The result has metrics, or the outputs and targets from which the learner computes metrics:

    {"accuracy": 0.9, "dice": 0.8}
    {"outputs": logits, "targets": y, "groups": patients, "dice": 0.8}

The script's process may have no PyTorch, so it only packs the arrays. The learner unpacks them.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import inspect
import itertools
import random
import weakref
from array import array
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from gossipd.quantities import MAX_FRACTION
from gossipd.script.hooks.step_hooks import weak_method
from gossipd.script.metrics.best_model import RECORDS
from gossipd.script.metrics.evaluation_mode import in_evaluation_mode
from gossipd.script.metrics.record_count import CountedMetrics, RecordCounter
from gossipd.script.processes.ranks import Ranks
from gossipd.script.protocol import Refused
from gossipd.script.subclasses import plain
from gossipd.script.terminal import say

if TYPE_CHECKING:
    from torch import Tensor

    from gossipd.tasks import Task
    from gossipd.tasks.scoring import Predictions

Metrics = Mapping[str, Any]
ARRAY_KEYS = ("outputs", "probabilities", "targets", "groups")
# With more outputs than this (11 MB as JSON), only a sample of the records is sent.
MAX_OUTPUTS = 1 << 21
MIN_PROBABILITY = 1e-7  # a probability of 0 or 1 has no logit
NO_FRACTION = (
    "evaluate returns the accuracy {:.4g}, but gossipd's count of its records needs a"
    " fraction from 0 to 1: leave out the factor 100"
)


class Evaluations:
    """Calls a script's `evaluate`."""

    def __init__(
        self,
        evaluate: Callable[[], Metrics] | None,
        models: Sequence[Any] = (),
        ranks: Ranks | None = None,
        *,
        counts_records: bool = False,
    ) -> None:
        """`models` are the torch modules that `evaluate` uses. `counts_records` is true for a
        script with the argument `best`, whose score is weighted by its records."""
        self._counts_records = counts_records
        self._evaluate = evaluate
        self._ranks = ranks or Ranks()
        # It estimates the number of records behind an accuracy, which is shared with other peers
        # only if that number reaches the threshold for small cells.
        self._record_counter = RecordCounter(models)
        self._has_warned_of_scale = False

    def answer(self) -> dict[str, Any]:
        """Evaluate the current weights, and return the fields of the answer to the learner:

        - `figures`: the metrics, by name;
        - `predictions`: the packed outputs and targets, if the script returns any;
        - `counted`: without predictions, a lower bound on the number of records behind the
          accuracy, if a bound is known;
        - `records`: with `counts_records` and without predictions, the number of records that the
          script returns, or else of those that have passed through the model.

        If the result cannot be read, this prints why, and `evaluate` is never called again.
        """
        return self._read(self._call())

    def answer_together(self) -> dict[str, Any]:
        """Like `answer`, but all processes of torch.distributed call this. Only the first process's
        result counts.
        """
        result = self._call()
        answer = self._read(result if self._ranks.is_first else {})
        # If the first process has given up on `evaluate`, all must. Otherwise the others would wait
        # for it in a collective operation.
        if self._ranks.share(self._evaluate is None):
            self._evaluate = None
        return answer

    def _call(self) -> Any:
        with self._record_counter.watching():
            return self._evaluate() if self._evaluate is not None else {}

    def _read(self, result: Any) -> dict[str, Any]:
        try:
            arrays = {
                name: value
                for name, value in result.items()
                if name in ARRAY_KEYS and _is_array(value)
            }
            metrics = {
                str(name): float(value) for name, value in result.items() if name not in arrays
            }
        except (AttributeError, TypeError, ValueError, RuntimeError):
            self._evaluate = None
            say(
                'evaluate has to return figures such as {"accuracy": 0.9, "loss": 0.3}, or'
                f' {{"outputs": logits, "targets": y}}, not {result!r:.80}; without them, the'
                " network's metrics have no evaluation"
            )
            return {"figures": {}}
        answer: dict[str, Any] = {"figures": metrics}
        if metrics.get("accuracy", 0.0) > MAX_FRACTION and not self._has_warned_of_scale:
            self._has_warned_of_scale = True
            say(NO_FRACTION.format(metrics["accuracy"]))
        if self._counts_records and not arrays:
            return answer | self._count(metrics)
        if not arrays and "accuracy" in metrics:
            if isinstance(result, CountedMetrics):  # a Flower client reports the number itself
                records = result.records
            else:
                records = self._record_counter.min_records(metrics["accuracy"])
            if records:
                answer["counted"] = records
            return answer
        # Only an accuracy without predictions needs the number of records.
        if arrays or metrics:
            self._record_counter.stop()
        try:
            if arrays:
                answer["predictions"] = pack_predictions(arrays)
        except (TypeError, ValueError) as error:
            self._evaluate = None
            say(f"evaluate: {error}; the network's metrics have no further evaluation")
        return answer

    def _count(self, metrics: dict[str, float]) -> dict[str, int]:
        """Return the fields `records` and `counted`, and take RECORDS out of the metrics."""
        if (records := metrics.pop(RECORDS, None)) is None:
            counter = self._record_counter
            counted = counter.min_records(metrics["accuracy"]) if "accuracy" in metrics else 0
            return {"records": counter.records, "counted": counted}
        if not (records.is_integer() and records >= 0):
            raise Refused(f'evaluate has to return a count as "{RECORDS}", not {records}')
        return {"records": int(records), "counted": int(records)}


class LateEvaluations:
    """Calls a script's `evaluate` after the training has ended. It holds weak references, so that
    the script can free its model.
    """

    def __init__(self, evaluate: Callable[[], Metrics], models: Sequence[Any]) -> None:
        self._models = [weakref.ref(model) for model in models]
        # `_reference()` returns `evaluate`, or None once that is freed. It starts as a strong
        # reference, and becomes a weak one if the function could keep the model alive: as a method,
        # by a closure, or by a default argument.
        self._reference: Callable[[], Callable[[], Metrics] | None] = lambda: evaluate
        if inspect.isfunction(evaluate) and not (evaluate.__closure__ or evaluate.__defaults__):
            return  # it refers only to global names
        make_weak: Any = weak_method if inspect.ismethod(evaluate) else weakref.ref
        with contextlib.suppress(TypeError):  # an object with __slots__ allows no weak reference
            self._reference = make_weak(evaluate)

    def answer(self) -> dict[str, Any]:
        """See `Evaluations.answer`. Raises Refused if the script has dropped the function."""
        if (evaluate := self._reference()) is None:
            raise Refused(
                "this peer has finished, and has let go of `evaluate` to free the model. Keep that"
                " function in a variable, or call it yourself"
            )
        models = [model for reference in self._models if (model := reference()) is not None]
        return Evaluations(in_evaluation_mode(models, evaluate), models).answer()


def _is_array(value: Any) -> bool:
    """Whether a value is an array. A script may also use a name in ARRAY_KEYS for a scalar."""
    return isinstance(value, (list, tuple)) or getattr(value, "ndim", 0) > 0


def pack_predictions(arrays: Mapping[str, Any]) -> dict[str, Any]:
    """Encode arrays or lists that have a row for each record. Each becomes base64: of float32
    values, or of int64 hashes for `groups`. Raises ValueError, TypeError."""
    output_keys = [name for name in ("outputs", "probabilities") if name in arrays]
    if len(output_keys) != 1 or "targets" not in arrays:
        raise ValueError('give "targets", and either "outputs" or "probabilities"')
    rows = {name: _rows(name, values) for name, values in arrays.items()}
    lengths = {name: len(values) for name, values in rows.items()}
    if len(set(lengths.values())) != 1 or not (record_count := lengths["targets"]):
        raise ValueError(f"each array needs a row for each record, not {lengths}")
    first_row = rows[output_keys[0]][0]
    max_records = max(
        1, MAX_OUTPUTS // max(1, len(first_row) if isinstance(first_row, list) else 1)
    )
    if record_count > max_records:  # the fixed seed picks the same records each time
        sampled_indices = sorted(random.Random(0).sample(range(record_count), max_records))
        rows = {name: [values[index] for index in sampled_indices] for name, values in rows.items()}
    encoded: dict[str, Any] = {"records": min(record_count, max_records)}
    for name in (*output_keys, "targets"):
        encoded[name] = base64.b64encode(_floats(name, rows[name])).decode()
    if "groups" in rows:
        encoded["groups"] = base64.b64encode(b"".join(map(_group_id, rows["groups"]))).decode()
    return encoded


def _rows(name: str, values: Any) -> list[Any]:
    if getattr(values, "ndim", 1) > 2:
        raise ValueError(f"{name} must be [records] or [records, k], not {tuple(values.shape)}")
    if hasattr(values, "to_local"):
        raise ValueError(f"{name} is a DTensor: return its full_tensor()")
    if hasattr(values, "__torch_dispatch__"):  # a Tensor, whose subclass may not support `tolist`
        values = plain(values)
    if hasattr(values, "tolist"):
        return list(values.tolist())
    return [row.tolist() if hasattr(row, "tolist") else row for row in values]


def _floats(name: str, rows: list[Any]) -> array[float]:
    """Flatten rows of equal length to float32 values. Raises ValueError."""
    try:
        if not isinstance(rows[0], (list, tuple)):
            return array("f", rows)
        if len(set(map(len, rows))) == 1:
            return array("f", itertools.chain.from_iterable(rows))
    except (TypeError, OverflowError):
        pass
    raise ValueError(f"{name} must be numbers, [records] or [records, k]; join batches first")


def _group_id(group: Any) -> bytes:
    """Hash the name of a group of records, such as a patient, to the bytes of a non-negative int64.
    The hash is the same in every evaluation. The last byte is 0, which clears the sign.
    """
    return hashlib.blake2b(str(group).encode(errors="replace"), digest_size=7).digest() + b"\0"


def unpack_predictions(encoded: Mapping[str, Any], task: Task) -> Predictions:
    """Decode the result of `pack_predictions` for the job's task, with the outputs as logits.
    Raises ValueError, whose message says what the script's owner has to change.
    """
    import torch

    from gossipd.tasks.scoring import Predictions

    def read(name: str, dtype: torch.dtype = torch.float32) -> Tensor:
        data = bytearray(base64.b64decode(encoded[name]))
        return torch.frombuffer(data, dtype=dtype).reshape(encoded["records"], -1)

    try:
        are_logits = "outputs" in encoded
        outputs = read("outputs" if are_logits else "probabilities")
        y = read("targets")
        groups = read("groups", torch.int64).reshape(len(y)) if "groups" in encoded else None
    except (KeyError, TypeError, ValueError, RuntimeError):
        raise ValueError("its outputs and targets cannot be read") from None
    # The logarithm inverts a softmax over classes, and the logit function inverts a sigmoid.
    if not are_logits:
        if not task.gives_probabilities or not ((outputs >= 0) & (outputs <= 1)).all():
            raise ValueError(
                '"probabilities" are for classes and labels, from 0 to 1: give "outputs"'
            )
        is_softmax = task.has_classes and outputs.shape[1] > 1
        outputs = (
            outputs.clamp_min(MIN_PROBABILITY).log()
            if is_softmax
            else outputs.logit(MIN_PROBABILITY)
        )
    # A single logit z stands for two classes: softmax([0, z]) gives class 1 sigmoid(z).
    if task.has_classes and outputs.shape[1] == 1:
        outputs = torch.cat([torch.zeros_like(outputs), outputs], dim=1)
    try:
        y = task.targets(y.squeeze(1))
        needed = int(y.max()) + 1 if task.has_classes else task.width(y, y, ())
        # More outputs than needed are allowed only for classes, because these records may lack the
        # highest classes.
        if outputs.shape[1] < needed or (outputs.shape[1] > needed and not task.has_classes):
            raise ValueError(f"the targets need {needed} outputs, not {outputs.shape[1]}")
    except ValueError as error:
        raise ValueError(
            f'its targets do not fit the job\'s data.target = "{task.name}": {error}'
        ) from None
    return Predictions(outputs, y, groups)
