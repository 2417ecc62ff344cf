"""Stores sudden drops of a metric, which show a collapse of the model, and words their warning.

`daemon.job.monitors.collapse` detects them. They are stored because a collapse may be older than
the rounds that are read after a restart.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from gossipd.messages import NO_MESSAGE, Message, Remedy

DROPS_KEY = "collapse"  # the key in the store
ACCURACY = "accuracy on held-out records"
LOSS = "loss on held-out records"
TRAINING_LOSS = "training loss"

FIND_CAUSE = "ask all owners what changed then, such as extreme values in their data"
FOLLOWS_DATA = (
    "a model follows the data of those who train it. Bring missing partners back; if a new one has"
    " come and the model does not recover, check that partner's data"
)
START_ANEW = Remedy(
    "if it does not recover, correct that or lower the learning rate, and train anew:"
    " gossipctl job submit FILE --fresh (for a script: gossipd run --fresh)",
    page="if it does not recover, ask the founder to train anew",
)


@dataclass(frozen=True, slots=True)
class MetricDrop:
    """A sudden change for the worse in one metric.

    - `name`: the metric's name, as it is shown to the owner.
    - `round`: the round by which the metric had dropped.
    - `before`, `after`: its values before and after the drop.
    - `limit`: the value at which the metric counts as recovered.
    - `regrouped_round`: the round in which this peer's partners changed, if that was shortly
      before the drop and may explain it; otherwise 0.
    """

    name: str
    round: int
    before: float
    after: float
    limit: float
    regrouped_round: int = 0

    def lasts_at(self, value: float) -> bool:
        """Tell whether a later value is still on the bad side of the limit."""
        return value < self.limit if self.after < self.before else value > self.limit


def metrics_of(row: Mapping[str, Any]) -> dict[str, float]:
    """Return the measured metrics in a row of `RoundResult.to_json`, the clearest one first."""
    metrics = {
        ACCURACY: row.get("accuracy_after"),
        **(row.get("reported") or {}),
        LOSS: row.get("test_loss"),
        TRAINING_LOSS: row.get("loss"),
    }
    return {name: value for name, value in metrics.items() if value is not None}


def collapse_warning(drops: Sequence[MetricDrop]) -> Message:
    """Build the warning about one of the drops; an empty message if there are none."""
    if not drops:
        return NO_MESSAGE
    # Prefer drops that no change of partners explains. Of these, the accuracy is easiest to
    # interpret, and the training loss hardest.
    drops = [drop for drop in drops if not drop.regrouped_round] or drops
    drop = min(drops, key=lambda drop: (drop.name == TRAINING_LOSS, drop.name != ACCURACY))
    verb = "fell" if drop.after < drop.before else "rose"
    change = f"from {drop.before:.3g} to {drop.after:.3g}"
    if drop.name == ACCURACY and drop.before <= 1:
        change = f"from {100 * drop.before:.1f} % to {100 * drop.after:.1f} %"
    if drop.regrouped_round:
        return Message(
            f"the model's {drop.name} {verb} {change}, after partners came or went in round"
            f" {drop.regrouped_round}",
            FOLLOWS_DATA,
        )
    # A script may also have changed what its loss means.
    verb_phrase = "seems to have" if drop.name == TRAINING_LOSS else "has"
    text = (
        f"the model {verb_phrase} collapsed: by round {drop.round}, its {drop.name} {verb} {change}"
    )
    return Message(text, FIND_CAUSE, START_ANEW)


def encode_drops(drops: Sequence[MetricDrop], run: str) -> str:
    """Encode a run's drops for the store."""
    return json.dumps({run: [asdict(drop) for drop in drops]})


def decode_drops(stored: str, run: str) -> tuple[MetricDrop, ...]:
    """Decode a run's drops from the store's text, which may be ''."""
    return tuple(MetricDrop(**fields) for fields in json.loads(stored or "{}").get(run, ()))
