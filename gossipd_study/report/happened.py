"""Builds the report's table of events: who came, left or was left out, and what went wrong.

Each event in a run's history has a "kind", its "data", and the time "at" which it first happened.
An event that recurs is stored once, with its "count" and the time "last_at".
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from cli.tables import moment
from gossipd_study.report.document import Block, Table
from gossipd_study.report.facts import Facts

if TYPE_CHECKING:
    from gossipd.api.record import RecordedEvent

SENTENCES = {
    "member.joined": "{name} joined",
    "member.returned": "{name} came back",
    "member.left": "{name} left",
    "member.dead": "{name} was gone without having left",
    "member.expired": "the certificate of {name} ended",
    "member.revoked": "{name} was excluded from the network",
    "peer.refused": "a model of {name} was refused",
    "peer.suspicious": "the models of {name} were left out often",
    "peer.blocked": "this site's owner excluded {name} from the training here",
    "peer.unblocked": "this site's owner included {name} again",
    "peer.incompatible": "{name} could not take part",
    "robust.too_small": "too few neighbours to recognise wrong models",
    "train.failed": "training failed here",
    "train.retry": "training failed here, and was started again",
    "train.continued": "training went on with the model of run {run}",
    "train.rejoined": "this site was cut off, and went on in the others' round",
    "train.converged": "the models had converged",
    "train.finished": "training was finished",
    "train.finished_alone": "this site finished without the others",
    "job.ordered": "order to all sites: {order}",
    "learner.died": "the learner process ended, and was started again",
    "script.ended": "the training script ended",
    "script.died": "the training script ended by an error",
    "model.imported": "this site's owner imported a model",
    "checkpoint.failed": "a checkpoint could not be saved",
    "metrics.lost": "metrics were lost",
    "data.notes": "notes on this site's data",
    "data.changed": "this site's data had changed",
    "privacy.confirmed": "this site's owner declared a spent ε of {epsilon}",
    "sum.failed": "a sum failed, and its round was trained anew",
    "circle.approved": "this site's owner approved the members again",
    "disk.full": "the disk was full",
    "clock.wrong": "the clock was wrong",
}


def happened(facts: Facts) -> list[Block]:
    """Return the table of the run's events, oldest first; nothing if there are none."""
    events = sorted(facts.record.get("events", ()), key=lambda event: event["at"])
    if not events:
        return []
    rows = [(moment(event["at"]), sentence(event), _repeats(event)) for event in events]
    return [Table(("time", "event", "times"), rows)]


def sentence(event: RecordedEvent) -> str:
    """Describe an event in words, with its reason and its round."""
    data = event["data"]
    defaults = {"name": "a member", "run": "?", "order": "?", "epsilon": "?"}
    parts = []
    if event["kind"] in SENTENCES:
        parts.append(SENTENCES[event["kind"]].format_map(defaults | data))
    reason = data.get("reason") or data.get("cause") or "; ".join(data.get("notes", ()))
    if reason:
        parts.append(str(reason))
    text: str = ": ".join(parts) or event["kind"]
    if data.get("round"):
        text += f" (round {data['round']})"
    return text


def _repeats(event: RecordedEvent) -> str:
    """Say how often an event happened, and until when."""
    if event["count"] == 1:
        return "1"
    return f"{event['count']}, until {moment(event['last_at'])}"
