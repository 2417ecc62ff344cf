"""Lists the fields of each algorithm's message.

From the fields, the job's checks derive which other settings an algorithm supports, such as
fragments or personal layers. docs/programming/algorithms.md describes the algorithms.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import Enum, auto


class Kind(Enum):
    """What an exchange may do with the values of a field."""

    STATE = auto()
    """The values last from round to round, like weights. So the difference of two sent values can
    be added later, and a neighbour can keep a copy of the values.
    """
    ROUND = auto()
    """The values are new in each round, like gradients. They are only averaged as they were
    sent.
    """
    EXACT = auto()
    """Like ROUND, but never rounded: scalars, and BatchNorm's statistics, whose variances must stay
    above zero."""


class Update(Enum):
    """What has changed the sent model in this round: the local steps alone, or an outer optimizer
    that takes their result as its gradient.
    """

    STEPS = auto()
    OUTER_OPTIMIZER = auto()


@dataclass(frozen=True, slots=True)
class Field:
    """How one field is sent and mixed."""

    name: str
    kind: Kind
    codec: str = ""
    """The encoding of the field's values, or '' for the job's `gossip.wire`."""
    update: Update | None = None
    """Set only for a model that contains all of the round's training; None for other fields."""
    why_whole: str = ""
    """Why a message with this field must have all weights; '' if it may leave some out."""
    is_gradient: bool = False
    """Whether the values are gradients of the owner's records, or track them."""


Fields = tuple[Field, ...]


def exact(name: str, *, why_whole: str = "") -> Field:
    """Return a field that travels in float32 in every job."""
    return Field(name, Kind.EXACT, "fp32", why_whole=why_whole)


MODEL = Field("model", Kind.STATE)
TRAINED_MODEL = replace(MODEL, update=Update.STEPS)
ROUND_MODEL = Field("model", Kind.ROUND)  # a model whose mean is only one input of the next model
TRACKER = Field("tracker", Kind.ROUND, is_gradient=True)
# `scaffold`'s tracker, whether the sender has one, and the logarithm of its norm.
MEAN_GRADIENT = Field("gradient", Kind.ROUND, "fast int8", is_gradient=True)
HAS_GRADIENT = exact("has gradient")
LOG_NORM = exact("log norm")
# How much training a model has had. Gossip learning mixes by it, and not by the graph's weights.
AGE = exact("age", why_whole="an age belongs to a whole model")

# Texts for `why_whole`, which end the message "NAME needs whole messages: …".
ASYNC_DPSGD = 'earlier versions know it without this; dpsgd with mode "async" is the same'
_ADAPTIVE = "its step sizes do not fit trackers of which a part was exchanged"
_ALTERNATING = "rounds alternate between two vectors, and each would always send the same part"

FIELDS: dict[str, Fields] = {
    "consensus": (MODEL,),
    "dgd": (MODEL,),
    "dgd-classic": (MODEL,),
    "dpsgd": (TRAINED_MODEL,),
    "ad-psgd": (replace(TRAINED_MODEL, why_whole=ASYNC_DPSGD),),
    "qg-dsgdm": (TRAINED_MODEL,),
    "d2": (ROUND_MODEL,),
    "exact-diffusion": (ROUND_MODEL,),
    "gt": (ROUND_MODEL, TRACKER),
    "gt-atc": (ROUND_MODEL, TRACKER),
    "gtadam": (ROUND_MODEL, replace(TRACKER, why_whole=_ADAPTIVE)),
    "gt-nsgdm": (replace(TRACKER, name="tracker or model", why_whole=_ALTERNATING),),
    "sgp": (ROUND_MODEL, exact("mass", why_whole="its masses belong to whole models")),
    "gossip-learning": (TRAINED_MODEL, AGE),
    "gradient-gossip": (Field("gradient", Kind.ROUND, is_gradient=True),),
    "gossip-nesterov": (replace(MODEL, update=Update.OUTER_OPTIMIZER),),
    "noloco": (ROUND_MODEL, Field("update", Kind.ROUND)),
    "scaffold": (TRAINED_MODEL, HAS_GRADIENT, LOG_NORM, MEAN_GRADIENT),
}


def why_whole(fields: Fields) -> str:
    """Say why such a message cannot have fragments or personal layers, or return ''."""
    return next((field.why_whole for field in fields if field.why_whole), "")


def has_gradients(fields: Fields) -> bool:
    """Whether such a message discloses gradients."""
    return any(field.is_gradient for field in fields)


def is_one_model(fields: Fields) -> bool:
    """Whether neighbours can keep a copy of the message, as top-k compression needs."""
    return [field.kind for field in fields] == [Kind.STATE] and not why_whole(fields)


def mixes_by_graph(fields: Fields) -> bool:
    """Whether the next model is the mean of the peers' trained models, by the graph's weights. Then
    an idle peer can adopt its partners' mean.
    """
    return any(field.update for field in fields) and AGE not in fields


def averages_updates(fields: Fields) -> bool:
    """Whether the algorithm needs only the mean update, as secure aggregation gives it."""
    return mixes_by_graph(fields) and not why_whole(fields)


def averages_steps(fields: Fields) -> bool:
    """Whether `averages_updates` holds, and plain local steps make the updates. Then frozen weights
    need not be sent, and further steps can be taken during the exchange.
    """
    return averages_updates(fields) and fields[0].update is Update.STEPS


def algorithms_with(rule: Callable[[Fields], bool]) -> list[str]:
    """Return the names of the built-in algorithms whose fields pass one of the rules above."""
    return [name for name, fields in FIELDS.items() if rule(fields)]
