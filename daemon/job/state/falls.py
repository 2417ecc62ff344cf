"""The figures that show a collapse of the model (`monitors.collapse`), and what its owner reads.

They are stored, because a collapse outlasts a restart, and the rounds that are read after it.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from gossipd.messages import NO_MESSAGE, Message, Remedy

FALLS = "collapse"  # the key in the store
ACCURACY = "accuracy on held-out records"
LOSS = "loss on held-out records"
TRAINING_LOSS = "training loss"

FIND_CAUSE = "ask all owners what changed then, such as extreme values in their data"
START_ANEW = Remedy(
    "if it does not recover, correct that or lower the learning rate, and train anew:"
    " gossipctl job submit FILE --fresh",
    page="if it does not recover, ask the founder to train anew",
)


@dataclass(frozen=True, slots=True)
class Fall:
    """A figure that went from `before` to `after` by a round. It has recovered at `limit`."""

    name: str
    round: int
    before: float
    after: float
    limit: float

    def lasts_at(self, value: float) -> bool:
        """Tell whether a later value is still on the bad side of the limit."""
        return value < self.limit if self.after < self.before else value > self.limit


def figures_of(row: Mapping[str, Any]) -> dict[str, float]:
    """Return the measured figures in a round's row (`RoundResult.to_json`), the clearest first."""
    figures = {
        ACCURACY: row.get("accuracy_after"),
        **(row.get("reported") or {}),
        LOSS: row.get("test_loss"),
        TRAINING_LOSS: row.get("loss"),
    }
    return {name: value for name, value in figures.items() if value is not None}


def described(falls: Sequence[Fall]) -> Message:
    """Tell the owner of the clearest fall. The message is empty if there is none."""
    if not falls:
        return NO_MESSAGE
    fall = min(falls, key=lambda fall: (fall.name == TRAINING_LOSS, fall.name != ACCURACY))
    verb = "fell" if fall.after < fall.before else "rose"
    change = f"from {fall.before:.3g} to {fall.after:.3g}"
    if fall.name == ACCURACY and fall.before <= 1:
        change = f"from {100 * fall.before:.1f} % to {100 * fall.after:.1f} %"
    # A script may also have changed what its loss means.
    has = "seems to have" if fall.name == TRAINING_LOSS else "has"
    text = f"the model {has} collapsed: by round {fall.round}, its {fall.name} {verb} {change}"
    return Message(text, FIND_CAUSE, START_ANEW)


def encode_falls(falls: Sequence[Fall], run: str) -> str:
    """Return the value of FALLS."""
    return json.dumps({run: [asdict(fall) for fall in falls]})


def decode_falls(stored: str, run: str) -> tuple[Fall, ...]:
    """Return a run's falls from the value of FALLS, which may be ''."""
    return tuple(Fall(**fields) for fields in json.loads(stored or "{}").get(run, ()))
