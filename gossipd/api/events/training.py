"""The data types of the events about the training at this peer."""

from collections.abc import Mapping
from typing import Annotated, TypedDict

from gossipd.api.events.node import ReasonEvent
from gossipd.api.metrics import RoundMetrics


class TrainStateEvent(TypedDict):
    """The state of training has changed."""

    state: Annotated[str, "the new state, as in `train.status`"]
    reason: Annotated[str, "why, in words, or ''"]


class PositionEvent(TypedDict):
    """Where in the run something has happened."""

    round: Annotated[int, "how many rounds of the run are complete"]


class TrainStallEndedEvent(TypedDict):
    """This peer's training makes progress again."""

    round: Annotated[int, "how many rounds of the run are complete"]
    seconds: Annotated[float, "how long the stall lasted, in seconds"]


class TrainBootstrappedEvent(TypedDict):
    """This peer has started from its neighbours' models."""

    round: Annotated[int, "the round after which it goes on"]
    accuracy: Annotated[float | None, "the new model's held-out accuracy, from 0 to 1, or null"]
    test_loss: Annotated[float | None, "its loss on held-out records, or null"]
    neighbours: Annotated[list[str], "the ids of these neighbours"]


class TrainContinuedEvent(TypedDict):
    """The run starts from the model of an earlier one."""

    run: Annotated[str, "the name of the earlier run"]
    round: Annotated[int, "how many rounds of the run are complete"]
    trained: Annotated[int, "the rounds in which the model was trained, over all runs"]


_TrainRejoinedFrom = TypedDict("_TrainRejoinedFrom", {"from": Annotated[int, "its round before"]})


class TrainRejoinedEvent(_TrainRejoinedFrom):
    """This peer has taken up its neighbours' round."""

    round: Annotated[int, "its round now"]


class TrainFinishedEvent(TypedDict):
    """Training has ended."""

    round: Annotated[int, "how many rounds of the run are complete"]
    reason: Annotated[str, "a remark on the end, such as why it came early, or ''"]


class TrainFinishedAloneEvent(TypedDict):
    """Training has ended without the other peers."""

    round: Annotated[int, "how many rounds of the run are complete"]
    rounds_alone: Annotated[int, "how many of the last rounds had no other peer's model"]
    reason: Annotated[str, "why, in words"]


class TrainFailedEvent(TypedDict):
    """The job cannot run here until something is changed."""

    kind: Annotated[str, "what has failed, such as data, model or job"]
    reason: Annotated[str, "why, in words"]


class TrainRetryEvent(TypedDict):
    """The learner has failed, and will be started again."""

    kind: Annotated[str, "what has failed, such as data, model or script"]
    reason: Annotated[str, "why, in words"]
    restart_in_s: Annotated[float, "the time until the next try, in seconds"]


class TrainNeedsEvent(TypedDict):
    """A built-in job with a large model begins here, and there is room for it."""

    reason: Annotated[str, "the memory and the disk that it needs, in words"]


class TrainWarningEvent(TypedDict):
    """Training goes on, but the owner should look at it."""

    kind: Annotated[str, "the subject, such as evaluation or twins"]
    round: Annotated[int, "the round in which it was found"]
    reason: Annotated[str, "the warning, in words"]


class LearnerStartedEvent(TypedDict):
    """A learner has loaded the job."""

    pid: Annotated[int, "its process id"]
    run: Annotated[str, "the run's name"]


class DiedEvent(TypedDict):
    """A process has died, and will be started again."""

    reason: Annotated[str, "why, in words"]
    restart_in_s: Annotated[float, "the time until the next start, in seconds"]


class ScriptStartedEvent(TypedDict):
    """The daemon has started the owner's training script."""

    pid: Annotated[int, "its process id"]
    log: Annotated[str, "the path of the file with its output"]


class ScriptEndedEvent(TypedDict):
    """The training script has ended, and is not started again."""

    exit_code: Annotated[int, "its exit code; negative if a signal has ended it"]
    reason: Annotated[str, "how it has ended, and how to run it again"]


class ErrorReceivedEvent(TypedDict):
    """Another owner has sent the error of its script, which script.errors shows."""

    peer: Annotated[str, "its id"]
    run: Annotated[str, "the id of the run"]


class QueueStartedEvent(TypedDict):
    """The script of an entry of the queue has been started."""

    number: Annotated[int, "the entry's"]
    log: Annotated[str, "the file with its output"]


class QueueEndedEvent(TypedDict):
    """An entry of the queue has ended."""

    number: Annotated[int, "the entry's"]
    state: Annotated[str, "finished, failed or cancelled"]
    reason: Annotated[str, "why it has failed, or ''"]


class ModelImportedEvent(TypedDict):
    """A file has replaced this peer's model."""

    path: Annotated[str, "the file's path or name"]
    round: Annotated[int, "how many rounds of the run are complete"]
    accuracy: Annotated[float | None, "the new model's held-out accuracy, from 0 to 1, or null"]
    test_loss: Annotated[float | None, "its loss on held-out records, or null"]


class PeerRefusedEvent(TypedDict):
    """A neighbour's model was refused for the 1st, 10th, 100th … time for one cause."""

    peer: Annotated[str, "the neighbour's id"]
    cause: Annotated[str, "the kind of defect"]
    count: Annotated[int, "how many of its messages were refused for this cause"]
    detail: Annotated[str, "more about the last one, or ''"]


class PeerSuspiciousEvent(TypedDict):
    """The robust rule keeps dropping a neighbour's model."""

    peer: Annotated[str, "the neighbour's id"]
    rounds: Annotated[int, "for how many rounds"]
    reason: Annotated[str, "the possible causes, in words"]
    advice: Annotated[str, "what the owner can do"]


class BlockEvent(TypedDict):
    """The owner has changed whether a peer is blocked."""

    peer: Annotated[str, "its id"]


class RobustTooSmallEvent(TypedDict):
    """This peer has too few neighbours for the robust rule."""

    neighbours: Annotated[int, "how many it has"]
    liars: Annotated[int, "how many Byzantine peers the job wants to tolerate"]
    reason: Annotated[str, "the problem and its remedy, in words"]


INFORMATION: Mapping[str, object] = {
    "train.state": TrainStateEvent,
    "train.round": Annotated[RoundMetrics, "A round has ended."],
    "train.resumed": Annotated[PositionEvent, "Training goes on from a checkpoint of this run."],
    "train.behind": Annotated[
        PositionEvent, "This peer has fallen behind its neighbours, and catches up."
    ],
    "train.converged": Annotated[
        PositionEvent, "The models have met the job's thresholds of convergence."
    ],
    "train.stalled": Annotated[PositionEvent, "This peer's training makes no progress."],
    "train.stall_ended": TrainStallEndedEvent,
    "train.bootstrapped": TrainBootstrappedEvent,
    "train.needs": TrainNeedsEvent,
    "train.continued": TrainContinuedEvent,
    "train.rejoined": TrainRejoinedEvent,
    "train.finished": TrainFinishedEvent,
    "learner.started": LearnerStartedEvent,
    "script.started": ScriptStartedEvent,
    "script.ended": ScriptEndedEvent,
    "script.died": Annotated[
        DiedEvent, "The training script has crashed, and will be started again."
    ],
    "script.error_received": ErrorReceivedEvent,
    "queue.started": QueueStartedEvent,
    "queue.ended": QueueEndedEvent,
    "model.imported": ModelImportedEvent,
    "peer.blocked": Annotated[
        BlockEvent, "The owner has excluded a peer from this peer's training."
    ],
    "peer.unblocked": Annotated[BlockEvent, "The owner has included a blocked peer again."],
}
WARNINGS: Mapping[str, object] = {
    "train.finished_alone": TrainFinishedAloneEvent,
    "train.failed": TrainFailedEvent,
    "train.retry": TrainRetryEvent,
    "train.warning": TrainWarningEvent,
    "learner.died": Annotated[DiedEvent, "The learner has died, and will be started again."],
    "checkpoint.failed": Annotated[ReasonEvent, "The model could not be saved."],
    "checkpoint.skipped": Annotated[
        ReasonEvent, "The model was not saved, because the learner did not answer."
    ],
    "peer.refused": PeerRefusedEvent,
    "peer.suspicious": PeerSuspiciousEvent,
    "robust.too_small": RobustTooSmallEvent,
}
