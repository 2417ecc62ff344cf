"""Detects a collapse: the model suddenly loses much of what it has learnt.

The module `decline` finds slow declines, and needs many evaluations for that. Here each metric is
compared with its *level*, the median of its recent values. A *drop* is a change for the worse: a
fall of a *score* such as the accuracy, or a rise of a loss. It must be large, far beyond the
metric's own noise, and more than a single bad round. It lasts until the metric is back at a
*limit*.

Example: the accuracy has a level of 0.90. A value below 0.60 (a third less) is a *suspected* drop.
If no good value follows within MIN_ROUNDS, the drop is confirmed and reported. Its limit is 0.75.

Rules kept here:
- the losses of GANs and of reinforcement learning rise in healthy runs. So a training loss counts
  only if it had fallen clearly or explodes, and a later good evaluation overrules it;
- a script's own metric counts if its direction is known: from `training.best_by`, from its name, or
  from the way that training has moved a result of `evaluate`;
- a new partner may bring other data, so values from before it joined are not compared with later
  values;
- this peer has *regrouped* if other partners are mixed than before, or if it has missed their
  rounds, as every late joiner has. A drop soon afterwards is reported with that cause, unless a
  loss explodes. A drop of the training loss then only shows the other data, and is not reported.
"""

from __future__ import annotations

import math
import re
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from statistics import median

from daemon.job.monitors.monitor import Verdict
from daemon.job.state.attendance import mixed_partners
from daemon.job.state.metric_drops import (
    ACCURACY,
    LOSS,
    TRAINING_LOSS,
    MetricDrop,
    collapse_warning,
    metrics_of,
)
from daemon.job.state.round_result import RoundResult
from gossipd.messages import NO_MESSAGE
from gossipd.quantities import accuracy_scale
from gossipd.tasks.directions import is_higher_better, without_sign
from gossipd.tasks.metrics import METRICS, is_larger_better
from learner.job.plans import has_steady_partners
from learner.job.settings import Job

COLLAPSED = "collapsed"  # the kind of the warning
REGROUPED = "regrouped"  # its kind if the partners have just changed
# How many recent values are kept. Their median hardly moves in the few rounds that a divergence
# takes.
RECENT = 15
# Fewer values than this say little about the noise, so then only extreme drops count.
MIN_VALUES = 5
# A drop must exceed this many times the median change between successive values. For normal noise,
# that median is about one standard deviation. Twice the usual three deviations allow for heavy
# tails, and for thousands of rounds.
NOISE_FACTOR = 6.0
ERRORS = 3.0  # a drop of the accuracy must exceed this many standard errors, as in `decline`
# A score must lose this fraction of its level. With two classes, that is from 75 % to guessing.
LOST_FRACTION = 1 / 3
# A loss must rise by this factor. For a cross-entropy, that squares the probability of the right
# answer.
LOSS_FACTOR = 2.0
# A loss *explodes* above this many times the largest loss so far, which is usually the untrained
# model's loss.
EXPLOSION = 10.0
# An exploded loss must also exceed this, about the cross-entropy of guessing. A peer with one class
# may begin near 0.
MIN_EXPLODED = 1.0
# A drop is reported when the last good value is this many rounds old. So a few bad batches are not
# reported, and a script that evaluates seldom need not evaluate twice.
MIN_ROUNDS = 3
# After a regrouping, a drop within the next RECENT values is blamed on it. If the regrouping is
# only a return after a short absence, that holds for this many values.
AFTER_ABSENCE = 2
MAX_METRICS = 100  # overflow rule: a script's further names are not watched

SCORE_WORDS = {"acc", "accuracy", "auc", "auroc", "bleu", "dice", "f1", "iou", "map", "miou"}
LOSS_WORDS = {"cer", "error", "loss", "mae", "mse", "perplexity", "ppl", "rmse", "wer"}


@dataclass(frozen=True, slots=True)
class Regrouping:
    """The last change of this peer's partners. A drop within `values` values after its `round` is
    blamed on it.
    """

    round: int = 0
    values: int = 0


class Series:
    """The values of one metric. Values that belong to a drop are not kept, so the level stays that
    from before the drop.

    `suspected` is the current drop, or None. `Collapse` decides when it has lasted long enough to
    be reported.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._recent: deque[float] = deque(maxlen=RECENT)
        self._rounds: deque[int] = deque(maxlen=RECENT)  # the rounds of these values
        self._first = 0.0  # the first value, usually that of a nearly untrained model
        self._first_round = 0  # the round of that value
        self._largest = 0.0  # the largest magnitude so far
        self.newest: float | None = None  # the last value, also if it belongs to a drop
        self.good_round = 0  # the round of the last value that was not a drop
        self.suspected: MetricDrop | None = None

    def add(
        self,
        number: int,
        value: float,
        *,
        is_score: bool | None,
        records: float,
        regrouping: Regrouping,
    ) -> None:
        """Add the value of round `number`, and check it for a drop.

        `is_score` is true if larger values are better, and None if that is unknown. `records` is
        the number of records behind an accuracy; 0 if that is unknown.
        """
        self.newest = value
        if self.suspected is not None and self.suspected.lasts_at(value):
            return
        drop = self._drop(number, value, is_score, records) if self._recent else None
        self.suspected = drop and self._explained(drop, regrouping)
        if self.suspected is None:
            if not self.good_round:
                self._first = value
                self._first_round = number
            self._recent.append(value)
            self._rounds.append(number)
            self._largest = max(self._largest, abs(value))
            self.good_round = number

    def forget_recent(self) -> None:
        """Compare later values only with each other."""
        self._recent.clear()
        self._rounds.clear()

    def has_held(self, number: int, *, is_score: bool) -> bool:
        """Whether the metric is now about as good as it was before round `number`.

        Values from before round `number / 2` are ignored, because the model then had less to lose.
        """
        values = zip(self._rounds, self._recent, strict=True)
        before = [value for round, value in values if number / 2 <= round < number - 1]
        if not before or self.suspected is not None or self.good_round < number:
            return False
        level = median(before)
        lost = level - self._recent[-1] if is_score else self._recent[-1] - level
        # Tolerate half of the change that would count as a drop of a score.
        return lost <= LOST_FRACTION / 2 * abs(level)

    def _drop(
        self, number: int, value: float, is_score: bool | None, records: float
    ) -> MetricDrop | None:
        """Return the drop that `value` begins; None if it counts as a good value."""
        # With few values, the level is the last value, and the noise is unknown.
        level = self._recent[-1]
        noise = 0.0
        if len(self._recent) >= MIN_VALUES:
            level = median(self._recent)
            noise = NOISE_FACTOR * median(abs(new - old) for old, new in pairwise(self._recent))
        if abs(value - level) <= noise:
            return None
        # The metric's direction is unknown. Assume that training has improved it: if it has clearly
        # risen since its first value, larger is better. If it has not clearly moved, do not judge
        # it.
        if is_score is None:
            if len(self._recent) < MIN_VALUES or abs(level - self._first) <= noise:
                return None
            is_score = level > self._first
        if is_score:
            limit = self._score_limit(value, level, records)
        else:
            limit = self._loss_limit(value, level)
        if limit is None:
            return None
        return MetricDrop(self._name, number, level, value, limit)

    def _explained(self, drop: MetricDrop, regrouping: Regrouping) -> MetricDrop | None:
        """Name a recent regrouping as the cause of a drop. Returns None if it is then harmless."""
        values_since = sum(round >= regrouping.round for round in self._rounds)
        is_explosion = self._explodes(drop.after)
        # A peer that joined late has not seen the loss of an untrained model. Its first losses are
        # those of its own data, and may be far below the joint model's.
        if self._first_round > 1:
            knows_scale = len(self._recent) >= MIN_VALUES
            is_explosion &= knows_scale and drop.after > EXPLOSION * MIN_EXPLODED
        if values_since >= regrouping.values or is_explosion:
            return drop
        if self._name == TRAINING_LOSS:  # the rise only shows other data, so begin a new level
            self.forget_recent()
            return None
        return replace(drop, regrouped_round=regrouping.round)

    def _explodes(self, value: float) -> bool:
        return self._largest > 0 and value > max(MIN_EXPLODED, EXPLOSION * self._largest)

    def _score_limit(self, value: float, level: float, records: float) -> float | None:
        """Return the limit if a score's fall from `level` to `value` is a drop; otherwise None."""
        if level - value <= LOST_FRACTION * abs(level):
            return None
        # The score just swings: it has been as low recently. That excuse does not hold if the score
        # has risen much since its first value, because the low values may be from before that rise.
        has_risen = level - self._first >= LOST_FRACTION * abs(level)
        if value >= min(self._recent) and not has_risen:
            return None
        # The first few values do not show the noise yet. An untrained model's score can jump when
        # it guesses another class, so a fall from below one half proves nothing then.
        scale = accuracy_scale(level) if self._name == ACCURACY else 1.0
        if len(self._recent) < MIN_VALUES and level < scale / 2:
            return None
        # The fall may be chance. An accuracy p on n records has the standard error sqrt(p (1 - p) /
        # n); p is taken halfway between the old and the new value.
        if records:
            midpoint = (level + value) / 2 / scale
            standard_error = scale * math.sqrt(max(0.0, midpoint * (1 - midpoint)) / records)
            if level - value <= ERRORS * standard_error:
                return None
        return level - LOST_FRACTION / 2 * abs(level)

    def _loss_limit(self, value: float, level: float) -> float | None:
        """Return the limit if a loss's rise from `level` to `value` is a drop; otherwise None."""
        has_enough_values = len(self._recent) >= MIN_VALUES
        # Ratios mean nothing for negative losses.
        has_learnt = min(self._recent) >= 0 and self._first > LOSS_FACTOR * level
        # One limit decides both that a collapse begins, and that it is over. Above it, the loss has
        # grown by LOSS_FACTOR, and has lost half of its improvement so far.
        limit = max(LOSS_FACTOR * level, (self._first + level) / 2)
        # A training loss that has never fallen may swing widely. Only an explosion counts for it
        # (next check), and it has recovered when it is near its largest normal value again.
        if self._name == TRAINING_LOSS and not has_learnt:
            limit = LOSS_FACTOR * self._largest
        # An explosion is a collapse in any case. A multiple of a level that is not positive would
        # be no useful limit, so the largest normal value serves as the limit then.
        if self._explodes(value):
            return limit if level > 0 else self._largest
        # A late joiner's first loss is that of a trained model, so a return to it is no collapse.
        # Its loss must become as bad as guessing, which is about MIN_EXPLODED.
        if self._name == TRAINING_LOSS and self._first_round > 1 and value < MIN_EXPLODED:
            return None
        # A smaller rise counts only with enough values, and if there was progress to lose.
        return limit if has_enough_values and has_learnt and value > limit else None


class Collapse:
    """Watches all metrics of one run."""

    def __init__(
        self,
        job: Job,
        drops: Sequence[MetricDrop] = (),
        *,
        data_since: int = 0,
        loaded_round: int = 0,
    ) -> None:
        """`drops` are the drops that were found before a restart. The rounds up to `data_since` had
        other data, and are ignored. `loaded_round` is the round of the model that the learner has
        loaded.
        """
        self._job = job
        self._data_since = data_since
        # The confirmed drops, by the metric's name.
        self._drops = {drop.name: drop for drop in drops if drop.round > data_since}
        self._series: dict[str, Series] = {}
        self._evaluated = {ACCURACY, LOSS}  # the names of metrics on held-out records
        self._records = 0.0  # the number of held-out groups of records; 0 while it is unknown
        # The number of partners in each of the last rounds.
        self._partners: deque[int] = deque(maxlen=RECENT // 2)
        self._regrouping = Regrouping()
        self._last_round = loaded_round

    @property
    def drops(self) -> tuple[MetricDrop, ...]:
        """The drops that have not recovered yet."""
        return tuple(self._drops.values())

    def add(self, result: RoundResult) -> Verdict:
        """Check a round's metrics. The verdict has a warning from a collapse until the model has
        recovered.
        """
        if result.round <= self._data_since or result.sits_out:
            return Verdict()
        self._note_partners(result)
        # Keep the last known count if this round has no evaluation.
        halves = (result.choosing or {}, result.reporting or {})
        self._records = sum(half.get("groups") or 0 for half in halves) or self._records
        # An evaluation without `scores` is a script's, and its metrics are on held-out records too.
        # Only the names that have a series are noted, which keeps the set within MAX_METRICS.
        if result.evaluation is not None and result.scores is None:
            self._evaluated |= result.evaluation.figures.keys() & self._series.keys()
        metrics = metrics_of(result.to_json())
        self._add_values(result.round, metrics)
        if not result.is_restored:  # the stored drops are newer than these rounds
            self._judge(result.round, metrics, min_rounds=MIN_ROUNDS)
        return self._verdict()

    def end(self, number: int, metrics: Mapping[str, float]) -> Verdict:
        """Judge the final model by the newest `metrics`. No later round can confirm a drop."""
        held_out = {name: value for name, value in metrics.items() if name != TRAINING_LOSS}
        # An unchanged value may come from an earlier round, and then says nothing about this model.
        changed = {name: value for name, value in held_out.items() if value != self._newest(name)}
        self._add_values(number, changed)
        self._judge(number, held_out, min_rounds=0)
        return self._verdict()

    def _note_partners(self, result: RoundResult) -> None:
        """Note whether this peer has regrouped."""
        is_steady = has_steady_partners(self._job)
        # Where partners alternate, one round mixes only some of them. Old rounds have no weights.
        partners = result.neighbours or 0
        if is_steady and result.weights is not None:
            partners = len(mixed_partners(result, self._job))
        # This peer has missed rounds. A result covers `span` rounds.
        has_jumped = result.round - result.span > self._last_round
        if not self._partners:
            if partners and has_jumped:
                self._regrouping = Regrouping(result.round, RECENT)
        elif partners > max(self._partners):  # one of them is new
            self._regrouping = Regrouping(result.round, RECENT)
            for series in self._series.values():
                series.forget_recent()
        elif is_steady and partners < self._partners[-1]:
            self._regrouping = Regrouping(result.round, RECENT)
        elif is_steady and partners and (has_jumped or partners > self._partners[-1]):
            self._regrouping = Regrouping(result.round, AFTER_ABSENCE)  # an absence is over
        self._partners.append(partners)
        self._last_round = result.round

    def _verdict(self) -> Verdict:
        is_explained = all(drop.regrouped_round for drop in self.drops)
        # At most one of the two kinds has a warning. NO_MESSAGE ends the other.
        warnings = dict.fromkeys((COLLAPSED, REGROUPED), NO_MESSAGE)
        warnings[REGROUPED if is_explained else COLLAPSED] = collapse_warning(self.drops)
        return Verdict(warnings)

    def _newest(self, name: str) -> float | None:
        return self._series[name].newest if name in self._series else None

    def _add_values(self, number: int, metrics: Mapping[str, float]) -> None:
        for name, value in metrics.items():
            if name not in self._series and len(self._series) < MAX_METRICS:
                self._series[name] = Series(name)
            if name in self._series and not math.isnan(value):
                records = self._records if name == ACCURACY else 0
                is_score = self._is_score(name)
                self._series[name].add(
                    number, value, is_score=is_score, records=records, regrouping=self._regrouping
                )

    def _judge(self, number: int, metrics: Mapping[str, float], *, min_rounds: int) -> None:
        """End the drops that have recovered, and confirm those that have lasted `min_rounds`."""
        for name, value in metrics.items():
            if name in self._drops and not self._drops[name].lasts_at(value):
                del self._drops[name]
            series = self._series.get(name)
            if series is None or series.suspected is None or not self._is_watched(name):
                continue
            # Rounds without steps have no training loss, so for that metric only the rounds since
            # its drop count.
            last_good_round = (
                series.suspected.round - 1 if name == TRAINING_LOSS else series.good_round
            )
            if number - last_good_round >= min_rounds:
                self._drops.setdefault(name, series.suspected)
        if TRAINING_LOSS in self._drops and self._is_overruled(self._drops[TRAINING_LOSS]):
            del self._drops[TRAINING_LOSS]
            self._series.pop(TRAINING_LOSS, None)

    def _is_overruled(self, drop: MetricDrop) -> bool:
        """Whether a drop of the training loss is harmless: no other metric has dropped, and some
        metric on held-out records is about as good after the drop as before it.
        """
        return len(self._drops) == 1 and any(
            series.has_held(drop.round, is_score=is_score)
            for name, series in self._series.items()
            if name in self._evaluated and (is_score := self._is_score(name)) is not None
        )

    def _is_watched(self, name: str) -> bool:
        """Whether a drop of this metric counts as a collapse.

        It does not for a script's other reports, such as its learning rate or parts of its loss.
        Nor does it for the task's special metrics, which may rest on a few events.
        """
        if name == TRAINING_LOSS or name in self._evaluated:
            return True
        # The other metrics of gossipd's own evaluation are not watched. gossipd also evaluates for
        # a script that hands over its outputs; only then is the number of records known.
        if not self._job.trains_script or (self._records and name in METRICS):
            return False
        # Of a script's reports, watch the metric that chooses the best model, and all scores.
        return name == without_sign(self._job.training.best_by) or bool(self._is_score(name))

    def _is_score(self, name: str) -> bool | None:
        """Tell whether larger values of a metric are better, None if its name does not say."""
        best_by = self._job.training.best_by
        if name == without_sign(best_by):
            return is_higher_better(best_by)
        if name in METRICS:
            return is_larger_better(name)
        words = set(re.split(r"[\W_]+", name.lower()))
        if words & LOSS_WORDS:
            return False
        return True if words & SCORE_WORDS else None
