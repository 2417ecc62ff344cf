"""The values that notices carry, each with a codec that converts it to and from text.

The texts are released formats, so they must not change. A notice comes from another member, which
may be Byzantine or run a later release, so a `decode` must cope with any text. Most reject a
malformed one; some read it as a default.
"""

from __future__ import annotations

import functools
import json
import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Generic, TypeVar

import msgspec

from learner.job import scales, sizes
from learner.job.pace import Pace

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Codec(Generic[T]):
    """Converts between a value and its text. `decode` raises one of MALFORMED."""

    encode: Callable[[T], str]
    decode: Callable[[str], T]


MALFORMED = (ValueError, msgspec.DecodeError, RecursionError)
TEXT: Codec[str] = Codec(str, str)
YES: Codec[bool] = Codec(encode=lambda is_true: "yes" if is_true else "", decode=bool)
# Statistics of a table's numeric columns.
SCALES: Codec[scales.Figures] = Codec(json.dumps, scales.read)
# By site: when its ticket expires, or a value that says that the site has joined
# (`daemon.site_tickets`).
TICKETS: Codec[dict[str, int]] = Codec(
    lambda tickets: json.dumps(tickets, sort_keys=True, ensure_ascii=False),
    lambda text: msgspec.json.decode(text, type=dict[str, int]),
)
# By member: a secret that is encrypted for it, in Base64.
SEALED_KEYS: Codec[dict[str, str]] = Codec(
    json.dumps, lambda text: msgspec.json.decode(text, type=dict[str, str])
)


def json_codec(kind: type[T]) -> Codec[T]:
    """Return the codec for a type that msgspec can check, as compact JSON."""
    return Codec(
        lambda value: msgspec.json.encode(value).decode(),
        lambda text: msgspec.json.decode(text, type=kind),
    )


# For early stopping, each peer proposes the run's last round. It sends ABSTAINS to leave the
# decision to the others, and a malformed text counts as that too.
ABSTAINS = 1
LAST_ROUND: Codec[int] = Codec(str, lambda text: int(text) if text.isdecimal() else ABSTAINS)


def _decode_record_count(text: str) -> int:
    is_number = text.isascii() and text.isdecimal() and len(text) <= len(str(sizes.MAX_RECORDS))
    if not is_number or not 0 < int(text) <= sizes.MAX_RECORDS:
        raise ValueError("no possible number of records")
    return int(text)


RECORD_COUNT: Codec[int] = Codec(str, _decode_record_count)


def _decode_round_count(text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,10}", text):
        raise ValueError("no possible number of rounds")
    return int(text)


ROUND_COUNT: Codec[int] = Codec(str, _decode_round_count)


def _decode_share(text: str) -> float:
    if not re.fullmatch(r"0\.[0-9]{3}|1\.000", text):
        raise ValueError("no share")
    return float(text)


# A fraction from 0 to 1, with three decimals.
SHARE: Codec[float] = Codec("{:.3f}".format, _decode_share)

MAX_SCORES = 24  # metrics in one `Scores`
MAX_NAME_LENGTH = 60  # of a metric
MetricName = Annotated[str, msgspec.Meta(max_length=MAX_NAME_LENGTH)]


class Scores(msgspec.Struct, frozen=True):
    """A member's evaluation of a model.

    - `shared_sha256`: the hash of the model's tensors that peers exchange.
    - `records`: the number of held-out records in the evaluation; 0 if it is not known.
    """

    shared_sha256: Annotated[str, msgspec.Meta(max_length=64)]
    records: Annotated[int, msgspec.Meta(ge=0, le=sizes.MAX_RECORDS)]
    metrics: Annotated[dict[MetricName, float], msgspec.Meta(max_length=MAX_SCORES)]


MAX_TENSORS = 256  # in one comparison. It bounds the work that another member can cause


class Untrained(msgspec.Struct, frozen=True, omit_defaults=True):
    """A member's tensors that are not trained (`daemon.job.scripts.untrained`).

    The member with which the others compare sends:
    - `points`: its blinded hashes, by the tensor's name;
    - `answers`: its answer to each open question, by the question's id.

    Any other member sends one of these:
    - `question`: its own blinded hashes;
    - `differing`: the names of the tensors in which it differs.
    """

    points: Annotated[dict[str, tuple[str, str]], msgspec.Meta(max_length=MAX_TENSORS)] = {}
    answers: dict[str, tuple[str, ...]] = {}
    question: Annotated[dict[str, tuple[str, str]], msgspec.Meta(max_length=MAX_TENSORS)] = {}
    differing: tuple[str, ...] = ()


ShortText = Annotated[str, msgspec.Meta(max_length=64)]


class ComparedCode(msgspec.Struct, frozen=True, omit_defaults=True):
    """The code of a member's script (`daemon.job.scripts.code_check`).

    - `hash`: its keyed hash;
    - `point`: its blinded digest;
    - `answers`: at the leader, the answer to each member's `point`;
    - `leaders`, `is_same`: at another member, the leader's `hash` and the verdict on it.
    """

    hash: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{12}\Z")]
    point: ShortText
    answers: dict[ShortText, ShortText] = {}
    leaders: ShortText = ""
    is_same: bool = False


class SealedError(msgspec.Struct, frozen=True):
    """Why a member's script has failed in a run, encrypted for the member `leader` and in base64
    (`daemon.job.scripts.errors`)."""

    leader: ShortText
    run: Annotated[str, msgspec.Meta(pattern=r"^[0-9]{1,20}-[0-9a-f]{16}\Z")]
    sealed: Annotated[str, msgspec.Meta(max_length=12_000)]


def _decode_pace(text: str) -> Pace:
    if (pace := Pace.read(text)) is None:
        raise ValueError("no possible pace")
    return pace


STEPS_PER_ROUND: Codec[Pace] = Codec(lambda pace: pace.text, _decode_pace)


@dataclass(frozen=True, slots=True)
class ReadyFlags:
    """Whether a member is ready for a run. Its text has a word for each true flag."""

    is_ready: bool = False
    lacks_members: bool = False  # its owner has yet to approve the members of some sites
    has_begun: bool = False  # the study has begun

    def encode(self) -> str:
        """Return the text, such as 'ready begun'."""
        flags = {"ready": self.is_ready, "members": self.lacks_members, "begun": self.has_begun}
        return " ".join(word for word, is_set in flags.items() if is_set)

    @staticmethod
    @functools.lru_cache(maxsize=8)  # all members have the same few texts
    def decode(text: str) -> ReadyFlags:
        """Read a text. Unknown words are flags of later releases."""
        words = text.split()
        return ReadyFlags(
            is_ready="ready" in words, lacks_members="members" in words, has_begun="begun" in words
        )


READY_FLAGS = Codec(ReadyFlags.encode, ReadyFlags.decode)


@dataclass(frozen=True, slots=True)
class Program:
    """The release of gossipd that a member runs, with its incarnation at that time."""

    release: str
    incarnation: int

    def encode(self) -> str:
        """Return the text, such as '0.3.0 7'."""
        return f"{self.release} {self.incarnation}"

    @staticmethod
    # Cached, because a peer decodes the texts of all members whenever one member changes.
    @functools.lru_cache(maxsize=256)
    def decode(text: str) -> Program:
        """Read a text. Raises ValueError."""
        match = re.fullmatch(r"([0-9][0-9A-Za-z.+!-]{0,31}) ([0-9]{1,16})", text)
        if match is None:
            raise ValueError("no release and incarnation")
        return Program(release=match[1], incarnation=int(match[2]))


RELEASE = Codec(Program.encode, Program.decode)


@dataclass(frozen=True, slots=True)
class FinalHashes:
    """Identifies the model with which a member ends a run."""

    shared_sha256: str  # the hash of the tensors that peers exchange
    sha256: str  # the hash of all tensors, as in an exported model
    # The number of rounds in which the member took steps, with or without partners; 0 if it has
    # imported the model.
    rounds: int


# Sent in place of the hashes: the member has done its rounds, but has no final model yet.
MERGING = "merging"


def _encode_end(end: FinalHashes | str) -> str:
    return end if isinstance(end, str) else f"{end.shared_sha256} {end.sha256} {end.rounds}"


def _decode_end(text: str) -> FinalHashes | str:
    match = re.fullmatch(r"([0-9a-f]{64}) ([0-9a-f]{64}) ([0-9]{1,10})", text)
    return text if match is None else FinalHashes(match[1], match[2], int(match[3]))


# How far a member is with a run's end: its `FinalHashes`, or any other text, such as MERGING.
HASHES_OR_WORD: Codec[FinalHashes | str] = Codec(_encode_end, _decode_end)
