"""The settings of a drafted private job, and what its founder must know.

Theory of operation. The model is linear, and each round is one step over all records of each site.
A private step divides its sum by `training.batch_size`, which is the records of all sites here. So
the plain mean of the sites' models is a step on the pooled records: each record counts the same, no
site tells its size, and all sites add the same noise, however small they are.

Rules kept here:
- DP-SGD's clip, the learning rate and `optimizer.penalty` (the L2 weight decay times the training
  rows) follow from ε and from what the job says anyway: its columns, rows and owners. They tell
  nothing more about the founder's records;
- the founder's own outcomes decide only about a warning, which is not written into the job.

`python -m benchmarks.private_tables` measures the result.
"""

from __future__ import annotations

import importlib.util
import math
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from gossipd.inputs.columns import base_columns, read_columns, text_columns, width
from gossipd.messages import Message, Remedy
from learner.data.messages import terminal_only
from learner.job.columns import group_column
from learner.job.settings import Data, Privacy
from learner.privacy.budget import MAX_NOISE, noise_of_one_step, not_installed

MAX_ROUNDS = 200
MOMENTUM = 0.5  # more momentum overshoots the bias of a rare outcome
# The limits of any job.
MAX_BATCH_SIZE = 1_000_000
MAX_RATE = 1_000.0
ACCOUNTANT_ERROR = 0.01  # what opacus adds to ε
BASE_SQUARED_NORM = 25.0  # of a base's features (`gossipd.bases.bodies.LENGTH`)
WORDS_PER_TEXT = 20.0  # different ones in a hashed text: a guess
NOISELESS_PENALTY = 20.0  # without noise, as `Task.drafted_penalty`
# These two are round numbers from a coarse grid on six tables and one set of photos.
NOISE_WEIGHT = 100.0  # the penalty for each unit of relative noise variance
WEIGHT_DECAYS = 10.0  # limits the rate: decay alone shrinks weights by at most e**10 in a job
# For the warning of too few records. The bias has no penalty, so its noise alone spoils a small
# model if it is more than a quarter of the gradient. The noise's norm grows with √weights, so
# counting at least 4² weights warns at that point.
MIN_WEIGHTS = 4**2

GROUP_WARNING = (
    "ε holds for one record, not for a patient or another group ({name}): with n records, a group"
    " has up to n times the ε. To protect groups, keep one record of each"
)
# The keys of a column that are computed from the founder's records.
COLUMN_FIGURES = ("typical", "spread", "log_around", "levels", "shares", "values", "never_negative")
PICTURE_FIGURES = ("image_brightness", "image_window", "image_white")  # keys of [data]


@dataclass(frozen=True, slots=True)
class PrivateDraft:
    """Computes the settings of a private job, and writes their lines."""

    epsilon: float
    owners: int
    rows: int  # of all owners together; 0 if that is not known
    data: Mapping[str, Any]  # the job's section [data]
    base_width: int  # the features of the base, which is frozen; 0 without one
    class_counts: Sequence[int]  # the founder's records of each class; one number without classes

    def privacy_lines(self) -> str:
        """Write the lines of [privacy]."""
        notes = [str(self._not_covered_by_epsilon()), *self._group_warnings()]
        comments = "".join(f"# {line}\n" for note in notes for line in textwrap.wrap(note, 98))
        return (
            f'{comments}mechanism = "records"  # differential privacy (gossipd manual privacy)\n'
            f"epsilon = {self.epsilon!r}  # for another ε, other rows or owners, draft again\n"
            f"delta = {self._delta:g}\n"
            f"clip = {self._clip:.3g}  # of a record's gradient; it follows from the inputs\n"
        )

    def length_lines(self) -> str:
        """Write the lines of [training] that say how long the model is trained."""
        origin = f"the rest of {self.rows} is held out" if self.rows else "a guess"
        return (
            f"rows = {self._training_rows}  # that all owners train on; {origin}\n"
            f"rounds = {self._rounds}\n"
            "local_steps = 1\n"
            f"batch_size = {self._batch_size}  # a step takes all of an owner's rows\n"
        )

    def optimizer_section(self) -> str:
        """Write the section [optimizer]."""
        # In ridge regression, the best penalty grows with the variance of the noise.
        penalty = NOISELESS_PENALTY / self._outcome_count + self._noise_penalty

        # Two things limit the rate, and their inverses add up.
        # Momentum must be stable (Polyak, 1964).
        inverse_stable_rate = self._curvature / (2 * (1 + MOMENTUM))
        # And a strong penalty needs short steps, so that the noise of many steps averages out.
        total_decay = penalty / self._training_rows * self._rounds
        inverse_averaging_rate = total_decay / WEIGHT_DECAYS / (1 - MOMENTUM)
        rate = 1 / (inverse_stable_rate + inverse_averaging_rate)

        # An average owner fills only this share of a batch, so its gradient is that much smaller.
        batch_share = min(1.0, self._training_rows / self.owners / self._batch_size)
        return (
            "[optimizer]\n"
            f"lr = {min(MAX_RATE, rate / batch_share):.3g}\n"
            f"momentum = {MOMENTUM}\n"
            'schedule = "linear"  # the rate falls to 0 in the last round\n'
            f"penalty = {penalty * batch_share:.3g}  # L2; it grows with the noise\n"
        )

    def notes(self) -> Iterator[Message]:
        """Yield the warnings and notes that only the founder reads."""
        if importlib.util.find_spec("opacus") is None:
            yield Message(
                f"warning: {not_installed()}",
                Remedy("", page="ask your IT department to install it"),
                page="warning: differential privacy needs the package opacus",
            )
        if not self.rows:
            yield Message(
                f"warning: drafted for about {self._all_rows:,} records, as if each owner had as"
                " many as you.",
                terminal_only(
                    "If all together have more than twice or less than half of that, draft again"
                    " with --rows N"
                ),
            )
        if self._noise_to_signal > 1:
            yield self._too_few_records_warning()
        for warning in self._group_warnings():
            yield Message(f"warning: {warning}")
        yield self._not_covered_by_epsilon()

    def _too_few_records_warning(self) -> Message:
        owners = "1 owner" if self.owners == 1 else f"{self.owners} owners"
        needed = _round_to_digits(self._noise_to_signal * self._all_rows, 2)
        more_records = f"It takes about {needed:,} records in all"
        return Message(
            f"warning: {self._all_rows:,} records of {owners} are too few for ε = {self.epsilon:g}:"
            " the noise is larger than what they can teach, and the model may be no better than a"
            " constant answer.",
            Remedy(
                f"{more_records}, or a larger --epsilon, or fewer columns or classes",
                page=f"{more_records}, or a larger ε, or fewer columns or classes",
                field="epsilon",
            ),
        )

    def _not_covered_by_epsilon(self) -> Message:
        """List what the job itself reveals of the founder's records, without any noise."""
        if self._columns:
            used_keys = {key for column in self._columns.values() for key in column}
            keys = ["kind", *(key for key in COLUMN_FIGURES if key in used_keys)]
            revealed = f"the columns' keys {', '.join(keys)}"
            on_page = "the columns' kinds, frequent values and rounded figures"
        else:
            revealed = "the classes"
            on_page = "the classes"
        picture_keys = [f"data.{key}" for key in PICTURE_FIGURES if self.data.get(key)]
        if picture_keys:
            revealed += f", {', '.join(picture_keys)}"
            on_page += ", the pictures' brightness and range"
        rows = "the number of rows" if self.rows else "your rough number of rows"
        return Message(
            f"ε does not cover what the job says of your records: {revealed}, and {rows}. All"
            " members read these; you may replace them with public knowledge. Nor does it cover"
            " the counts in the file's comments",
            page=f"ε does not cover what the study says of your records: {on_page}, and {rows}. All"
            " sites read these",
        )

    def _group_warnings(self) -> list[str]:
        name = group_column(self._columns) or ", ".join(self.data.get("groups", ()))
        return [GROUP_WARNING.format(name=name)] if name else []

    # The size of the study.

    @property
    def _all_rows(self) -> int:
        """The rows of all owners; if unknown, as if each had about as many as the founder."""
        return self.rows or _round_to_digits(sum(self.class_counts) * self.owners, 1)

    @property
    def _training_rows(self) -> int:
        return max(1, round(self._all_rows * (1 - Data().holdout)))

    @property
    def _batch_size(self) -> int:
        return min(self._training_rows, MAX_BATCH_SIZE)

    # The model.

    @property
    def _columns(self) -> Mapping[str, Any]:
        columns: Mapping[str, Any] = self.data.get("columns", {})
        return columns

    @property
    def _outcomes(self) -> list[Mapping[str, Any]]:
        return [column for column in self._columns.values() if column.get("predict")]

    @property
    def _outcome_count(self) -> int:
        return max(1, len(self._outcomes))

    @property
    def _input_squared_norm(self) -> float:
        """The rough squared norm of one record's inputs, with 1 for the bias."""
        if not self._columns:
            return 1 + BASE_SQUARED_NORM
        read_by_base = base_columns(self._columns) if self.base_width else []
        hashed_texts = text_columns(self._columns)
        total = 1.0
        for name in read_columns(self._columns):  # the input columns
            if name in read_by_base:
                total += BASE_SQUARED_NORM
            elif name in hashed_texts:
                total += WORDS_PER_TEXT
            else:
                total += 1  # a scaled number adds about 1, and a category at most 1
        return total

    @property
    def _curvature(self) -> float:
        """The loss's largest second derivative by the weights, given `_input_squared_norm`."""
        if any(column["kind"] == "number" for column in self._outcomes):
            loss_curvature = 2.0  # squared error
        elif self._outcome_count == 1:
            loss_curvature = 0.5  # softmax
        else:
            loss_curvature = 0.25  # a sigmoid for each outcome
        return loss_curvature / self._outcome_count * self._input_squared_norm

    # The noise.

    @property
    def _delta(self) -> float:
        """The δ of the job: a power of ten below 1 / rows, clamped between 1e-9 and the default."""
        digits = len(str(self._training_rows))
        return min(Privacy().delta, max(1e-9, 10.0**-digits))

    @property
    def _noise_multiplier(self) -> float:
        """The noise relative to the clip, for a job of one step. n steps need √n times as much."""
        return noise_of_one_step(self.epsilon - ACCOUNTANT_ERROR, self._delta)

    @property
    def _rounds(self) -> int:
        """The rounds of the job. A small ε gets fewer, to keep a step's noise below MAX_NOISE."""
        # Solve √rounds * multiplier <= MAX_NOISE, with a margin of 10 %.
        affordable = int((0.9 * MAX_NOISE / self._noise_multiplier) ** 2)
        return max(1, min(MAX_ROUNDS, affordable))

    @property
    def _noise_penalty(self) -> float:
        """The L2 penalty that the noise calls for.

        It is proportional to the variance of all owners' noise, divided by that of the records' own
        gradients. If this penalty is below 1, the noise hardly matters."""
        variance = self._noise_multiplier**2 * self._input_squared_norm * self.owners
        return NOISE_WEIGHT * variance / self._training_rows

    @property
    def _clip(self) -> float:
        """The norm to which a record's gradient is clipped.

        Clipping makes the model underestimate the probability of a rare outcome. So the clip grows,
        up to twice the norm for a clearly wrong prediction, as the noise matters less."""
        wrong_prediction_norm = math.sqrt(2 * self._curvature)
        headroom = 1 + 1 / (1 + self._noise_penalty)  # 1 with much noise, 2 with none
        return wrong_prediction_norm * headroom

    @property
    def _noise_to_signal(self) -> float:
        """The norm of the noise in the job's mean gradient, divided by that of the gradient.

        As a rule of thumb, the gradient's norm is the share of records that a constant answer gets
        wrong. Above 1, the model may learn nothing."""
        if self._columns:
            inputs = width(self._columns)
            classes = self._outcomes[0].get("values", ())
        else:
            inputs = self.base_width
            classes = self.data["classes"]
        outputs = max(self._outcome_count, len(classes) - 1)
        weights = max(MIN_WEIGHTS, (inputs + 1) * outputs)
        noise = self._noise_multiplier * math.sqrt(self._input_squared_norm * self.owners * weights)
        error_rate = 0.5  # assumed where there are no classes to count
        if len(self.class_counts) > 1:
            error_rate = 1 - max(self.class_counts) / sum(self.class_counts)
        return noise / self._training_rows / error_rate


def _round_to_digits(number: float, digits: int) -> int:
    return round(float(f"{number:.{digits}g}"))
