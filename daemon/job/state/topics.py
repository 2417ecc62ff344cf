"""The topics of notices (`daemon.job.posting.notices`): which are stored, and what each reveals.

A topic is declared here and nowhere else. The gate lets no notice on another topic leave this peer.
"""

from __future__ import annotations

from dataclasses import dataclass

from daemon.job.record import statements


@dataclass(frozen=True, slots=True)
class Topic:
    """Notices on a topic that `is_stored` survive a restart. If it `reveals_figures` of a peer's
    model or records, the record of what was sent has them. If it `needs_exchange`, they leave only
    in a run whose exchange names the topic."""

    is_stored: bool = False
    reveals_figures: bool = False
    needs_exchange: bool = False


TOPICS: dict[str, Topic] = {}


def _declare(name: str, topic: Topic) -> str:
    TOPICS[name] = topic
    return name


# Rounded statistics of an owner's numeric columns, after `gossipctl data share`.
FIGURES = _declare("figures", Topic(reveals_figures=True))
# What a site has gained by joining, after `gossipctl sites --show`.
RESULTS = _declare("results", Topic(is_stored=True, reveals_figures=True))
# The round in which a peer would stop early, because the mixed model has stopped improving.
END = _declare("end", Topic(is_stored=True, reveals_figures=True))
# How many training records a member has.
RECORDS = _declare("records", Topic(is_stored=True, reveals_figures=True))
# A member's part in a run, for its record.
STATEMENT = _declare(statements.TOPIC, Topic(is_stored=True, reveals_figures=True))
# That a member has done its rounds, and the hashes of its final model. The record of what was sent
# has the statement, which tells the hash and the rounds too.
FINAL = _declare("final", Topic(is_stored=True))
# How many steps a member takes in a round by the clock.
PACE = _declare("pace", Topic())
# Why a peer does not train, and why it is slow (`learner.job.reasons`).
REASON = _declare("reason", Topic())
SLOW = _declare("slow", Topic())
# An author's order to all peers, and the order to end with one model.
ORDER = _declare("order", Topic(is_stored=True))
MERGE = _declare("merge", Topic(is_stored=True, needs_exchange=True))
# What a job for scripts has left to gossipd, and why it has not scaffold.
DEFAULTS = _declare("defaults", Topic(is_stored=True))
# The authority's key, encrypted for its deputies, and a deputy's confirmation that it has the key.
DEPUTIES = _declare("deputies", Topic(is_stored=True))
DEPUTY = _declare("deputy", Topic())
# Which added jobs a member trains.
JOBS = _declare("jobs", Topic(is_stored=True))
# That a member's owner has declined the job, or withdrawn from it.
WITHDRAWAL = _declare("withdrawal", Topic(is_stored=True))
# Whether a member is ready for a run, and whether its study has begun.
READY = _declare("ready", Topic())
# A site's public key for a study's totals, whether it has ended them or failed, and the hashes of
# its answer.
TOTALS = _declare("totals", Topic(is_stored=True, needs_exchange=True))
# Which sites an issuer has invited, and which have joined.
SITES = _declare("sites", Topic(is_stored=True))
# That a member has called `average` lately, and so wants links to the others that have.
AVERAGES = _declare("averages", Topic())
# The version of gossipd that a member runs.
PROGRAM = _declare("program", Topic())


def topic_named(name: str) -> Topic:
    """Also for a topic of a later release, whose notices this peer only passes on."""
    return TOPICS.get(name, Topic())
