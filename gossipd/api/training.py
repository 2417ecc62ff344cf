"""The result types of `train.*` and `metrics.get`, about the training at this peer."""

from typing import Annotated, NotRequired, TypedDict

from gossipd.api.jobs import JobBrief
from gossipd.api.metrics import BestFigures, ExchangePlan, ModelFigures, RoundFigures, StoredRound


class FeatureProgress(TypedDict):
    """How far a pretrained model has encoded this peer's pictures or different texts."""

    done: Annotated[int, "how many are encoded"]
    total: Annotated[int, "how many there are"]
    left_s: Annotated[float | None, "the estimated seconds until the end; null at first"]


class RosterSite(TypedDict):
    """A site of a study."""

    name: Annotated[str, "its name"]
    state: Annotated[str, "ready, or why not (gossipd manual studies)"]
    detail: Annotated[str, "more about its state, or ''"]
    peer: Annotated[str | None, "the id of its member; null while none is known"]
    expected: Annotated[bool, "whether the first round waits for it"]


class Roster(TypedDict):
    """The sites of a study."""

    begun: Annotated[bool, "whether the study waits for them no more"]
    sites: Annotated[list[RosterSite], "those of study.sites"]
    others: Annotated[list[RosterSite], "members that are not among them"]
    fingerprint: NotRequired[Annotated[str, "for `shown` of job.begin and job.repeat"]]


class AwaitedPeer(TypedDict):
    """A peer for whose training this one has waited."""

    peer: Annotated[str, "its id"]
    name: Annotated[str, "its name"]
    share: Annotated[float, "of the last rounds' time, 0 to 1"]


class Waiting(TypedDict):
    """How much this peer waits, and for whom."""

    share: Annotated[float | None, "of the last 20 rounds' time, 0 to 1; null at first"]
    peers: Annotated[list[AwaitedPeer], "for whose training; the rest is transfers"]
    now: Annotated[list[str], "the names of those for whom it waits now"]
    stalled: Annotated[list[str], "the names of members that make no progress"]
    advice: Annotated[str, "what would help, or ''"]


class TimeUse(TypedDict):
    """Where the time of the rounds goes, since this daemon has started."""

    steps_share: Annotated[
        float | None,
        "of the time of the last 20 exchanges, after the end of all; 0 to 1, null at first",
    ]
    rounds: Annotated[int, "how many rounds that share is about"]
    bytes_sent: Annotated[int, "of this run's messages and models, in its rounds and its merge"]
    bytes_received: Annotated[int, "the same from others"]
    plan: Annotated[ExchangePlan | None, "the newest; null if exchanges are as without a plan"]
    step_factor: Annotated[float, "by which `scaffold` has shortened the last change; 1 if not"]
    whole_models: Annotated[str, "whose upgrade would let the plan compress, or ''"]
    limit: Annotated[str, "the line, owner or work that keeps the share below a half, or ''"]
    advice: Annotated[str, "what helps against that limit, or ''"]
    too_slow: Annotated[str, "whose connection is too slow to be mixed, and what helps; or ''"]


class FinalModels(TypedDict):
    """The members' names, by how the hash of their final model compares with this peer's."""

    same: Annotated[list[str], "their shared tensors are the same"]
    different: Annotated[list[str], "theirs differ"]
    unknown: Annotated[list[str], "their hash has not arrived"]
    away: Annotated[list[str], "they went away before the end"]
    text: Annotated[str, "all this in words"]


class MergeState(TypedDict):
    """The averaging after the last round."""

    models: Annotated[int, "how many models this peer has exchanged"]
    equal: Annotated[bool, "whether all peers have the same model"]


class OwnProgress(RoundFigures):
    """The training at this peer, with the newest value of each figure of a round."""

    state: Annotated[
        str,
        "one of: off, idle, starting, bootstrapping, waiting, training, paused, stopped,"
        " finished, finished alone, failed, no script",
    ]
    reason: Annotated[str, "why it is in this state, or ''"]
    round: Annotated[int, "the rounds that it has completed"]
    rounds: Annotated[int, "the rounds of the whole run"]
    left_s: Annotated[float | None, "the estimated seconds until the end; null unless it trains"]
    step: Annotated[int, "in a long round: the batches that are done"]
    steps: Annotated[int, "in a long round: all its batches"]
    features: Annotated[FeatureProgress | None, "null unless they are being computed"]
    roster: Annotated[Roster | None, "null unless the job has study.sites"]
    warnings: Annotated[list[str], "what is wrong with the run"]
    standing: Annotated[
        str, "the model against the constant answer: ahead, unclear, behind, 'not yet' or ''"
    ]
    shortfall: Annotated[str, "cause and remedy if it is unclear or behind, or ''"]
    alone_rounds: Annotated[int, "the newest successive rounds without another peer's model"]
    earlier_rounds: Annotated[int, "the rounds in which earlier runs have trained the model"]
    joint_statistics_from: Annotated[
        int | None, "the round from which BatchNorm trains with the joint statistics, or null"
    ]
    first_weights: Annotated[str, "whose weights a training script has started from, or ''"]
    part: Annotated[int | None, "its part of a partitioned data set, from 1"]
    samples: Annotated[int, "how many records it trains on"]
    layout: Annotated[str, "a hash of the names and shapes of the model's tensors"]
    model: Annotated[str, "the model in words"]
    preparation: Annotated[int | None, "the version of the rules by which files become inputs"]
    data_notes: Annotated[list[str], "what was noticed when the data were read"]
    data_since: Annotated[int, "the rounds up to this one were evaluated on other data"]
    data_changed: Annotated[str, "how the data have changed during the run, or ''"]
    merged: Annotated[MergeState | None, "null before the end of the last round"]
    last: Annotated[ModelFigures | None, "the last model that was evaluated"]
    best: Annotated[BestFigures | None, "the best model so far"]
    not_chosen: Annotated[str, "why no best model is chosen, or ''"]
    patience_off: Annotated[str, "why training.patience does not count here, or ''"]
    not_shared: Annotated[list[str], "why neighbours do not get figures that share.metrics allows"]
    learner_pid: Annotated[int | None, "the id of the training process, while it runs"]
    learner_problem: Annotated[str, "why that process fails repeatedly, or ''"]
    checkpoint_round: Annotated[int | None, "the last round that was saved"]
    checkpoint_error: Annotated[str, "why no later one could be saved, or ''"]


class TrainProgress(OwnProgress):
    """The training at this peer, with its waits and the comparison of the final models."""

    waiting: Annotated[Waiting, "how much it waits for others"]
    time: Annotated[TimeUse | None, "its share in steps, bytes and plan; null without a job"]
    final_models: Annotated[FinalModels | None, "null before the end"]
    untrained_parts: Annotated[
        list[list[int]], "the data set's parts that no peer trains, as ranges [first, last] from 1"
    ]


class Influence(TypedDict):
    """What a neighbour's model does to this peer's results on held-out records."""

    verdict: Annotated[str, "helps, harms, 'other classes' or unsure"]
    gain: Annotated[
        float | None, "the rise of the right answer's probability, or the relative fall of the loss"
    ]
    error: Annotated[float | None, "half of the gain's 95 % interval"]
    rounds: Annotated[int, "of how many rounds it is the mean"]


class NeighbourTraining(TypedDict):
    """The training at a neighbour, as it tells."""

    state: Annotated[str, "the state of training, as in train.status"]
    run: Annotated[str, "the run that it trains"]
    round: Annotated[int, "its round"]
    samples: Annotated[int, "roughly how many records it has; 0 if it does not tell"]
    reason: Annotated[str, "why it does not train, or ''"]
    accuracy: Annotated[float | None, "0 to 1; null unless it shares it (share.metrics)"]
    loss: Annotated[float | None, "its training loss; null unless it shares it"]
    influence: Annotated[Influence | None, "null until it is measured"]


class SiteShare(TypedDict):
    """How much a site counts in the joint model."""

    name: Annotated[str, "its name"]
    records: Annotated[int, "the training records that it claims"]
    counted: Annotated[int, "how many of them are counted"]
    share: Annotated[float, "its weight, 0 to 1"]


class TrustCounts(TypedDict):
    """The peers whose models were not used."""

    refused: Annotated[
        dict[str, dict[str, int]], "how many messages were refused, by peer id and cause"
    ]
    suspicious: Annotated[
        dict[str, int], "in how many rounds the robust rule dropped it, by peer id"
    ]
    blocked: Annotated[list[str], "the ids of the peers that the owner has blocked"]


class TrainStatus(TrainProgress):
    """The training at this peer and at its neighbours."""

    paused: Annotated[bool, "whether this peer's owner has paused it"]
    job: Annotated[JobBrief | None, "what is trained; null without a job"]
    neighbour_states: Annotated[dict[str, NeighbourTraining], "by peer id"]
    shares: Annotated[
        dict[str, SiteShare],
        "by peer id, if sites tell their records; after the end, only those in the model",
    ]
    trust: Annotated[TrustCounts, "whose models were not used"]
    script_socket: Annotated[str, "the path of the socket for a training script"]
    script_wait: Annotated[str, "for whom a training script waits, why, and what helps; or ''"]


class TrainingState(TypedDict):
    """The state of training right after a call; it may not have changed yet."""

    state: Annotated[str, "the state of training, as in train.status"]


class StoppedTraining(TrainingState):
    """The learner has ended."""

    checkpoint_round: Annotated[int | None, "the last round that was saved"]


class PausedTraining(TrainingState):
    """The owner's pause."""

    paused: Annotated[bool, "whether this peer's owner has paused the training"]


class ResumedTraining(PausedTraining):
    """The owner's pause has ended."""

    still: Annotated[str, "by whom the job is paused or stopped for everybody, or ''"]


class ChosenPreparation(TypedDict):
    """How a run reads this peer's data."""

    run: Annotated[str, "the run's name"]
    preparation: Annotated[int, "the version of the rules by which files become inputs"]


class BlockedPeer(TypedDict):
    """Whether a peer is excluded from this peer's training."""

    peer: Annotated[str, "its id"]
    blocked: Annotated[bool, "whether it is excluded now"]


class AllowedNames(TypedDict):
    """What jobs may use of this machine."""

    allowed: Annotated[list[str], "code, data and downloads, as in learner.allow"]


class MetricsHistory(TypedDict):
    """The metrics of a run."""

    current: Annotated[TrainProgress, "the state of the current run"]
    has_run_table: Annotated[bool, "whether the job's runs are scripts', with their own metrics"]
    history: Annotated[list[StoredRound], "the rounds that were asked for, oldest first"]
