"""A study's roster, with each site's standing: ready, away, not approved and so on.

`daemon.job.posting.readiness` builds it. The job's status and the page show it.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from dataclasses import dataclass

from gossipd.api.training import RosterSite
from gossipd.messages import NO_MESSAGE, Message
from learner.job.settings import Job

MAX_NAMED = 6  # a sentence names at most this many sites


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
    NOT_APPROVED = "has not approved"
    MISFIT = "data do not fit"
    NOT_LINKED = "not linked"
    NOT_READY = "not ready"
    NOT_SHOWN = "not shown"  # a member outside a closed study does not see the sites' states


@dataclass(frozen=True, slots=True)
class Site:
    """One site of a roster.

    - `detail`: more about its `state`, or an empty message.
    - `peer`: the id of the site's member; None while no member is known.
    - `expected`: true if this version of the job does not begin without the site.
    """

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
    """Return the expected sites that are known not to be ready. The study waits for them."""
    not_missing = (Standing.READY, Standing.NOT_SHOWN)
    return [site for site in roster if site.expected and site.state not in not_missing]


def min_sites(job: Job) -> int:
    """Return the minimum number of sites that must remain if a study leaves some out."""
    return max(2, job.fewest_peers)


def in_words(sites: list[Site], *, with_states: bool = True) -> str:
    """List sites for a sentence, such as 'Zurich (not invited) and Budapest (away)'."""
    labels = [
        f"{site.name} ({site.state})" if with_states else site.name for site in sites[:MAX_NAMED]
    ]
    if len(sites) > MAX_NAMED:
        labels.append(f"{len(sites) - MAX_NAMED} more")
    return " and ".join(filter(None, (", ".join(labels[:-1]), *labels[-1:])))
