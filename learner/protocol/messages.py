"""The messages between the daemon and its learner.

The daemon sends one command at a time, and the learner sends exactly one reply. During long work
the learner pauses, and replies with Working. The daemon may then send the commands in LOOKS.
It continues the work with GoOn, whose reply is the next Working or the result.

Numbers in a payload are little-endian. Both processes run the same version on one machine and the
socketpair is private, so the decoder only detects programming errors.

The other modules of this folder define most messages. This module exports them again, except those
of `sums`, `means`, `slices` and `records`.
"""

from __future__ import annotations

import functools
from dataclasses import dataclass
from typing import Any, get_args

import msgpack
import msgspec

from gossipd.messages import Message as OwnerMessage
from learner.job.forms import Form
from learner.job.plans import Turn
from learner.job.streaming import Fragment, Leg
from learner.protocol.candidates import (
    CandidateScored,
    ChooseCandidate,
    KeepCandidate,
    ScoreCandidate,
)
from learner.protocol.configuration import Configure, Configured
from learner.protocol.ending import (
    Finish,
    Finished,
    Merge,
    Merged,
    MergeOffered,
    OfferMerge,
    Rest,
    Rested,
)
from learner.protocol.evaluation import (
    HARMS,
    HELPS,
    OTHER_CLASSES,
    UNSURE,
    Evaluate,
    Evaluated,
    Judge,
    Judged,
    Scores,
)
from learner.protocol.means import MaskValues, MeanCommand, MeanStepDone, OpenMean, ReduceShares
from learner.protocol.privacy import (
    Attack,
    Attacked,
    CountPrivacy,
    NoiseScheduled,
    PrivacyCounted,
    ScheduleNoise,
)
from learner.protocol.records import CompareRecords, Difference, RecordsCompared
from learner.protocol.rounds import (
    Contribution,
    Encode,
    Encoded,
    KernelsLoaded,
    LoadKernels,
    LocalDone,
    Meet,
    Met,
    Mix,
    Mixed,
    RanAhead,
    RunAhead,
    RunLocal,
)
from learner.protocol.scripts import AwaitScript, ScriptAttached, ScriptTold, TellScript
from learner.protocol.slices import (
    EncodeSlices,
    EntryLayout,
    GiveJointState,
    ReduceSlice,
    SliceCommand,
    SliceReply,
)
from learner.protocol.sums import DescribeJoint, SumCommand, SumReply, Term
from learner.protocol.totals import Compute, Computed, ReadRows, RowsRead, TakeTotal
from learner.protocol.weights import (
    Bootstrap,
    Bootstrapped,
    CheckFile,
    CheckpointSaved,
    Export,
    Exported,
    FileChecked,
    HashModel,
    Import,
    Imported,
    ModelHashed,
    SaveCheckpoint,
    Snapshot,
    SnapshotTaken,
)

__all__ = [
    "HARMS",
    "HELPS",
    "LOOKS",
    "OTHER_CLASSES",
    "UNSURE",
    "Attack",
    "Attacked",
    "AwaitScript",
    "Bootstrap",
    "Bootstrapped",
    "CandidateScored",
    "CheckFile",
    "CheckpointSaved",
    "ChooseCandidate",
    "Command",
    "Compute",
    "Computed",
    "Configure",
    "Configured",
    "CountPrivacy",
    "Encode",
    "Encoded",
    "Evaluate",
    "Evaluated",
    "Export",
    "Exported",
    "Failed",
    "FileChecked",
    "Finish",
    "Finished",
    "GiveJointState",
    "GoOn",
    "HashModel",
    "Import",
    "Imported",
    "Judge",
    "Judged",
    "KeepCandidate",
    "KernelsLoaded",
    "LoadKernels",
    "LocalDone",
    "Meet",
    "Merge",
    "MergeOffered",
    "Merged",
    "Message",
    "Met",
    "Mix",
    "Mixed",
    "ModelHashed",
    "NoiseScheduled",
    "OfferMerge",
    "PrivacyCounted",
    "RanAhead",
    "ReadRows",
    "Reply",
    "Rest",
    "Rested",
    "RowsRead",
    "RunAhead",
    "RunLocal",
    "SaveCheckpoint",
    "ScheduleNoise",
    "ScoreCandidate",
    "Scores",
    "ScriptAttached",
    "ScriptTold",
    "Snapshot",
    "SnapshotTaken",
    "TakeTotal",
    "TellScript",
    "Working",
    "decode",
    "encode",
]


@dataclass(frozen=True, slots=True)
class Working:
    """A progress report during long work.

    During Configure, the long work may be to compute a base's features for all records. Then `done`
    and `steps` count records, and `left_s` estimates the remaining seconds.
    """

    round: int  # the round that is being trained
    done: int  # the batches that are done so far
    steps: int  # the batches of the whole round
    no_script: str = ""  # if the learner waits for a training script: the reason; else ''
    left_s: float | None = None
    refusal: str = ""  # if the last script did not fit: its code in `reasons.REFUSALS`


@dataclass(frozen=True, slots=True)
class GoOn:
    """Continue the work after Working."""


@dataclass(frozen=True, slots=True)
class Failed:
    """The command failed and changed nothing. A traceback, if any, is in the learner's log."""

    # What failed: 'data', 'model', 'job', 'disk', 'layout', 'checkpoint', 'script', 'library' or
    # 'bug'. The kind 'anew' asks for a new learner, which can continue from the checkpoint.
    kind: str
    message: OwnerMessage  # tells the owner what to do
    reason_code: str = ""  # the cause that other peers may be told (`learner.job.reasons`)


Command = (
    Configure | RunLocal | GoOn | Mix | Meet | Bootstrap | Snapshot | Evaluate | Export | Import
    | SaveCheckpoint | AwaitScript | TellScript | ScheduleNoise | Attack | OfferMerge | Merge
    | KeepCandidate | ScoreCandidate | ChooseCandidate
    | Judge | RunAhead | Finish | HashModel | CountPrivacy | SumCommand | ReadRows | Compute
    | TakeTotal | CompareRecords | MeanCommand | Encode | LoadKernels | SliceCommand
    | CheckFile | Rest
)  # fmt: skip
Reply = (
    Configured | LocalDone | Working | Mixed | Met | Bootstrapped | SnapshotTaken | Evaluated
    | Exported | Imported | CheckpointSaved | ScriptAttached | ScriptTold | NoiseScheduled
    | CandidateScored
    | Attacked | MergeOffered | Merged | Judged | RanAhead | Finished | Failed | ModelHashed
    | PrivacyCounted | SumReply | RowsRead | Computed | RecordsCompared | MeanStepDone | Encoded
    | KernelsLoaded | SliceReply | FileChecked | Rested
)  # fmt: skip
Message = Command | Reply

# These commands do not change the state of the round.
LOOKS = (
    Snapshot,
    Evaluate,
    Export,
    HashModel,
    SaveCheckpoint,
    CheckFile,
    TellScript,
    LoadKernels,
    DescribeJoint,
    GiveJointState,
    ReduceSlice,
)

_KINDS: dict[str, type[Any]] = {cls.__name__: cls for cls in get_args(Message)}
# The fields that hold dataclasses, which msgpack delivers as maps, and their types.
_NESTED: dict[type[Any], dict[str, Any]] = {
    **{kind: {"group": tuple[Term, ...]} for kind in (MaskValues, ReduceShares, OpenMean)},
    Failed: {"message": OwnerMessage},
    Configured: {"device_warning": OwnerMessage},
    LocalDone: {"outlier": OwnerMessage},
    NoiseScheduled: {"reason": OwnerMessage},
    RecordsCompared: {"differences": tuple[Difference | None, ...]},
    RunLocal: {"turn": Turn, "leg": Leg | None},
    **{kind: {"fragment": Fragment} for kind in (EncodeSlices, ReduceSlice)},
    **{kind: {"form": Form} for kind in (Encode, Encoded)},
    Mix: {"own": Contribution, "others": tuple[Contribution, ...], "entry": EntryLayout | None},
}


_as_map = functools.partial(msgspec.to_builtins, builtin_types=(bytes,))  # a nested dataclass


def encode(message: Message) -> bytes:
    """One msgpack array: the kind, then the fields in order."""
    fields = [getattr(message, name) for name in message.__match_args__]
    packed: bytes = msgpack.packb([type(message).__name__, *fields], default=_as_map)
    return packed


def decode(data: bytes) -> Message:
    """The inverse of `encode`. Raises ValueError for anything else."""
    try:
        unpacked = msgpack.unpackb(data, use_list=False)
    except TypeError as error:  # a map as the key of a map
        raise ValueError(f"malformed learner message: {error}") from None
    if not isinstance(unpacked, tuple) or not unpacked:
        raise ValueError("a learner message is an array [kind, fields…]")
    kind, *fields = unpacked
    if not isinstance(kind, str) or kind not in _KINDS:
        raise ValueError(f"unknown learner message {kind!r}")
    try:
        message_type = _KINDS[kind]
        for name, field_type in _NESTED.get(message_type, {}).items():
            place = message_type.__match_args__.index(name)
            if place < len(fields):  # the last fields may be left out if they have defaults
                fields[place] = msgspec.convert(fields[place], field_type)
        message: Message = message_type(*fields)
    except (TypeError, msgspec.ValidationError) as error:
        raise ValueError(f"malformed learner message {kind}: {error}") from None
    return message
