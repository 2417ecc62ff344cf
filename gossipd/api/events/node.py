"""The data types of the events about the daemon itself: its storage, its settings and its clock."""

from collections.abc import Mapping
from typing import Annotated, Literal, TypedDict


class ReasonEvent(TypedDict):
    """An event that only has an explanation."""

    reason: Annotated[str, "what has happened and why, in words"]


class GapEvent(TypedDict):
    """The client may have missed events, and should reload its state."""

    lost: Annotated[int, "the minimum number of lost events; 0 if that is not known"]
    cause: Annotated[
        Literal["restart", "overflow"],
        "`restart`: the client's cursor `since` is from an earlier start of the daemon. `overflow`:"
        " the events are no longer kept",
    ]


class OwnerCalledEvent(TypedDict):
    """The daemon has notified its owner, by running the command in the setting `node.notify`."""

    occasion: Annotated[str, "the occasion, one of `node.notify_about`"]
    failed: Annotated[str, "why the command has failed, or ''"]


class MetricsLostEvent(TypedDict):
    """The metrics of rounds could not be stored, and are dropped."""

    round: Annotated[int, "the round in which the loss was detected"]
    reason: Annotated[str, "why, in words"]


class ConfigReloadedEvent(TypedDict):
    """The configuration was read again after SIGHUP."""

    needs_restart: Annotated[list[str], "the changed settings that only a restart applies"]


class ClockWrongEvent(TypedDict):
    """This machine's clock differs from those of other members."""

    ahead_s: Annotated[
        float | None, "how far it is ahead, in seconds; negative if behind, null if not known"
    ]
    reason: Annotated[str, "the problem, in words"]


INFORMATION: Mapping[str, object] = {
    "gap": GapEvent,
    "owner.called": OwnerCalledEvent,
    "store.recovered": Annotated[ReasonEvent, "The database can be written again."],
    "config.reloaded": ConfigReloadedEvent,
}
WARNINGS: Mapping[str, object] = {
    "disk.full": Annotated[
        ReasonEvent, "The database cannot be written, because the disk is full."
    ],
    "store.failed": Annotated[
        ReasonEvent, "The database has failed for another reason than a full disk."
    ],
    "store.set_back": Annotated[
        ReasonEvent,
        "The data directory was rolled back, for example to a snapshot. The daemon treats it like"
        " one that was restored from a backup.",
    ],
    "store.damaged": Annotated[ReasonEvent, "The database was found damaged."],
    "metrics.lost": MetricsLostEvent,
    "config.rejected": Annotated[
        ReasonEvent, "The configuration has mistakes, so the old one stays after SIGHUP."
    ],
    "clock.wrong": ClockWrongEvent,
}
