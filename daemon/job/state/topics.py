"""Declares each topic of notices: which values it carries, whether it is stored, what it reveals.

A topic is declared here and nowhere else. No notice on an undeclared topic may leave this peer
(`daemon.job.state.gate`). If the type of a topic's values is defined in a module that cannot be
imported here, the topic is declared as text, and that module adds the codec (`Topic.with_codec`).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from daemon.job.provenance import statements
from daemon.job.state import notice_values as values
from daemon.job.state.mixed_rounds import MixedRounds
from daemon.job.state.notice_values import TEXT, Codec

T = TypeVar("T")
U = TypeVar("U")


@dataclass(frozen=True, slots=True)
class Topic(Generic[T]):
    """A topic of notices.

    - `is_stored`: its notices survive a restart.
    - `reveals_metrics`: its notices have metrics of a peer's model or data, so they are entered
      into the owner's log of sent messages.
    - `needs_exchange`: its notices may be sent only in a run whose exchange declares the topic.
    - `is_binding`: if a peer gets back its own notice and does not know it, its data directory
      counts as restored from an older copy (`daemon.snapshots`). Each such notice waits for a write
      to disk, so they must be rare.
    """

    name: str
    codec: Codec[T]
    is_stored: bool = False
    reveals_metrics: bool = False
    needs_exchange: bool = False
    is_binding: bool = False

    def with_codec(self, codec: Codec[U]) -> Topic[U]:
        """Return the same topic with values of another type."""
        traits = self.is_stored, self.reveals_metrics, self.needs_exchange, self.is_binding
        return Topic(self.name, codec, *traits)

    def value_of(self, text: str) -> T | None:
        """Decode a notice's text. Returns None if the notice is withdrawn or malformed."""
        try:
            return self.codec.decode(text) if text else None
        except values.MALFORMED:
            return None

    def text_of(self, value: T | None) -> str:
        """Encode a value. None gives '', which withdraws a notice."""
        return "" if value is None else self.codec.encode(value)


TOPICS: dict[str, Topic[Any]] = {}


def _declare(name: str, codec: Codec[T], **traits: bool) -> Topic[T]:
    TOPICS[name] = Topic(name, codec, **traits)
    return TOPICS[name]


# Rounded statistics of an owner's numeric columns, after `gossipctl data share`.
FIGURES = _declare("figures", values.SCALES, reveals_metrics=True)
# What a site has gained by joining, after `gossipctl sites --show`.
RESULTS = _declare("results", TEXT, is_stored=True, reveals_metrics=True)
# The round in which a peer would stop early, because the mixed model has stopped improving.
END = _declare("end", values.LAST_ROUND, is_stored=True, reveals_metrics=True)
# That a member's BatchNorm statistics lie beside the joint ones, and from which round all know it.
BATCH_NORM = _declare("batch-norm", values.ROUND_COUNT, is_stored=True, reveals_metrics=True)
# How many training records a member has.
RECORDS = _declare("records", values.RECORD_COUNT, is_stored=True, reveals_metrics=True)
# How much a member has trained in a run, for the run's provenance.
STATEMENT = _declare(
    statements.TOPIC, values.json_codec(statements.Statement), is_stored=True, reveals_metrics=True
)
# That a member has done its rounds, and the digests of its final model. It needs no
# `reveals_metrics`: the log has the STATEMENT, with the same digest and rounds.
FINAL = _declare("final", values.HASHES_OR_WORD, is_stored=True)
# In how many of its rounds no partner has used a member's update. It is posted with FINAL.
UNMIXED = _declare("unmixed", values.ROUND_COUNT, is_stored=True)
# With whom a member has mixed in which rounds of a script's run.
PARTNERS = _declare("partners", values.json_codec(MixedRounds), is_stored=True)
# A member's scores of the final model of a script's run, after `gossipctl sites --show`.
SCORES = _declare("scores", values.json_codec(values.Scores), is_stored=True, reveals_metrics=True)
# A member's scores of the candidates for one best model (`daemon.job.best`).
BALLOT = _declare("ballot", TEXT, is_stored=True, reveals_metrics=True)
# The fraction of a member's time that it spent in training steps. It is the member's last notice
# about a script's run.
STEPS_SHARE = _declare("steps-share", values.SHARE, is_stored=True)
# A member's pace, in rounds by the clock.
PACE = _declare("pace", values.STEPS_PER_ROUND)
# Why a peer does not train, and why it is slow (`learner.job.reasons`).
REASON = _declare("reason", TEXT)
SLOW = _declare("slow", TEXT)
# The leader's order to all peers.
ORDER = _declare("order", TEXT, is_stored=True)
PAUSE = "pause"  # this and the next three are the texts of orders
STOP = "stop"
GO_ON = "go on"
REMOVE = "remove"
# The order to end with one model.
MERGE = _declare("merge", TEXT, is_stored=True, needs_exchange=True)
# The settings that gossipd has chosen for a script's job, and its reason if it has not chosen the
# algorithm scaffold.
DEFAULTS = _declare("defaults", TEXT, is_stored=True)
# That a member's training script is starting, or has trained the run before.
SCRIPT = _declare("script", TEXT)
STARTING = "starting"  # its text while a script of `gossipd run` has not found its run yet
# The settings of the leader's optimizer, or those in which a member's differs from it.
OPTIMIZER = _declare("optimizer", values.json_codec(dict[str, str]), reveals_metrics=True)
# The hashes of the tensors that the leader's script does not train, or the names of those in which
# a member's script differs.
UNTRAINED = _declare(
    "untrained", values.json_codec(values.Untrained), is_stored=True, reveals_metrics=True
)
# The code of a member's script, as a keyed and as a blinded hash, and whether it is the leader's.
CODE = _declare("code", values.json_codec(values.ComparedCode), reveals_metrics=True)
# Why a member's script has failed, after `gossipctl job errors --send`. Only the leader reads it.
ERROR = _declare(
    "error", values.json_codec(values.SealedError), is_stored=True, reveals_metrics=True
)
# The network's signing key, encrypted for the deputies, and a deputy's confirmation that it has the
# key.
DEPUTIES = _declare("deputies", values.SEALED_KEYS, is_stored=True)
DEPUTY = _declare("deputy", values.YES)
# Which added jobs a member trains.
JOBS = _declare("jobs", TEXT, is_stored=True)
# That a member's owner has declined the job, or withdrawn from it.
WITHDRAWAL = _declare("withdrawal", TEXT, is_stored=True, is_binding=True)
# A random text, unrelated to the mark of frozen weights. A member renews it after changes such as a
# used ticket, so that it notices if an older copy of its data directory undoes them.
MARK = _declare("mark", TEXT, is_stored=True, is_binding=True)
# Whether a member is ready for a run, and whether its study has begun.
READY = _declare("ready", values.READY_FLAGS)
# A site's public key for a study's totals, whether it has completed them or failed, and the digests
# of the study's answer.
TOTALS = _declare("totals", TEXT, is_stored=True, needs_exchange=True, is_binding=True)
# Which sites an issuer has invited, and which have joined.
SITES = _declare("sites", values.TICKETS, is_stored=True)
# That a member has called the API's `average` lately, and so wants links to the others that have.
AVERAGES = _declare("averages", values.YES)
# The version of gossipd that a member runs.
PROGRAM = _declare("program", values.RELEASE)


def topic_named(name: str) -> Topic[Any]:
    """Return a topic by its name. An unknown one is of a later release, and is treated as text."""
    return TOPICS.get(name) or Topic(name, TEXT)
