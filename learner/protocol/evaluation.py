"""The learner's commands that use held-out records: to score the model, or a neighbour's effect."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, cast


@dataclass(frozen=True, slots=True)
class Evaluate:
    """Evaluate the current model on the held-out data. Answered by Evaluated.

    With `if_changed`, the last evaluation is reused if the weights are the same, and a script is
    not evaluated while it trains newer weights.
    """

    if_changed: bool = False
    is_brief: bool = False  # accuracy and loss are enough


@dataclass(frozen=True, slots=True)
class Scores:
    """Metrics that gossipd computes from a model's outputs on the held-out records.

    Each dictionary has `accuracy`, `loss` and the task's metrics, as far as its records allow them.
    None has a script's own metrics.
    """

    main: str  # the name of the figure that matters most
    event: str = ""  # the class that sensitivity is about
    unit: str = ""  # of the predicted column
    groups: int = 0  # how many of the records are independent
    all: dict[str, float] = field(default_factory=dict)  # with the number of `records`
    constant: dict[str, float] = field(default_factory=dict)  # of the constant answer
    # On the half of the records that chooses the best model, and on the half that reports it, with
    # the number of `records`. All three are empty if the records are too few to be split.
    choosing: dict[str, float] = field(default_factory=dict)
    reporting: dict[str, float] = field(default_factory=dict)
    reporting_constant: dict[str, float] = field(default_factory=dict)
    # For "all", "choosing" and "reporting": the number of groups, and that of each class.
    counts: dict[str, tuple[int, ...]] = field(default_factory=dict)
    lead: float = 0.0  # over the constant answer, in standard errors (`gossipd.tasks.lead`)
    dead: float = 0.0  # the largest fraction of a layer's ReLU units that are 0 for all records


@dataclass(frozen=True, slots=True)
class Evaluated:
    """A model after `round` rounds: accuracy (a fraction) and mean loss on so many samples, and
    other figures: the task's metrics, or those of a training script."""

    round: int
    accuracy: float | None
    test_loss: float | None
    samples: int
    seconds: float = 0.0
    figures: dict[str, float] = field(default_factory=dict)
    scores: Scores | None = None  # None for a script that gives no outputs
    last: dict[str, Any] = field(default_factory=dict)  # as the owner gets them (`model_figures`)
    not_chosen: str = ""  # why no best model can be chosen, '' if one can
    counted: int = 0  # a script's own accuracy rests on at least so many records

    def __post_init__(self) -> None:
        if isinstance(decoded := cast("object", self.scores), dict):  # as it is decoded
            object.__setattr__(self, "scores", Scores(**decoded))


# The effect of a neighbour's message on this peer's loss on held-out samples.
HELPS = "helps"
OTHER_CLASSES = "other classes"  # the loss is worse, but only in some classes
HARMS = "harms"  # it is worse, and better in no class
UNSURE = "unsure"


@dataclass(frozen=True, slots=True)
class Judge:
    """Compare the model after a mixing with one without the message that Mix names. Answered by
    Judged."""


@dataclass(frozen=True, slots=True)
class Judged:
    """The effect of the messages of `peer`, which is '' if there was nothing to compare.

    `gain` is the increase in the probability of the right answer, averaged over `rounds` rounds.
    For regression and training scripts, it is the relative decrease of the loss. `error` is half
    the width of its 95 % interval.
    """

    peer: str = ""
    verdict: str = UNSURE
    gain: float = 0.0
    error: float = 0.0
    rounds: int = 0
    seconds: float = 0.0
