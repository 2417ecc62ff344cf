"""The result types of `queue.*`: the experiments that the leader's daemon trains in turn."""

from typing import Annotated, Any, TypedDict

from gossipd.api.scripts import RunStart


class QueueEntry(TypedDict):
    """An experiment in the queue."""

    number: Annotated[int, "by which queue.cancel and queue.retry name it"]
    state: Annotated[str, "waiting, running, finished, failed or cancelled"]
    reason: Annotated[str, "why it has failed, or what keeps it or its run waiting; or ''"]
    command: Annotated[list[str], "for a caller with a token, only the script's file"]
    values: Annotated[dict[str, Any], "those of --set, as texts, without credentials"]
    start: Annotated[RunStart, "its parent and its offer"]
    runs: Annotated[list[str], "the ids of the runs that its script had at its last end"]
    log: Annotated[str, "the file with its script's output"]


class Queue(TypedDict):
    """The open entries, after those that have ended last."""

    entries: Annotated[list[QueueEntry], "in the order in which they were queued"]
