"""The control API's methods for what joining has brought to each site: the figures of `gossipctl
compare`, and the table of all sites whose owners show theirs.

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

from daemon.control.errors import job_invalid
from daemon.job.posting.notices import RESULTS
from daemon.node import Node
from daemon.subject import Subject

COMPARED = "compared"  # in the store
NOTHING_YET = "there are no figures of this job to show: gossipctl compare finds them"
PRIVATE = (
    "the job is private, and the figures tell something about records that it protects: they stay"
    " on this machine"
)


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


class SitesApi(Subject):
    """What joining has brought to the sites."""

    async def keep(self, result: dict[str, Any]) -> dict[str, Any]:
        """Keep the figures that `gossipctl compare` has found, for the report and model.show."""
        try:
            found = msgspec.convert(result, Result)
        except (msgspec.ValidationError, ValueError) as error:
            raise job_invalid(f"these are no figures of a comparison: {error}") from None
        run = self._current
        kept = json.dumps({"run": run, "result": msgspec.to_builtins(found)})
        await self._node.store.in_thread(self._node.store.put, {COMPARED: kept})
        if _is_shown(self._node):
            self._post(found)
        self._node.local.report("site.results", {"peer": self._node.overlay.my_id})
        return {"run": run}

    async def show(self, shown: bool = True) -> dict[str, Any]:
        """Show this site's figures to all members, or (`shown` false) take them back."""
        posted, own = self._posted, _own(self._node)
        if shown and posted is not None and posted.job.privacy.active:
            raise job_invalid(PRIVATE)
        if shown and own is None:
            raise job_invalid(NOTHING_YET)
        self._post(own if shown else None)
        return {"run": self._current, "shown": shown}

    async def sites(self) -> dict[str, Any]:
        """The figures of this site, and of all others that show theirs."""
        return {"run": self._current, "sites": table(self._node)}

    @property
    def _current(self) -> str:
        return self._node.local.progress.run

    def _post(self, result: Result | None) -> None:
        text = "" if result is None else msgspec.json.encode(result).decode()
        self._node.session.notices.post(RESULTS, text, run=self._current)


def table(node: Node) -> list[dict[str, Any]]:
    """The sites of the current run whose figures this peer's owner can see, by name."""
    local, me, found = node.local, node.overlay.my_id, dict[str, Result]()
    for notice in node.session.notices.about(RESULTS, local.progress.run):
        try:
            found[notice.peer] = msgspec.json.decode(notice.text, type=Result)
        except (msgspec.DecodeError, ValueError):  # made up, or of a later version
            continue
    if (own := _own(node)) is not None:
        found[me] = own
    sites = [
        {"peer": peer, "name": local.name_of(peer), "self": peer == me,
         "shown": peer != me or _is_shown(node), **msgspec.to_builtins(result)}
        for peer, result in found.items()
    ]  # fmt: skip
    return sorted(sites, key=lambda site: (site["name"], site["peer"]))


def _own(node: Node) -> Result | None:
    """This site's figures of the current run."""
    kept = json.loads(node.store.get(COMPARED, "{}"))
    if not kept or kept["run"] != node.local.progress.run:
        return None
    return msgspec.convert(kept["result"], Result)


def _is_shown(node: Node) -> bool:
    notice = node.session.notices.own(RESULTS)
    return notice is not None and bool(notice.text) and notice.run == node.local.progress.run
