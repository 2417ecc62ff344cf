"""Commands by which the owners of scripts choose one best model (`daemon.job.best`).

A candidate is a file in FOLDER, within the run's folder. It has the model's vector as float32, and
the SHA-256 of its bytes as its name. Its *key* names its round, for the script.
`learner.protocol.weights` describes `in_background` and `pending`.
"""

from __future__ import annotations

from dataclasses import dataclass

FOLDER = "candidates"
CHOSEN = "chosen.json"  # in FOLDER: the last ChooseCandidate


@dataclass(frozen=True, slots=True)
class KeepCandidate:
    """Write the current model as a candidate, if it is a joint model. Its score is that of the last
    evaluation. Answered by CandidateScored."""

    key: str
    kept: tuple[str, ...]  # the keys of the earlier candidates that are still needed
    in_background: bool = False


@dataclass(frozen=True, slots=True)
class ScoreCandidate:
    """Let the script evaluate a candidate's file. Answered by CandidateScored."""

    key: str
    sha256: str


@dataclass(frozen=True, slots=True)
class CandidateScored:
    """The reply to KeepCandidate and ScoreCandidate."""

    sha256: str = ""  # '' if the model is no joint model
    sketch: tuple[float, ...] = ()  # see `learner.exchange.rounds.merging.sketch`
    score: float | None = None  # None if no script has given the metric
    records: int = 0  # the number of evaluated records; 0 if it is unknown
    counts: tuple[int, ...] = (0,)  # the groups of records: in all, and then in each class
    is_lower_bound: bool = True  # whether `counts` is only estimated from an accuracy
    why_unwritten: str = ""  # why KeepCandidate has left no file, as on a full disk
    is_of_other_weights: bool = False  # the script has scored another model, such as its own EMA
    pending: int = 0


@dataclass(frozen=True, slots=True)
class ChooseCandidate:
    """Export a candidate to `path` as the run's best model. A script gets it when it finishes.
    Answered by Exported."""

    key: str
    sha256: str
    path: str
    round: int
    metric: str
    score: float
    owners: tuple[str, ...]  # the names of the owners whose scores are in `score`
    in_background: bool = False
