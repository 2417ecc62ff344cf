"""Commands that use the held-out records, and their replies."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, cast


@dataclass(frozen=True, slots=True)
class Evaluate:
    """Evaluate the current model on the held-out data. Answered by Evaluated.

    With `if_changed`, the last evaluation is reused if the weights are the same. If they are not,
    and a script is in its turn, nothing is measured: the script has newer weights than the learner.
    """

    if_changed: bool = False
    is_brief: bool = False  # true if accuracy and loss are enough


@dataclass(frozen=True, slots=True)
class Scores:
    """Metrics that gossipd computes from a model's outputs on the held-out records.

    Each dictionary of metrics has `accuracy`, `loss` and the task's metrics, as far as its records
    allow them. The key `records` has their number. A script's own metrics are not included.
    """

    main: str  # the name of the metric that matters most
    event: str = ""  # the positive class, to which sensitivity refers
    unit: str = ""  # the unit of the predicted column
    groups: int = 0  # the number of groups of records; a record without a group counts as one
    all: dict[str, float] = field(default_factory=dict)  # on all held-out records
    # The constant answer's metrics on the same records, without the key `records`.
    constant: dict[str, float] = field(default_factory=dict)
    # The metrics on the choosing and the reporting half. All three are empty if the records are too
    # few to be split.
    choosing: dict[str, float] = field(default_factory=dict)
    reporting: dict[str, float] = field(default_factory=dict)
    reporting_constant: dict[str, float] = field(default_factory=dict)
    # For the keys "all", "choosing" and "reporting": the number of groups, and then their number in
    # each class. For example, (50, 42, 8).
    counts: dict[str, tuple[int, ...]] = field(default_factory=dict)
    # How much better the model is than the constant answer, in standard errors
    # (`gossipd.tasks.lead`).
    lead: float = 0.0
    dead: float = 0.0  # the largest fraction of a layer's ReLU units that are 0 for all records


@dataclass(frozen=True, slots=True)
class Evaluated:
    """The reply to Evaluate."""

    round: int  # the number of rounds that the model has completed
    accuracy: float | None  # a fraction; None if it was not measured
    test_loss: float | None  # the mean loss; None if it was not measured
    samples: int  # the number of evaluated records
    seconds: float = 0.0  # how long the evaluation took
    # The task's or a script's other metrics.
    figures: dict[str, float] = field(default_factory=dict)
    scores: Scores | None = None  # None for a script that gives no outputs
    # The metrics of this model as they are shown to the owner (`learner.metadata.model_figures`).
    last: dict[str, Any] = field(default_factory=dict)
    not_chosen: str = ""  # why no best model can be chosen, '' if one can
    counted: int = 0  # a lower bound on the number of records behind a script's own accuracy

    def __post_init__(self) -> None:
        if isinstance(decoded := cast("object", self.scores), dict):  # as it is decoded
            object.__setattr__(self, "scores", Scores(**decoded))


# The effect of a neighbour's message on this peer's loss on held-out records.
HELPS = "helps"
OTHER_CLASSES = "other classes"  # the loss is higher, but only in some classes
HARMS = "harms"  # the loss is higher, and lower in no class
UNSURE = "unsure"


@dataclass(frozen=True, slots=True)
class Judge:
    """Compare the mixed model with the model that would result without one neighbour's message. The
    preceding Mix names that neighbour in `judged`. Answered by Judged.
    """


@dataclass(frozen=True, slots=True)
class Judged:
    """The reply to Judge."""

    peer: str = ""  # the neighbour; '' if there was nothing to compare
    verdict: str = UNSURE
    # How much the neighbour's messages raise the mean probability of the right answer. For
    # regression and for scripts, it is the relative decrease of the loss.
    gain: float = 0.0
    error: float = 0.0  # half the width of the gain's 95 % confidence interval
    rounds: int = 0  # the number of rounds over which the gain is averaged
    seconds: float = 0.0
