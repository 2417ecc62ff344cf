"""What joining has brought to each site: the figures of `gossipctl compare`, and the table
of all sites whose owners show theirs.

Rules kept here:
- figures stay on this machine until the owner shows them; then all members see them, until the
  owner takes them back or another job begins;
- of a private job no figures are shown: the model that was trained alone is not private.
"""

from __future__ import annotations

import json
import math
from typing import Any, Literal

import msgspec

from daemon.job.local_job import LocalJob
from daemon.job.posting.notices import RESULTS

COMPARED = "compared"  # in the store


class Figure(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A mean over held-out records, with half of its 95 % interval; None if it is not known."""

    mean: float
    error: float | None = None

    def __post_init__(self) -> None:
        if not math.isfinite(self.mean + (self.error or 0.0)):
            raise ValueError("not a finite number")


class Result(msgspec.Struct, frozen=True):
    """A site's figures after `round`: of a model trained on its data alone, the joint model, and
    the joint model trained a little more at home."""

    figure: Literal["accuracy", "loss"]
    records: int
    round: int
    alone: Figure
    together: Figure | None = None
    at_home: Figure | None = None

    def __post_init__(self) -> None:
        if not (0 <= self.records < 2**53 and 0 <= self.round < 2**53):
            raise ValueError("number out of range")


def table(job: LocalJob) -> list[dict[str, Any]]:
    """The sites of the current run whose figures this peer's owner can see, by name."""
    local, me, found = job.local, job.local.overlay.my_id, dict[str, Result]()
    for notice in job.notices.about(RESULTS, local.progress.run):
        try:
            found[notice.peer] = msgspec.json.decode(notice.text, type=Result)
        except (msgspec.DecodeError, ValueError):  # made up, or of a later version
            continue
    if (own := own_result(job)) is not None:
        found[me] = own
    sites = [
        {"peer": peer, "name": local.name_of(peer), "self": peer == me,
         "shown": peer != me or is_shown(job), **msgspec.to_builtins(result)}
        for peer, result in found.items()
    ]  # fmt: skip
    return sorted(sites, key=lambda site: (site["name"], site["peer"]))


def own_result(job: LocalJob) -> Result | None:
    """This site's figures of the current run."""
    kept = json.loads(job.local.store.get(COMPARED, "{}"))
    if not kept or kept["run"] != job.local.progress.run:
        return None
    return msgspec.convert(kept["result"], Result)


def is_shown(job: LocalJob) -> bool:
    """Whether the other members see this site's figures of the current run."""
    notice = job.notices.own(RESULTS)
    return notice is not None and bool(notice.text) and notice.run == job.local.progress.run
