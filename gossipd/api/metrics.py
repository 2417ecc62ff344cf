"""The types for the metrics of rounds and of models, which several results and events share."""

from collections.abc import Mapping
from typing import Annotated, NotRequired, TypedDict


class RoundFigures(TypedDict, total=False):
    """What a round has measured. Null: not measured, or not a finite number."""

    neighbours: Annotated[int | None, "how many partners the round had"]
    mixed: Annotated[int | None, "how many models of other peers were mixed in"]
    missing: Annotated[int | None, "how many partners' messages did not arrive in time"]
    slow: Annotated[int | None, "how many partners' connections are too slow for a round"]
    wait_s: Annotated[float | None, "seconds of waiting for partners"]
    own_weight: Annotated[float | None, "the weight of this peer's model in the mixing"]
    weights: Annotated[Mapping[str, float] | None, "the weights of the others' models, by peer id"]
    staleness: Annotated[float | None, "async: the mean age of the mixed messages, in rounds"]
    loss: Annotated[float | None, "the mean loss of the training steps"]
    accuracy_before: Annotated[float | None, "on held-out records before the mixing, 0 to 1"]
    accuracy_after: Annotated[float | None, "on held-out records after the mixing, 0 to 1"]
    test_loss: Annotated[float | None, "the mean loss on held-out records"]
    reported: Annotated[
        Mapping[str, float | None] | None, "the task's other metrics, or a script's, by name"
    ]
    consensus_distance: Annotated[float | None, "how far this model is from its partners' models"]
    change: Annotated[float | None, "how much the model has changed, relative to its norm"]
    spectral_gap: Annotated[float | None, "of the mixing matrix, 0 to 1; larger mixes faster"]
    round_s: Annotated[float | None, "the round's duration in seconds"]
    bytes_sent: Annotated[int | None, "bytes of this job's messages and models to others"]
    bytes_received: Annotated[int | None, "bytes of this job's messages and models from others"]


class ExchangePlan(TypedDict):
    """How an exchange was compressed, and overlapped with steps."""

    bits: Annotated[float, "about so many a weight in this peer's message; 0 for a whole model"]
    rounds: Annotated[int, "how many rounds were trained since the exchange before"]
    overlap: Annotated[int, "the steps that were taken during the exchange"]
    slowest: Annotated[str | None, "the id of a member whose line is far slower than the others'"]
    fragments: NotRequired[
        Annotated[int, "only if the model was streamed: in so many parts, while the steps went on"]
    ]


class RoundMetrics(RoundFigures):
    """A round has ended, with these metrics."""

    round: Annotated[int, "its number, from 1"]
    choosing: NotRequired[
        Annotated[
            Mapping[str, float | None],
            "figures and `groups` of the held-out records that choose models; empty if too few",
        ]
    ]
    reporting: NotRequired[
        Annotated[Mapping[str, float | None], "the same of the other held-out records"]
    ]
    dropped: NotRequired[Annotated[int, "how many models the robust rule has rejected"]]
    exchanged: NotRequired[
        Annotated[list[str] | None, "the peers of completed exchanges that took several rounds"]
    ]
    merged: NotRequired[
        Annotated[int | None, "of the merge after the last round: how many models were exchanged"]
    ]
    local_s: NotRequired[Annotated[float | None, "seconds of local training"]]
    mix_s: NotRequired[Annotated[float | None, "seconds of mixing"]]
    steps: NotRequired[Annotated[int, "with training.round_s: the steps that were taken"]]
    effective_steps: NotRequired[Annotated[int, "as how many steps they count"]]
    step_scale: NotRequired[
        Annotated[float, "the factor by which their change was scaled for that"]
    ]
    steps_s: NotRequired[Annotated[float, "a script's seconds in the round's steps"]]
    plan: NotRequired[Annotated[ExchangePlan, "unless it is that of a job without a plan"]]
    step_factor: NotRequired[
        Annotated[float, "by which `scaffold` has shortened the round's change"]
    ]
    joint_statistics_from: NotRequired[
        Annotated[int, "the round from which BatchNorm trains with the joint statistics"]
    ]
    exchange_round: NotRequired[
        Annotated[
            int, "if this round had no exchange: the later round whose exchange has its steps"
        ]
    ]


class StoredRound(RoundMetrics):
    """A round in the history. One that an earlier release has stored has fewer keys."""

    at: Annotated[float, "when it ended, Unix time in seconds"]


class ModelFigures(TypedDict, total=False):
    """How good a model is on this peer's held-out records. Empty if there is no figure."""

    round: Annotated[int, "the round after which it was evaluated"]
    figures: Annotated[Mapping[str, float | None], "by metric"]
    constant: Annotated[Mapping[str, float | None], "those of the constant answer, by metric"]
    main: Annotated[str, "the metric that matters most"]
    records: Annotated[int, "how many records the figures are of; 0 if unknown"]
    groups: Annotated[int, "how many of them are independent; 0 if unknown"]
    chosen_on: Annotated[
        str, "'' if it was not chosen, else 'other records' or 'same records' (too good)"
    ]
    event: Annotated[str, "the class that sensitivity is about, or ''"]
    unit: Annotated[str, "of the predicted column, or ''"]
    title: Annotated[str, "the main metric's name for people"]
    text: Annotated[str, "the main figures in words"]


class BestFigures(ModelFigures, total=False):
    """The best model of a run. One of an earlier release has fewer keys."""

    run: Annotated[str, "the run's name"]
    score: Annotated[float | None, "the figure that chose it, with a sign that makes larger better"]
    by: Annotated[str, "the name of that figure"]
    owners: Annotated[list[str], "only if scripts chose together: whose records the figure is of"]
    candidates: Annotated[int, "only then: how many joint models this peer has compared"]
    test_loss: Annotated[float | None, "the mean loss on held-out records"]
    accuracy: Annotated[float | None, "on held-out records, 0 to 1"]


class Interval(TypedDict):
    """A figure with its 95 % interval."""

    value: Annotated[float, "the figure, in its metric's unit"]
    low: Annotated[float | None, "the lower end; null if records are too few"]
    high: Annotated[float | None, "the upper end; null if records are too few"]
