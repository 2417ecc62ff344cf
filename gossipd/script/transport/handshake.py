"""Defines the first two messages of a connection: the script's hello, and the learner's welcome.

The two ends may come from different releases. So a key that the reader does not know is ignored,
and a missing key gives the field's default. An end before 0.9.0 is refused. Only this module knows
the keys of these messages.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import MISSING, dataclass, field, fields
from typing import Any

from gossipd.script.model.selection import StateExtras
from gossipd.script.model.tensors import Shapes
from gossipd.script.protocol import VERSION, Message

Properties = dict[str, tuple[str, ...]]
"""What must be equal at all peers besides the tensors' shapes."""


class TooOld(Exception):
    """The other end has a release before 0.9.0."""


@dataclass(frozen=True, kw_only=True)
class Hello:
    """A script's description of itself."""

    version: int = VERSION
    """The version of the protocol between script and learner."""
    pid: int = 0
    processes: int = 1
    """The number of the script's processes in torch.distributed."""
    run: str = ""
    """The id of the run that the daemon has named; '' for whichever is current."""
    is_run_finished: bool = False
    """Whether the daemon has said that this run has ended already."""

    parameters: Shapes
    """The names and shapes of the exchanged parameters, in the order of the flat vector."""
    buffers: Shapes = field(default_factory=list)
    state_extras: StateExtras = field(default_factory=dict)
    """The rest of the state_dict: the names of tied tensors, and small constant buffers."""
    properties: Properties = field(default_factory=dict)
    """The values of `attach(agree=…)`, and a hash of some values of the frozen weights."""
    optional_properties: Properties = field(default_factory=dict)
    """Properties such as a vocabulary, which are compared only with peers that have them too."""
    frozen_hashes: tuple[str, ...] = ()
    """The hash of each whole frozen tensor."""
    small_frozen_hashes: tuple[str, ...] = ()
    """Those of them that could be guessed, and so leave this peer only blinded."""
    untrained_hashes: tuple[str, ...] = ()
    """The hashes of its buffers and other tensors (`gossipd.script.model.untrained`)."""
    has_grown: bool = False
    """Whether the script has unfrozen further layers since it first attached."""
    are_new_layers_untrained: bool = False
    """Whether the layers that were unfrozen last are known to be untrained on the owner's data."""
    has_stepped: bool = False
    """Whether the weights were trained on the owner's records."""
    came_trained: bool = False
    """Whether that was so at the call of `attach` already, and so without gossipd's noise."""

    samples: int = 1
    """The size of the training set; 1 if it is unknown."""
    batch_size: int = 0
    """The records of one step, in all processes together; 0 if that is unknown."""
    sampling_rate: float = 0.0
    """In a private script, the probability that a record is in a step; else 0."""
    evaluates: bool = False
    """Whether the script has a function `evaluate`."""
    best: str = ""
    """The metric by which the owners choose a model, after "+" or "-"; '' for no such choice."""
    follows_clock: bool = False
    """Whether the script can end a turn after a given time."""
    why_uncorrected: str = ""
    """Why `scaffold` cannot correct the script's gradients; '' if it can."""
    follows_plans: bool = False
    """Whether the script can take turns of several rounds, with an overlap that changes."""
    can_stream: bool = False
    """Whether it can also take a turn in legs, and hand over fragments of its weights."""
    has_nesterov_momentum: bool = False
    """Whether all optimizers are SGD with Nesterov momentum, as the algorithm `qg-dsgdm` needs."""
    optimizer: dict[str, str] = field(default_factory=dict)
    """The settings of its optimizers, by name."""

    @classmethod
    def from_message(cls, message: Message) -> Hello:
        """Raises TooOld, or ValueError, which names the key that is missing or malformed."""
        if "came_trained" not in message:
            raise TooOld
        return cls(**_read(cls, _HELLO_KEYS, message))

    def to_message(self) -> Message:
        """Return the fields under their keys on the wire."""
        return _write(self, _HELLO_KEYS)


@dataclass(frozen=True, kw_only=True)
class Welcome:
    """The learner's answer to a script that it accepts. It comes with the shared memory."""

    pid: int = 0
    part: int
    """The index of this peer's part among the `parts` of a split data set, from 0."""
    parts: int
    exchanges_buffers: bool
    needs_initial_weights: bool
    """Whether the script has to write its weights to the shared memory, and then send `ready`."""
    segment_names: tuple[str, ...] = ()
    """The segments' names, in the order of their file descriptors."""
    has_guard: bool = False
    """Whether the script must report how far each turn has moved the model. The learner may then
    have it undo the turn.
    """
    corrects_gradients: bool = False
    """Whether the script must apply the correction of `scaffold`."""
    has_secure_aggregation: bool = False
    run: str = ""
    """The run's id."""
    is_from_neighbour: bool = False
    """Whether the run has ended without this peer, so that its model is a neighbour's."""
    optimizer: dict[str, str] = field(default_factory=dict)
    """The optimizer settings from the hello with which this peer has begun the run."""
    personal_folder: str = ""
    """Where the script stores its personal tensors (`gossipd.script.personal.files`)."""
    accepts_folder: bool = False
    """Whether the script may send `folder`, which says how a Hugging Face model is exported."""

    @classmethod
    def from_message(cls, message: Message) -> Welcome:
        """Raises TooOld, or ValueError, which names the key that is missing or malformed."""
        if "personal_folder" not in message:
            raise TooOld
        return cls(**_read(cls, _WELCOME_KEYS, message))

    def to_message(self) -> Message:
        """Return the fields under their keys on the wire."""
        # A script of 0.9.0 refuses a welcome without this key.
        return _write(self, _WELCOME_KEYS) | {"chooses": True}


def to_properties(lists: Mapping[str, Sequence[Any]]) -> Properties:
    """Convert properties that were decoded from JSON."""
    return {str(name): _to_strings(values) for name, values in lists.items()}


def _to_strings(values: Sequence[Any]) -> tuple[str, ...]:
    return tuple(map(str, values))


def _to_texts(table: Mapping[str, Any]) -> dict[str, str]:
    return {str(name): str(value) for name, value in table.items()}


def _to_shapes(pairs: Sequence[Any]) -> Shapes:
    return [(str(name), tuple(map(int, shape))) for name, shape in pairs]


# For each key on the wire: its field, and the function that converts its JSON value.
_Keys = Mapping[str, tuple[str, Callable[[Any], Any]]]
_HELLO_KEYS: _Keys = {
    "version": ("version", int),
    "pid": ("pid", int),
    "processes": ("processes", int),
    "run": ("run", str),
    "run_finished": ("is_run_finished", bool),
    "parameters": ("parameters", _to_shapes),
    "buffers": ("buffers", _to_shapes),
    "rest": ("state_extras", dict),
    "facts": ("properties", to_properties),
    "meaning": ("optional_properties", to_properties),
    "frozen": ("frozen_hashes", _to_strings),
    "small_frozen": ("small_frozen_hashes", _to_strings),
    "constants": ("untrained_hashes", _to_strings),
    "grown": ("has_grown", bool),
    "untrained": ("are_new_layers_untrained", bool),
    "stepped": ("has_stepped", bool),
    "came_trained": ("came_trained", bool),
    "samples": ("samples", int),
    "batch_size": ("batch_size", int),
    "rate": ("sampling_rate", float),
    "evaluates": ("evaluates", bool),
    "best": ("best", str),
    "by_clock": ("follows_clock", bool),
    "uncorrected": ("why_uncorrected", str),
    "plans": ("follows_plans", bool),
    "streams": ("can_stream", bool),
    "nesterov": ("has_nesterov_momentum", bool),
    "optimizer": ("optimizer", _to_texts),
}
_WELCOME_KEYS: _Keys = {
    "pid": ("pid", int),
    "part": ("part", int),
    "parts": ("parts", int),
    "buffers": ("exchanges_buffers", bool),
    "starts": ("needs_initial_weights", bool),
    "segment_names": ("segment_names", _to_strings),
    "guards": ("has_guard", bool),
    "corrects": ("corrects_gradients", bool),
    "joint": ("has_secure_aggregation", bool),
    "run": ("run", str),
    "optimizer": ("optimizer", _to_texts),
    "personal_folder": ("personal_folder", str),
    "missed": ("is_from_neighbour", bool),
    "folders": ("accepts_folder", bool),
}


def _read(message_type: type[Hello | Welcome], keys: _Keys, message: Message) -> dict[str, Any]:
    """Return the constructor's arguments for a `Hello` or a `Welcome`, by field name."""
    required = {
        definition.name
        for definition in fields(message_type)
        if definition.default is MISSING and definition.default_factory is MISSING
    }
    arguments = {}
    for key, (name, convert) in keys.items():
        if key in message:
            try:
                arguments[name] = convert(message[key])
            except (AttributeError, OverflowError, TypeError, ValueError):
                raise ValueError(f"{key!r} cannot be {message[key]!r:.80}") from None
        elif name in required:
            raise ValueError(f"{key!r} is missing")
    return arguments


def _write(greeting: Hello | Welcome, keys: _Keys) -> Message:
    return {key: getattr(greeting, name) for key, (name, _) in keys.items()}
