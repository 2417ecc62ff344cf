"""This peer's progress in training, for the control API, the metrics and the neighbours; and whose
round counts when peers are in different ones, because some were cut off from the others.

Rules kept here:
- a round counts only if this peer has partners in it, or a neighbour has completed it before. Who
  is cut off trains on in its round, and so neither runs ahead of the others nor finishes their job;
- a peer that never trained this job with others waits for none: its rounds count;
- of two rounds, the higher one counts. But a small group that waits for few can run far ahead of a
  large one. Then that of the large group counts, because more training stands behind it.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Any

SMOOTHING = 0.05  # the share of the newest round


@dataclass(slots=True)
class Progress:
    """The newest figures; None means not known yet. Accuracies are fractions, times in seconds."""

    run: str = ""  # the name of the job's run
    is_ready: bool = False  # whether the learner has loaded its data and model
    state: str = "idle"
    reason: str = ""
    told: str = ""  # the reason for others: learner.job.reasons
    slow: str = ""  # the same, if this peer trains but is slow
    worse: str = ""  # how much the model has got worse, '' if it has not
    failing: str = ""  # "what; what to do" while the learner ends again and again (`failures`)
    author: str = ""  # the name of the job's author, '' for this peer's owner
    round: int = 0
    rounds: int = 0
    step: int = 0  # completed batches of the round's local work, during long rounds
    steps: int = 0
    warnings: list[str] = field(default_factory=list)
    pace_s: float = 0.0  # duration of a round, smoothed
    round_at: float | None = None  # when this daemon's last round ended, in Unix time
    alone_rounds: int = 0  # successive rounds without another peer's model, up to the last one
    earlier: int = 0  # rounds in which earlier runs trained the model
    company: float = 0.0  # how many peers have trained together lately (`size_after`)
    was_joint: bool = False  # whether this peer has trained this run with others
    part: int | None = None
    samples: int = 0
    layout: str = ""
    layout_text: str = ""
    model_bytes: int = 0  # of a whole model, 0 if it is not known yet
    facts: str = ""  # see messages.TrainState, also for the next two
    preparation: int = 0
    depends_on_preparation: bool = False
    notes: tuple[str, ...] = ()  # on this peer's data
    # From the end of the last round on: how many models this peer has exchanged to merge them, and
    # whether all peers have the same.
    merged: dict[str, Any] | None = None
    best: dict[str, Any] | None = None  # round and figures of the best model (`best_model`)
    learner_pid: int | None = None
    figures: dict[str, Any] = field(default_factory=dict)
    checkpoint_round: int | None = None
    checkpoint_error: str = ""

    ends_at: int = 0  # the round in which this peer would end (`daemon.job.monitors.early_end`)
    last_round: int = 0  # the same for all, once it is decided

    def begin_run(self, run: str, author: str = "") -> None:
        """Another job begins: reset the figures of the last one."""
        self.run, self.author, self.slow, self.worse = run, author, "", ""
        self.failing = ""
        if self.state != "off":
            self.state, self.reason = "idle", "a new job has arrived"
        self.round = self.rounds = self.earlier = self.samples = self.step = self.steps = 0
        self.pace_s = self.company = 0.0
        self.was_joint = False
        self.ends_at = self.last_round = 0
        self.layout = self.layout_text = self.facts = ""
        self.preparation, self.depends_on_preparation = 0, False
        self.model_bytes = 0
        self.notes, self.merged, self.best = (), None, None
        self.warnings, self.alone_rounds = [], 0
        self.figures = {}
        self.checkpoint_round, self.checkpoint_error = None, ""

    def took(self, round_s: float) -> None:
        """A round took so long."""
        self.round_at = time.time()
        self.pace_s += (round_s - self.pace_s) * (SMOOTHING if self.pace_s else 1.0)

    @property
    def left_s(self) -> float | None:
        """The estimated time until the last round, None while this peer does not train."""
        if self.state != "training" or not self.pace_s:
            return None
        return (self.rounds - self.round) * self.pace_s

    def to_json(self) -> dict[str, Any]:
        """The figures as returned by the control API, where parts are numbered from 1."""
        return {
            "state": self.state,
            "reason": self.reason,
            "round": self.round,
            "rounds": self.rounds,
            "left_s": self.left_s,
            "step": self.step,
            "steps": self.steps,
            "warnings": self.warnings,
            "alone_rounds": self.alone_rounds,
            "earlier_rounds": self.earlier,
            "part": None if self.part is None else self.part + 1,
            "samples": self.samples,
            "layout": self.layout,
            "model": self.layout_text,
            "preparation": self.preparation or None,
            "data_notes": list(self.notes),
            "merged": self.merged,
            "best": self.best,
            "learner_pid": self.learner_pid,
            "learner_problem": self.failing,
            "checkpoint_round": self.checkpoint_round,
            "checkpoint_error": self.checkpoint_error,
            **{name: self.figures.get(name) for name in FIGURES},
        }


FIGURES = (
    "loss",
    "accuracy_before",
    "accuracy_after",
    "test_loss",
    "consensus_distance",
    "change",
    "reported",
    "own_weight",
    "weights",
    "staleness",
    "spectral_gap",
    "neighbours",
    "mixed",
    "missing",
    "slow",
    "round_s",
    "wait_s",
    "bytes_sent",
    "bytes_received",
)


# A group is small beside another that is larger by a third. It is far ahead if it has completed
# more than this share of the job's rounds in addition.
SMALL, FAR = 1.3, 0.05
# The size of a group is a mean over about this time, or over some rounds if they are longer: when
# groups meet, each still knows how large it was.
MEAN_S, MOST_OF_A_ROUND = 60.0, 0.3


def leads(
    round: int, size: float, *, my_round: int, my_size: float, lead: float, rounds: int
) -> bool:
    """Whether a peer with `my_round` takes up `round` of a neighbour whose group has `size` peers.
    They are partners if they are at most `lead` rounds apart. `rounds`: those of the job."""
    ahead = round - my_round
    if abs(ahead) <= lead:
        return False
    if not size:  # version 12 does not tell
        return ahead > 0
    is_far = abs(ahead) > FAR * rounds
    if ahead > 0:
        return not (is_far and my_size >= SMALL * size)
    return is_far and size >= SMALL * my_size


def size_after(size: float, members: int, round_s: float) -> float:
    """The mean size of a peer's group after a round, with so many training `members`."""
    return size + min(MOST_OF_A_ROUND, round_s / MEAN_S) * (members - size) if size else members


def repeats(rows: Sequence[Mapping[str, Any]]) -> int:
    """How often a cut off peer has done its round again, by a run's stored rounds, oldest first."""
    rows = [row for row in rows if row.get("merged") is None]
    same = takewhile(lambda row: row["round"] == rows[-1]["round"], reversed(rows))
    return max(0, sum(1 for _ in same) - 1)
