"""The settings of a drafted job with differential privacy, and what its author must know.

Theory of operation. The model is linear, and each round is one step over all records of each site.
A private step divides its sum by `training.batch_size`, which is the records of all sites here. So
the plain mean of the sites' models is a step on the pooled records: each record counts the same, no
site tells its size, and all sites add the same noise, however small they are.

Rules kept here:
- clip, rate and penalty follow from ε and from what the job says anyway: its columns, rows and
  owners. They tell nothing more about the author's records;
- the author's own outcomes decide only about a warning, which is not written into the job.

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
from learner.job.columns import group_column
from learner.job.settings import Data, Privacy
from learner.privacy.budget import MOST_NOISE, NOT_INSTALLED, noise_of_one_step

ROUNDS, MOMENTUM = 200, 0.5  # more momentum overshoots the bias of a rare outcome
MOST_BATCH, MOST_RATE = 1_000_000, 1_000.0  # that a job may have
ACCOUNTANT_ERROR = 0.01  # what opacus adds to ε
FEATURES = 25.0  # the squared length of a base's features (`gossipd.bases.bodies.LENGTH`)
WORDS = 20.0  # different ones in a hashed text: a guess
PENALTY = 20.0  # without noise, as `Task.drafted_penalty`
# These two are round numbers from a coarse grid on six tables and one set of photos.
NOISE_WEIGHT = 100.0
MEMORIES = 10.0  # so many times in a job, the penalty could shrink the weights to 1/e
# For the warning. The bias has no penalty, so its noise alone spoils a small model if it is more
# than a quarter of the gradient.
FEWEST_WEIGHTS = 4**2

GROUPS = (
    "ε holds for one record, not for a patient or another group ({name}): with n records, a group"
    " has up to n times the ε. To protect groups, keep one record of each"
)
# The keys of a column that are computed from the author's records.
FIGURES = ("typical", "spread", "log_around", "levels", "shares", "values", "never_negative")
OF_PICTURES = ("image_brightness", "image_window", "image_white")  # and these keys of [data]


@dataclass(frozen=True, slots=True)
class PrivateDraft:
    """A job at this `epsilon` for `owners` with `rows` records together (0: not known). `data` is
    its table [data], and `features` the width of its base (0: none). `counts` are the author's
    records of each class, or one number if no classes are predicted."""

    epsilon: float
    owners: int
    rows: int
    data: Mapping[str, Any]
    features: int
    counts: Sequence[int]

    def privacy(self) -> str:
        """The lines of [privacy]."""
        notes = [self._uncovered(), *self._groups()]
        comments = "".join(f"# {line}\n" for note in notes for line in textwrap.wrap(note, 98))
        return (
            f'{comments}mechanism = "records"  # differential privacy (gossipd manual privacy)\n'
            f"epsilon = {self.epsilon!r}  # for another ε, other rows or owners, draft again\n"
            f"delta = {self._delta:g}\n"
            f"clip = {self._clip:.3g}  # of a record's gradient; it follows from the inputs\n"
        )

    def length(self) -> str:
        """The lines of [training] that say how long the model is trained."""
        whose = f"the rest of {self.rows} is held out" if self.rows else "a guess"
        return (
            f"rows = {self._trained}  # that all owners train on; {whose}\n"
            f"rounds = {self._rounds}\n"
            "local_steps = 1\n"
            f"batch_size = {self._batch}  # a step takes all of an owner's rows\n"
        )

    def optimizer(self) -> str:
        """The section [optimizer]."""
        # In ridge regression, the best penalty grows with the variance of the noise.
        penalty = PENALTY / self._targets + self._burden
        # The first term is the limit up to which momentum is stable (Polyak, 1964). The second
        # shortens the steps under a strong penalty, so that the noise of many steps averages out.
        stable = self._curvature / (2 * (1 + MOMENTUM))
        rate = 1 / (stable + penalty / self._trained * self._rounds / MEMORIES / (1 - MOMENTUM))
        filled = min(1.0, self._trained / self.owners / self._batch)  # by an average owner
        return (
            f"[optimizer]\nlr = {min(MOST_RATE, rate / filled):.3g}\nmomentum = {MOMENTUM}\n"
            'schedule = "linear"  # the rate falls to 0 in the last round\n'
            f"penalty = {penalty * filled:.3g}  # L2; it grows with the noise\n"
        )

    def notes(self) -> Iterator[str]:
        """Lines for the author alone."""
        if importlib.util.find_spec("opacus") is None:
            yield f"warning: {NOT_INSTALLED}"
        if not self.rows:
            yield (
                f"warning: drafted for about {self._all_rows:,} records, as if each owner had as"
                " many as you. If all together have more than twice or less than half of that,"
                " draft again with --rows N"
            )
        if (excess := self._excess) > 1:
            yield (
                f"warning: {self._all_rows:,} records of {self.owners} owner"
                f"{'s' * (self.owners != 1)} are too few for ε = {self.epsilon:g}: the noise is"
                " larger than what they can teach, and the model may be no better than a constant"
                f" answer. It takes about {_rounded(excess * self._all_rows, 2):,} records in all,"
                " or a larger --epsilon, or fewer columns or classes"
            )
        yield from (f"warning: {note}" for note in self._groups())
        yield self._uncovered()

    def _uncovered(self) -> str:
        given = [key for key in FIGURES if any(key in one for one in self._columns.values())]
        told = (
            f"the columns' keys {', '.join(['kind', *given])}" if self._columns else "the classes"
        )
        told += "".join(f", data.{key}" for key in OF_PICTURES if self.data.get(key))
        rows = "the number of rows" if self.rows else "your rough number of rows"
        return (
            f"ε does not cover what the job says of your records: {told}, and {rows}. All"
            " members read these; you may replace them with public knowledge. Nor does it cover"
            " the counts in the file's comments"
        )

    def _groups(self) -> list[str]:
        name = group_column(self._columns) or ", ".join(self.data.get("groups", ()))
        return [GROUPS.format(name=name)] if name else []

    # The size of the study.

    @property
    def _all_rows(self) -> int:
        return self.rows or _rounded(sum(self.counts) * self.owners, 1)

    @property
    def _trained(self) -> int:
        return max(1, round(self._all_rows * (1 - Data().holdout)))

    @property
    def _batch(self) -> int:
        return min(self._trained, MOST_BATCH)

    # The model.

    @property
    def _columns(self) -> Mapping[str, Any]:
        found: Mapping[str, Any] = self.data.get("columns", {})
        return found

    @property
    def _predicted(self) -> list[Mapping[str, Any]]:
        return [one for one in self._columns.values() if one.get("predict")]

    @property
    def _targets(self) -> int:
        return max(1, len(self._predicted))

    @property
    def _squared_length(self) -> float:
        """About that of a record's inputs, with 1 for the bias. A scaled number adds 1, and a
        category at most so much."""
        if not self._columns:
            return 1 + FEATURES
        lengths = dict.fromkeys(text_columns(self._columns), WORDS)
        lengths |= dict.fromkeys(base_columns(self._columns) if self.features else (), FEATURES)
        return 1 + sum(lengths.get(name, 1.0) for name in read_columns(self._columns))

    @property
    def _curvature(self) -> float:
        """The loss's largest second derivative by the weights, for inputs of that length."""
        if any(one["kind"] == "number" for one in self._predicted):
            by_outputs = 2.0  # squared error
        else:
            by_outputs = 0.5 if self._targets == 1 else 0.25  # softmax, or a sigmoid for each
        return by_outputs / self._targets * self._squared_length

    # The noise.

    @property
    def _delta(self) -> float:
        return min(Privacy().delta, max(1e-9, 10.0 ** -len(str(self._trained))))

    @property
    def _noise(self) -> float:
        """Relative to the clip, if the job had one step. n steps need √n times as much."""
        return noise_of_one_step(self.epsilon - ACCOUNTANT_ERROR, self._delta)

    @property
    def _rounds(self) -> int:
        """Fewer for a small ε: a learner takes no step that needs more than MOST_NOISE."""
        return max(1, min(ROUNDS, int((0.9 * MOST_NOISE / self._noise) ** 2)))

    @property
    def _burden(self) -> float:
        """Proportional to the variance of all owners' noise, divided by that of the records' own
        gradients. Below 1, the noise hardly matters."""
        variance = self._noise**2 * self._squared_length * self.owners
        return NOISE_WEIGHT * variance / self._trained

    @property
    def _clip(self) -> float:
        """The gradient of a record that the model gets clearly wrong. Clipping lowers the risk of
        a rare outcome, so the clip grows to twice that if the noise hardly matters."""
        return math.sqrt(2 * self._curvature) * (1 + 1 / (1 + self._burden))

    @property
    def _excess(self) -> float:
        """The length of the noise in the mean gradient of the whole job, divided by about the
        length that the gradient can have: the share of records that the constant answer gets
        wrong. A rule of thumb."""
        inputs = width(self._columns) if self._columns else self.features
        classes = self._predicted[0].get("values", ()) if self._columns else self.data["classes"]
        weights = max(FEWEST_WEIGHTS, (inputs + 1) * max(self._targets, len(classes) - 1))
        noise = self._noise * math.sqrt(self._squared_length * self.owners * weights)
        wrong = 1 - max(self.counts) / sum(self.counts) if len(self.counts) > 1 else 0.5
        return noise / self._trained / wrong


def _rounded(number: float, digits: int) -> int:
    return round(float(f"{number:.{digits}g}"))
