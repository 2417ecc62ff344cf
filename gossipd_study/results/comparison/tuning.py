"""Pick the best of some ways to train by cross-validation on the training records, and train it.

Rules kept here:
- held-out records are never looked at, and a group of records stays in one fold;
- few records are validated in FOLDS folds, many in a single one. All folds and penalties of a small
  model train at once, as the peers of the laboratory do;
- with few validation records the loss decides, because it varies less than the main figure;
- the search ends in time for the winner to be trained on all records. If even that does not fit,
  the model of its first fold is taken;
- given the time, equal data give the same model.
"""

from __future__ import annotations

import copy
import math
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, cast

import torch
from torch import Tensor, nn

from gossipd.tasks.metrics import is_larger_better
from gossipd.tasks.scoring import Scoring
from gossipd_study.results.comparison.candidates import RATE_STEP, Candidate
from learner import algorithms, seeds
from learner.data.dataset import Dataset
from learner.data.disk.readers import select
from learner.errors import LearnerError
from learner.model.model_file import Found
from learner.training.assembly import many_peers, one_peer_on
from learner.training.device import CPU
from learner.training.evaluation import predictions
from learner.training.gradients import Computation, is_plain
from learner.training.objective import Objective
from learner.training.trainer import Trainer

FOLDS = 5
FEW_RECORDS = 2000  # with more, a single fold has enough validation records
MAX_VALIDATED = 5000
MAIN_FIGURE_FROM = 1000  # validation records
AT_ONCE = 1 << 22  # weights of all models that train together
LENGTHS = (1 / 27, 1 / 9, 1 / 3, 2 / 3, 1)  # shares of a candidate's rounds


@dataclass(frozen=True, slots=True)
class Choice:
    """A candidate with one of its penalties and lengths. A lower `score` is better."""

    candidate: Candidate
    penalty: float
    rounds: int
    score: tuple[float, ...] = (math.inf,)
    module: nn.Module | None = None
    """As it was trained without the first fold."""


@dataclass(frozen=True, slots=True)
class Tuned:
    """The trained model, and how it was picked."""

    module: nn.Module
    choice: Choice
    tried: int  # how many settings were validated
    folds: int  # 0 if records were too few
    effort: tuple[int, int]  # the rounds that there was time for, and those of the first candidate
    is_complete: bool  # whether there was time for everything
    records: int  # the number of training records

    @property
    def picked(self) -> dict[str, Any]:
        """The chosen settings, for the result of a comparison."""
        job = self.choice.candidate.job
        by_records = job.optimizer.penalty / self.records
        return {
            "model": job.model.name,
            "rate": job.optimizer.lr,
            "penalty": job.optimizer.weight_decay + by_records + self.choice.penalty,
            "rounds": self.choice.rounds,
            "folds": self.folds,
            "tried": self.tried,
            "complete": self.is_complete,
        }


def tuned(
    candidates: Sequence[Candidate],
    data: Dataset,
    scoring: Scoring,
    *,
    until: float,
    start: Found | None = None,
    device: torch.device = CPU,
) -> Tuned:
    """Train the best model for the training records of `data`, by `until` (time.monotonic).

    It begins as `start`, which may also stay as it is, or else as the job's initial model. Raises
    LearnerError."""
    search = _Search(candidates[0], data, scoring, until, start, device)
    if search.folds:
        search.run(candidates)
    choice = search.best
    wanted = candidates[0].job.training.rounds
    records = len(data.y_train)
    if choice.module is not None and not search.has_time_for_winner():
        effort = min(search.first_rounds, wanted), wanted
        return Tuned(choice.module, choice, search.tried, len(search.folds), effort, False, records)
    trainer = search.trainers(choice.candidate, [None], [choice.penalty])[0]
    done = max(_rounds([trainer], choice.candidate, choice.rounds, until), default=0)
    is_done = done == choice.rounds
    module = trainer.module() if is_done or choice.module is None else choice.module
    effort = (search.first_rounds if search.tried else done), wanted
    is_complete = is_done and search.is_complete
    return Tuned(module, choice, search.tried, len(search.folds), effort, is_complete, records)


def folds_of(groups: Tensor, count: int, seed: int) -> list[Tensor]:
    """Return the validation records of `count` folds, as masks bool [n].

    The list is empty if there are fewer than FOLDS groups of records."""
    distinct, group = torch.unique(groups, return_inverse=True)
    if len(distinct) < FOLDS:
        return []
    generator = seeds.generator(seed, seeds.SHARED, "folds")
    place = torch.randperm(len(distinct), generator=generator)[group]
    parts = min(len(distinct), max(FOLDS, len(groups) // MAX_VALIDATED))
    return [place % parts == number for number in range(count)]


class _Search:
    """Validates candidates, and keeps the best choice."""

    def __init__(
        self,
        first: Candidate,
        data: Dataset,
        scoring: Scoring,
        until: float,
        start: Found | None,
        device: torch.device,
    ) -> None:
        self._data = data
        self._scoring = scoring
        self._until = until
        self._start = start
        self._device = device
        job = first.job
        records = len(data.y_train)
        model = one_peer_on(job, data, 0).module()
        weights = sum(weight.numel() for weight in model.parameters())
        self._is_small = weights * FOLDS * len(first.penalties) <= AT_ONCE
        self._is_cheap = self._is_small and (is_plain(model) or len(data.input_shape) == 1)
        groups = torch.arange(records) if data.train_groups is None else data.train_groups
        count = FOLDS if self._is_cheap and records <= FEW_RECORDS else 1
        self.folds = folds_of(groups, count, job.seed)
        chosen = [fold.nonzero().flatten() for fold in self.folds]
        self._validation = [(select(data.x_train, fold), data.y_train[fold]) for fold in chosen]
        main = scoring.task.main_figure(data.classes)
        self._by = (main, "loss") if sum(map(len, chosen)) >= MAIN_FIGURE_FROM else ("loss",)
        # Records that are too few to validate on are too few to do without a penalty.
        penalty = first.penalties[0] if self.folds else first.penalties[:2][-1]
        self.best = Choice(first, penalty, job.training.rounds)
        self.tried = 0
        self.first_rounds = 0
        self.is_complete = True
        self._round_s: dict[str, float] = {}  # of one model, by its name
        self._longest_s = 0.0  # of a validation

    def run(self, candidates: Sequence[Candidate]) -> None:
        """Try each candidate, and then other rates and penalties of those that have some."""
        # A costly model gets its penalties last, and only as long as they help.
        rest = [
            replace(original, penalties=original.penalties[:1])
            if original.has_other_rates and not self._is_cheap
            else original
            for original in candidates
        ]
        choices = [self._validate(candidate) for candidate in rest]
        for candidate, tried, choice in zip(candidates, rest, choices, strict=True):
            if not candidate.has_other_rates:
                continue
            slower = self._validate(tried.with_rate(1 / RATE_STEP))
            if choice.score <= slower.score and choice.rounds == tried.job.training.rounds:
                choice = min(choice, self._validate(tried.with_rate(RATE_STEP)), key=_score)
            choice = min(choice, slower, key=_score)
            for penalty in candidate.penalties[len(tried.penalties) :]:
                stronger = self._validate(Candidate(choice.candidate.job, (penalty,)))
                if stronger.score >= choice.score:
                    break
                choice = stronger

    def has_time_for_winner(self) -> bool:
        """Whether the best choice can still be trained on all records."""
        return time.monotonic() + self._winner_s() <= self._until

    def _winner_s(self) -> float:
        return self.best.rounds * self._round_s.get(self.best.candidate.job.model.name, 0.0)

    def _validate(self, candidate: Candidate) -> Choice:
        """The candidate's best penalty and length."""
        began = time.monotonic()
        job = candidate.job
        best = Choice(candidate, candidate.penalties[0], 0)
        is_first = not self._round_s
        is_known = job.model.name in self._round_s
        if began + is_known * self._longest_s + self._winner_s() >= self._until:
            self.is_complete = False
            return best
        rows = [(penalty, fold) for penalty in candidate.penalties for fold in self.folds]
        trainers = self.trainers(candidate, [~f for _, f in rows], [p for p, _ in rows])
        wanted = job.training.rounds
        done = 0
        lengths = {math.ceil(share * wanted) for share in LENGTHS}
        if self._start is not None:
            best = self._look(candidate, trainers, 0, best)
        try:
            for done in _rounds(trainers, candidate, wanted, self._until):
                if done in lengths or time.monotonic() > self._until:
                    best = self._look(candidate, trainers, done, best)
            self.is_complete &= done == wanted
        except LearnerError as error:
            if error.kind != "model":
                raise
            done = wanted  # it has diverged: more time would not help
        seconds = time.monotonic() - began
        self._round_s[job.model.name] = seconds / max(1, done) / len(rows)
        self._longest_s = max(self._longest_s, seconds)
        self.first_rounds = done if is_first else self.first_rounds
        self.best = min(self.best, best, key=_score)
        return best

    def _look(
        self, candidate: Candidate, trainers: Sequence[Trainer], rounds: int, best: Choice
    ) -> Choice:
        """The best of `best` and of the models as they are now, one for each penalty and fold."""
        rows = [(trainer, row[None]) for trainer in trainers for row in trainer.x]
        objective = Objective.of(candidate.job)
        count = len(self.folds)
        for number, penalty in enumerate(candidate.penalties):
            fold_rows = rows[number * count : (number + 1) * count]
            scores = []
            for (trainer, row), (x, y) in zip(fold_rows, self._validation, strict=True):
                seen = predictions(trainer.compute.module(row), x, y, objective=objective)
                scores.append([self._scoring.figure(name, seen) for name in self._by])
            score = tuple(map(_badness, self._by, zip(*scores, strict=True)))
            self.tried += 1
            if score < best.score:
                trainer, row = fold_rows[0]
                module = copy.deepcopy(trainer.compute.module(row)).cpu()
                best = Choice(candidate, penalty, rounds, score, module)
        return best

    def trainers(
        self, candidate: Candidate, records: Sequence[Tensor | None], penalties: Sequence[float]
    ) -> list[Trainer]:
        """Trainers with a model for each mask of `records` (None: all), and its penalty."""
        job = candidate.job
        everyone = torch.arange(len(self._data.y_train))
        parts = [everyone if mask is None else everyone[mask] for mask in records]
        singly = not (self._is_small or job.model.name == "linear")
        trainers = many_peers(job, self._data, parts, singly=singly, device=self._device)
        left = list(penalties)
        for trainer in trainers:
            if self._start is not None:
                trainer.layout.put_kept(trainer.module(), self._start.kept)
                trainer.put(self._start.vector.expand(len(trainer), -1))
            own = left[: len(trainer)]
            left = left[len(trainer) :]
            if any(own):
                trainer.compute = cast("Computation", _Penalised(trainer, own))
        return trainers


def _score(choice: Choice) -> tuple[float, ...]:
    return choice.score


def _badness(name: str, of_folds: Sequence[float]) -> float:
    """The mean of a figure in the folds that have it; lower is better."""
    known = [value for value in of_folds if not math.isnan(value)]
    if not known:
        return math.inf if name == "loss" else 0.0
    return (-1 if is_larger_better(name) else 1) * sum(known) / len(known)


def _rounds(
    trainers: Sequence[Trainer], candidate: Candidate, rounds: int, until: float
) -> Iterator[int]:
    """Train without partners, and yield the number of each round that there was time for.

    Raises LearnerError."""
    running = [algorithms.build(trainer, candidate.job) for trainer in trainers]
    for number in range(1, rounds + 1):
        if time.monotonic() > until:
            return
        for trainer, algorithm in zip(trainers, running, strict=True):
            trainer.begin(number)
            algorithm.receive(algorithm.message(number))
            trainer.take_progress()
            trainer.check()
        yield number


class _Penalised:
    """A trainer's `Computation` with an L2 penalty for each model.

    Biases and the scales of norms have none: a penalty on them would move the risk of a rare event
    towards one half."""

    def __init__(self, trainer: Trainer, penalties: Sequence[float]) -> None:
        self._compute = trainer.compute
        layout = trainer.layout
        weights = dict(trainer.module().named_parameters())
        counts = torch.zeros(layout.dimension)
        for part, entry in zip(layout.parts(counts), layout.entries, strict=True):
            weight = weights.get(entry.name)
            part.fill_(weight is not None and weight.requires_grad and weight.ndim > 1)
        self._penalties = (torch.tensor(penalties)[:, None] * counts).to(trainer.x.device)

    def gradients_and_losses(self, x: Tensor, batches: Sequence[Tensor]) -> tuple[Tensor, Tensor]:
        gradients, losses = self._compute.gradients_and_losses(x, batches)
        return gradients.addcmul_(self._penalties, x), losses

    def __getattr__(self, name: str) -> Any:
        return getattr(self._compute, name)
