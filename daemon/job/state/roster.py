"""Describes the roster of a study: its sites, each with its standing (ready, away, not approved,
…). `daemon.job.posting.readiness` builds the roster, and the status and the page show it.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from dataclasses import dataclass, replace

from gossipd.api.training import RosterSite
from gossipd.messages import NO_MESSAGE, Message
from learner.job.settings import Job

MAX_NAMED = 6  # sites in a sentence


class Standing(enum.StrEnum):
    """Whether a site is ready, or why not. The control API returns these words."""

    READY = "ready"
    NOT_INVITED = "not invited"
    NOT_JOINED = "not joined"
    AWAY = "away"
    WITHDRAWN = "has withdrawn"
    DECLINED = "has declined"
    OUTSIDE = "not in the study"
    TWICE = "has two members"
    TOO_OLD = "needs an upgrade"
    NOT_APPROVED = "has not approved"
    MISFIT = "data do not fit"
    NOT_LINKED = "not linked"
    NOT_READY = "not ready"
    NOT_SHOWN = "not shown"  # to a member outside a closed study


@dataclass(frozen=True, slots=True)
class Site:
    """One site of a roster. `detail` says more about its `state`, if known. `peer` is the id of its
    member, None while none is known. If it is `expected`, this version of the job does not begin
    without it."""

    name: str
    state: Standing
    detail: Message = NO_MESSAGE
    peer: str | None = None
    expected: bool = True

    def to_json(self) -> RosterSite:
        """Return the site as the control API has it."""
        return {
            "name": self.name,
            "state": self.state,
            "detail": str(self.detail),
            "peer": self.peer,
            "expected": self.expected,
        }


def missing(roster: Iterable[Site]) -> list[Site]:
    """The sites that are known to keep a study from beginning."""
    not_missing = (Standing.READY, Standing.NOT_SHOWN)
    return [site for site in roster if site.expected and site.state not in not_missing]


def min_sites(job: Job) -> int:
    """Return the minimum number of sites that must remain if a study leaves some out."""
    return max(2, replace(job, training=replace(job.training, min_peers=1)).peers_needed)


def in_words(sites: list[Site], *, with_states: bool = True) -> str:
    """List sites for a sentence, such as 'Zurich (not invited) and Budapest (away)'."""
    named = [
        f"{site.name} ({site.state})" if with_states else site.name for site in sites[:MAX_NAMED]
    ]
    if len(sites) > MAX_NAMED:
        named.append(f"{len(sites) - MAX_NAMED} more")
    return " and ".join(filter(None, (", ".join(named[:-1]), *named[-1:])))
