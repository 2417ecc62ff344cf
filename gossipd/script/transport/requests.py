"""The learner's messages to a script, as dataclasses. `gossipd.script.protocol` has their order."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, fields

from gossipd.script.model.tensors import Ranges
from gossipd.script.protocol import Message


@dataclass(frozen=True, slots=True, kw_only=True)
class Leg:
    """The steps of a streamed turn that come before one fragment leaves (`learner.job.streaming`).

    - `first_step`: the number of the turn's steps before this leg;
    - `steps`: the steps of this leg, including those that were taken in the last overlap;
    - `weights`, `buffers`: the ranges of the vector that the fragment has;
    - `corrected`: the range whose correction is in the segment `fragment`; it may be empty.
    """

    first_step: int
    steps: int
    weights: tuple[int, int]
    buffers: tuple[int, int]
    corrected: tuple[int, int]


@dataclass(frozen=True, slots=True, kw_only=True)
class Turn:
    """Train one turn, or one `leg` of it.

    - `round`: the round with which the turn begins, from 1;
    - `rounds`: the number of rounds in the whole run;
    - `steps`: the optimizer steps in one round;
    - `delay`: the steps of the overlap that follows this turn;
    - `span`: with a plan, the number of rounds in this turn; 0 for an ordinary turn of one round;
    - `noise`: with differential privacy, the noise relative to the clipping norm; else 0;
    - `clip`: with differential privacy, the clipping norm; else 0;
    - `mu`: with the algorithm `qg-dsgdm`, the newest round's weight μ in the momentum; else 0;
    - `discards`: true if the last turn was undone, so the optimizer's momentum must be dropped;
    - `seconds`: if above 0, train for this time instead of `steps`
      (`gossipd.script.optimization.by_clock`);
    - `share`: with `seconds`, the factor for the learning rate, if it can be applied;
    - `judges`: true if the script's guard must check its steps (`gossipd.script.guard.outliers`);
    - `norm`: the norm of the model's parameters, for that check;
    - `fixed_from`: the round from which BatchNorm's statistics are fixed; 0 for never;
    - `corrected`: true if shared memory has a correction for the gradients
      (`gossipd.script.correction.gradients`).
    """

    round: int
    rounds: int
    steps: int
    delay: int
    span: int = 0
    noise: float = 0.0
    clip: float = 0.0
    mu: float = 0.0
    discards: bool = False
    seconds: float = 0.0
    share: float = 1.0
    judges: bool = False
    norm: float = 0.0
    fixed_from: int = 0
    corrected: bool = False
    leg: Leg | None = None

    @property
    def has_plan(self) -> bool:
        return self.span > 0 and not self.seconds

    @property
    def last_round(self) -> int:
        return self.round + max(1, self.span) - 1

    @property
    def total_steps(self) -> int:
        """The steps of all its rounds."""
        return self.steps * max(1, self.span)


@dataclass(frozen=True, slots=True)
class Snapshot:
    """Write the weights and the mean gradient to shared memory. On the wire, this is `write`.

    `is_edited` is true if the learner will shorten the turn's change. An overlap must begin at the
    result, so a script that has one waits for `Proceed`.

    Two fields matter only after a turn with both `seconds` and `mu`. They prepare its update for
    being scaled to the effective steps (`rescale` in `gossipd.script.optimization.momentum`):

    - `carry`: how far the weights first move along the turn's initial momentum;
    - `counts`: the effective steps, divided by this peer's steps.
    """

    carry: float = 0.0
    counts: float = 1.0
    is_edited: bool = False


@dataclass(frozen=True, slots=True)
class Proceed:
    """Begin the overlap, from the message's model."""


@dataclass(frozen=True, slots=True)
class Undo:
    """Undo the turn: the learner does not use its result."""


@dataclass(frozen=True, slots=True)
class Evaluate:
    """Evaluate the model, or the candidate with this key, whose file comes with the message."""

    candidate: str = ""


@dataclass(frozen=True, slots=True)
class Keep:
    """The model has become the candidate `key`. Of the earlier ones, only `kept` remain."""

    key: str
    kept: Sequence[str]


@dataclass(frozen=True, slots=True)
class Best:
    """The owners have chosen the candidate `key`, whose file comes with the message.
    `gossipd.script.metrics.best_model.BestModel` explains the other fields."""

    key: str
    round: int
    metric: str
    score: float
    owners: Sequence[str]


@dataclass(frozen=True, slots=True)
class Pause:
    """Take no step until `Resume`."""


@dataclass(frozen=True, slots=True)
class Resume:
    """End a pause."""


@dataclass(frozen=True, slots=True)
class Say:
    """Tell the script's owner something."""

    reason: str


@dataclass(frozen=True, slots=True)
class Refuse:
    """The learner does not accept the script."""

    reason: str


@dataclass(frozen=True, slots=True)
class Finish:
    """The job is finished."""

    reason: str


@dataclass(frozen=True, slots=True)
class Closed:
    """The connection has ended. The learner does not send this; the script's side makes it."""


Request = (
    Turn | Snapshot | Proceed | Undo | Evaluate | Keep | Best | Pause | Resume | Say | Refuse
    | Finish | Closed
)  # fmt: skip
_TYPES: dict[str, type[Request]] = {
    "turn": Turn,
    "write": Snapshot,
    "proceed": Proceed,
    "undo": Undo,
    "evaluate": Evaluate,
    "keep": Keep,
    "best": Best,
    "pause": Pause,
    "resume": Resume,
    "say": Say,
    "refuse": Refuse,
    "finish": Finish,
    "closed": Closed,
}


@dataclass(frozen=True, slots=True)
class Model:
    """The model in shared memory. The script loads it if the number `version` is new to it.

    `changed` has the ranges of the vector that the mixing has changed. If it is None, the whole
    model replaces the script's model.
    """

    version: int
    changed: Ranges | None
    is_joint: bool = False  # whether it is a joint model
    is_streamed: bool = (
        False  # whether `changed` overwrites only a part of the script's own weights
    )


@dataclass(frozen=True, slots=True)
class Received:
    """A request, and the model to load before it. `request` is None for a kind of message that only
    a later release knows."""

    request: Request | None
    model: Model | None = None


def read_request(message: Message) -> Received:
    """Convert a message, and ignore the keys that this release does not know."""
    model = None
    if "model" in message:
        model = Model(
            message["model"],
            None if message["replace"] else message["changed"],
            message["joint"],
            message.get("streamed", False),
        )
    if (request_type := _TYPES.get(message["kind"])) is None:
        return Received(request=None, model=model)
    arguments = _arguments(request_type, message)
    if leg := arguments.get("leg"):
        ranges = {name: tuple(leg[name]) for name in ("weights", "buffers", "corrected")}
        arguments["leg"] = Leg(**_arguments(Leg, leg | ranges))
    return Received(request_type(**arguments), model)


def _arguments(kind: type[Request | Leg], message: Message) -> Message:
    return {field.name: message[field.name] for field in fields(kind) if field.name in message}
