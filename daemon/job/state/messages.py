"""The notes about jobs and training that two neighbours send each other over their control link.

Jobs and notices are forwarded from peer to peer. All other notes are only for direct neighbours.
Models are too large for a note: a note only says that a model can be fetched.

Each class is one kind of note, and its `tag` names it on the wire. `since(N)` marks a field that
exists from protocol version N on. A note comes from another machine, so each `__post_init__` checks
its ranges and lengths, and raises ValueError.
"""

from __future__ import annotations

import math
import re
from operator import attrgetter
from typing import Annotated

import msgspec

from daemon.job.life import State
from daemon.job.state.average_notes import AverageNote
from daemon.job.state.sum_notes import GroupTerms, SumState
from gossipd.inputs.preparation import BY_RECORD, SAME_INPUTS, WHOLE
from gossipd.script.model.frozen import agree
from learner.job.damping import UNKNOWN
from learner.job.sections.plan import MAX_FIXED_ROUNDS
from learner.job.settings import AS_RELEASED
from learner.protocol.tensors import MAX_MEANING, mean_the_same
from learner.slices.history import MAX_MEMBERS, OUTSIDE, Count, Name, Seconds, Status
from overlay.identity.ids import MAX_CHAIN, SIGNATURE_BYTES
from overlay.wire.codec import Codec, Packed

MAX_NOTE_BYTES = 48 * 1024
MAX_VERSION = 2**53 - 1
MAX_NOTICE = 32_768
# A prefix of `TrainState.facts` in a run that an earlier release began without comparing that
# digest. Peers then mix their models even if their digests differ.
LENIENT = "~"
STATES = tuple(state.value for state in State)
# Only neighbours see this state: the sender makes no progress, and rounds go on without it.
STALLED = "stalled"
_STATE_BY_NAME = {state.value: state for state in State} | {STALLED: State.STOPPED}


class JobState(Packed, frozen=True, tag="job"):
    """The version and digest of the sender's job; version 0 means no job."""

    version: int
    digest: str

    def __post_init__(self) -> None:
        _check_job(self.version, self.digest)


class JobRequest(Packed, frozen=True, tag="job?"):
    """Request for the receiver's job."""


class Proof(Packed, frozen=True):
    """The proof of who wrote a job or a notice: the time (Unix seconds), the author's certificate
    chain and the signature. Chain and signature are empty in a network without certificates."""

    at: int = 0
    chain: tuple[bytes, ...] = ()
    signature: bytes = b""

    def __post_init__(self) -> None:
        if not 0 <= self.at < 2**53 or len(self.chain) > MAX_CHAIN:
            raise ValueError("number out of range")
        if len(self.signature) not in (0, SIGNATURE_BYTES):
            raise ValueError("signature of the wrong form")


class JobOffer(Packed, frozen=True, tag="job!"):
    """A job as canonical JSON."""

    version: int
    text: str
    proof: Proof

    def __post_init__(self) -> None:
        _check_job(self.version, "")


# Two states that are equal in these fields are compatible (`TrainState.fits`).
_COMPARED = attrgetter("layout", "facts", "meaning", "preparation", "frozen", "large_frozen")


class TrainState(Packed, frozen=True, tag="train"):
    """The sender's state of training.

    Progress:
    - `run`: the job's version and digest, such as '3-1f…'.
    - `state`: the value of a `daemon.job.life.State`, or STALLED.
    - `round`: the number of completed rounds.
    - `trained`: the number of rounds that trained the model, including earlier runs. In the state
      `starting`, it refers to the model that is being loaded.
    - `training`: the sum of the model's rounds over their owners (`learner.slices.training`).
    - `company`: the recent mean number of peers that train together with the sender, including
      itself; 0 if not known yet. After a network split, it helps to decide which side follows.
    - `is_spent`: with an all-or-nothing exchange, true if the sender adds no more updates, because
      its script has ended or its privacy budget is used up.

    The model:
    - `layout`: the digest of the model's layout. `layout_text` describes the layout for display.
    - `frozen`: the digest of the frozen weights (`gossipd.script.model.frozen`), or ''. It is ''
      if a script has small ones, whose values it would give away.
    - `large_frozen`: that of a script's frozen weights without the small ones, or ''.
    - `freezing`: the version of the rule that decides which layers are frozen (`model.freezing`);
      0 where that makes no difference.

    The inputs:
    - `samples`: the rounded number of training records; 0 if it is not disclosed.
    - `facts`: a digest of what must be equal at all peers and is not in the job, such as the
      meaning of the inputs; '' if there is nothing to compare.
    - `meaning`: a script's facts as a list, so that they can be compared one by one; or ''.
    - `preparation`: the version of the sender's preparation; 0 while it is not known.
    - `depends_on_preparation`: whether another version would give other inputs; None until the
      sender has loaded its data.
    - `has_converted_colours`: whether the sender has pictures whose pixels differ between the
      preparations 2 (AS_SEEN) and 3 (BY_RECORD).

    The start:
    - `fetched_bytes`: in the state `bootstrapping`, how much of the model the sender has
      downloaded.
    - `first_sha256`: before the first round is complete, the hash of the initial weights that the
      sender gives to neighbours (`first_weights`); otherwise ''.
    """

    run: str
    state: str
    round: int
    layout: str
    layout_text: str
    samples: int
    trained: int = 0
    company: float = 0.0
    facts: str = ""
    preparation: int = 0
    depends_on_preparation: bool | None = None
    frozen: str = ""
    freezing: int = 0
    has_converted_colours: bool = False
    meaning: str = ""
    is_spent: bool = False
    fetched_bytes: int = 0
    first_sha256: str = ""
    large_frozen: str = ""
    training: Count = 0

    def __post_init__(self) -> None:
        if self.state not in _STATE_BY_NAME:
            raise ValueError("unknown training state")
        counts = (self.round, self.samples, self.trained, self.preparation, self.fetched_bytes)
        if not all(0 <= count < 2**53 for count in counts):
            raise ValueError("number out of range")
        if not 0 <= self.company < 2**32:  # also refuses NaN
            raise ValueError("number out of range")
        if not 0 <= self.freezing < 2**16:
            raise ValueError("number out of range")
        if max(map(len, (self.run, self.layout, self.layout_text, self.facts, self.frozen))) > 128:
            raise ValueError("text too long")
        if (
            len(self.meaning) > MAX_MEANING
            or max(len(self.first_sha256), len(self.large_frozen)) > 64
        ):
            raise ValueError("text too long")

    @property
    def life(self) -> State:
        """The sender's `state` as a `State`. STALLED counts as stopped."""
        return _STATE_BY_NAME[self.state]

    def fits(self, other: TrainState) -> bool:
        """Whether the models of two peers can be mixed."""
        if _COMPARED(self) == _COMPARED(other):  # the usual case, asked for often in each round
            return True
        is_lenient = LENIENT in (self.facts[:1], other.facts[:1])
        has_same_inputs = (is_lenient or self.has_inputs_of(other)) and self.prepares_like(other)
        # AS_RELEASED is the `freezing` of runs that an earlier release began. They go on as they
        # began, with a warning, even if their frozen weights differ.
        has_same_body = AS_RELEASED in (self.freezing, other.freezing) or self.has_body_of(other)
        return self.layout == other.layout and has_same_inputs and has_same_body

    def has_body_of(self, other: TrainState) -> bool:
        """Whether the frozen weights of both models are the same, as far as they are known."""
        return agree(self.frozen, other.frozen) and agree(self.large_frozen, other.large_frozen)

    def prepares_like(self, other: TrainState) -> bool:
        """Whether both peers preprocess their data alike: the versions of their preparations are
        equal, or no difference in the inputs is known. WHOLE and BY_RECORD name such versions.
        """
        known_versions = {self.preparation, other.preparation} - {0}
        # Version WHOLE changed what a pretrained encoder reads. A state does not say whether the
        # job has such an encoder, so from that version on, both versions must be equal.
        if len(known_versions) > 1 and max(known_versions) >= WHOLE:
            return False
        # Version BY_RECORD changed the pixels of transparent pictures, and of pictures with a
        # colour profile. That matters only if one of the peers has such pictures.
        has_other_pixels = self.has_converted_colours or other.has_converted_colours
        if has_other_pixels and len(known_versions) > 1 and BY_RECORD in known_versions:
            return False
        # Apart from these cases, SAME_INPUTS maps each version to the earliest one that gives the
        # same inputs. A remaining difference matters only if the data of a peer depend on it.
        equivalent_versions = {
            SAME_INPUTS.get(state.preparation, state.preparation) for state in (self, other)
        }
        differ = len(equivalent_versions - {0}) > 1
        return not (differ and (self.depends_on_preparation or other.depends_on_preparation))

    def has_inputs_of(self, other: TrainState) -> bool:
        """Whether the inputs of both models are the same, as far as they are known."""
        own_digest, other_digest = (state.facts.removeprefix(LENIENT) for state in (self, other))
        return mean_the_same((own_digest, other_digest), (self.meaning, other.meaning))


# What the receiver of an announcement does with the message.
MIX = "mix"
SLOW = "slow"
NOTHING = ""


class Announce(Packed, frozen=True, tag="round"):
    """Announces that the sender's message of round `round` can be fetched.

    - `pair`: MIX if the receiver is to mix the message. SLOW if their connection is too slow for a
      round, so that they do not wait for each other. NOTHING if the receiver is not a partner in
      this round.
    - `degree`: the sender's number of partners.
    - `epoch`: a digest of the set of participating peers.
    - `around`: in a job that weights peers by their sizes, the sum of the sizes of the sender and
      its partners (`learner.job.sizes`).
    - `line_s`: the seconds that a message takes over the sender's internet connection; 0 if unknown
      (`exchange.line_speeds`).
    - `lag`: how many of the last rounds added no training step to the message; 0 unless the sender
      is idle (`learner.job.lags`).
    - `form`: how the message is encoded, in a job with a plan (`exchange.plans.planner`).
    - `optimizer`, `damping`, `rate_share`, `distance`: not read. They hold their places in the
      array.
    - `change_damping`: the sender's damping (`learner.job.damping`).
    - `training`: as in `TrainState`, before this round's turn.
    """

    run: str
    round: int
    pair: str
    degree: int
    epoch: int = 0
    around: float = 0.0
    line_s: float = 0.0
    lag: int = 0
    form: Annotated[str, msgspec.Meta(max_length=64)] = ""
    optimizer: Annotated[str, msgspec.Meta(max_length=16)] = ""
    damping: Annotated[float, msgspec.Meta(ge=0, le=1)] = 0.0
    rate_share: Annotated[float, msgspec.Meta(ge=0, le=1)] = 0.0
    distance: Annotated[int, msgspec.Meta(ge=0, le=1000)] = 0
    change_damping: Annotated[float, msgspec.Meta(ge=0)] = UNKNOWN
    training: Count = 0

    def __post_init__(self) -> None:
        _check_round(self.run, self.lag)
        _check_round(self.run, self.round)
        if not 0 <= self.line_s < math.inf:  # also refuses NaN
            raise ValueError("out of range")
        if self.pair not in (MIX, SLOW, NOTHING):
            raise ValueError("unknown kind of pair")
        if not 0 <= self.degree < 2**32 or not 0 <= self.epoch < 2**53:
            raise ValueError("out of range")
        _check_records(self.around)


class Passed(Packed, frozen=True, tag="passed"):
    """The sender continued without the receiver's message of round `round`. The receiver must not
    mix the sender's message of that round either. `slow`: the transfer would have taken too
    long."""

    run: str
    round: int
    slow: bool

    def __post_init__(self) -> None:
        _check_round(self.run, self.round)


class Receipt(Packed, frozen=True, tag="receipt"):
    """The sender mixes the receiver's message of round `round`, and will not fetch it again. Only
    for large messages."""

    run: str
    round: int

    def __post_init__(self) -> None:
        _check_round(self.run, self.round)


class Conditions(Packed, frozen=True, tag="conditions"):
    """The sender's measurements and state, from which the peers compute the plan for exchange
    number `round` (`exchange.plans.planner`).

    - `span`: how many rounds the sender's turn covers.
    - `overlap`: how many steps the sender will take during the exchange.
    - `base`: the digest of a model that neighbours may have too, such as the initial one; or ''.
    - `group`: a digest of the sender and its partners.
    - `steps_s`: the seconds that the steps of one round take; 0 without steps.
    - `work_s`: the seconds for encoding and mixing a message that holds only the model's changes.
    - `whole_work_s`: the same for a message that holds the full model.
    - `rates`: the bytes per second at which each partner's messages arrive, by the beginning of the
      partner's id.
    - `follows_plan`: whether the sender's turns can have a span and an overlap.
    - `copies`: without a joint model, the names of the public copies that the sender keeps, by
      member, including its own.
    - `wants_copies`: whether the sender would send changes to such copies.
    - `lacks_kernels`: whether the sender cannot load numba, and so needs whole messages.
    - `partners`: the members that train with the sender, by the beginnings of their ids.
    - `refused`: not read. It holds its place in the array.
    - `unlinked`: the members to which the sender has needed a link for a minute, in vain.
    - `max_s`, `min_rate`: the sender's longest recent turn, and its lowest bytes per second in a
      turn. Members wait for each other, so the sender's turn includes the time of the slowest one.
      A member that claims to be much slower is not believed (`learner.job.member_state`).
    - `wants_whole`: whether one of the sender's partners has blocked another.
    - `latency_s`: what an exchange would take without any bytes; None if the sender cannot stream.
    - `max_partners`: how many partners' whole models fit into the sender's memory; None for any.
    - `training`: as in `TrainState`, before the sender's turn.
    """

    run: str
    round: int
    span: Annotated[int, msgspec.Meta(ge=1, le=MAX_FIXED_ROUNDS)]
    overlap: Annotated[int, msgspec.Meta(ge=0, le=1_000_000)]
    base: Annotated[str, msgspec.Meta(max_length=64)]
    group: int
    steps_s: float
    work_s: float
    rates: dict[str, float]
    follows_plan: bool
    copies: dict[str, Annotated[str, msgspec.Meta(max_length=64)]]
    wants_copies: bool
    whole_work_s: float = 0.0
    lacks_kernels: bool = False
    partners: tuple[str, ...] = ()
    refused: tuple[str, ...] = ()
    unlinked: tuple[str, ...] = ()
    max_s: Annotated[float, msgspec.Meta(ge=0)] = 0.0
    min_rate: Annotated[float, msgspec.Meta(ge=0)] = 0.0
    wants_whole: bool = False
    latency_s: Seconds | None = None
    max_partners: Count | None = None
    training: Count = 0

    def __post_init__(self) -> None:
        _check_round(self.run, self.round)
        # These comparisons also refuse NaN.
        times_s = (self.steps_s, self.work_s, self.whole_work_s)
        if not all(0 <= seconds < 1e9 for seconds in times_s):
            raise ValueError("out of range")
        if not all(1e-3 <= rate < 1e18 for rate in self.rates.values()):
            raise ValueError("out of range")


class InHistory(Packed, frozen=True, tag="history"):
    """The sender's `status` in the sliced exchange (`learner.slices`).

    `blocked` has the live members that its owner has blocked, and `unlinked` is as in
    `Conditions`. Both have the beginnings of ids.
    """

    run: str
    status: Status = OUTSIDE
    blocked: Annotated[tuple[Name, ...], msgspec.Meta(max_length=MAX_MEMBERS)] = ()
    unlinked: Annotated[tuple[Name, ...], msgspec.Meta(max_length=MAX_MEMBERS)] = ()

    def __post_init__(self) -> None:
        _check_round(self.run, 0)


# The default of `Have.share`: both peers move halfway, to the mean of their models.
HALF = 0.5


class Have(Packed, frozen=True, tag="have"):
    """The sender has received the complete message of round `round` in a background exchange, for
    which no round waits (`exchange.edges`).

    - `over`: if true, the note means instead that the exchange has ended without a result.
    - `share`: each peer moves its model by a fraction of the difference of the two messages. This
      is the largest fraction that the sender accepts.
    """

    run: str
    round: int
    over: bool = False
    share: float = HALF

    def __post_init__(self) -> None:
        _check_round(self.run, self.round)
        if not 0 <= self.share <= 1:  # also refuses NaN
            raise ValueError("out of range")


class MergeStep(Packed, frozen=True, tag="merge"):
    """Announces that the sender's model for exchange number `step` of the merge
    (`daemon.job.merging`) can be fetched.

    - `sketch`: a few numbers computed from the model, by which the receiver checks whether its own
      model differs.
    - `records`: in a job that weights peers by their records, the sender's weight in this step.
      With a robust rule, it has the meaning of `Announce.around`.
    - `digest`: a hash of the model's exact bits, or ''.
    """

    run: str
    step: int
    sketch: Annotated[tuple[float, ...], msgspec.Meta(max_length=8)]
    records: float = 0.0
    digest: Annotated[str, msgspec.Meta(max_length=64)] = ""

    def __post_init__(self) -> None:
        _check_round(self.run, self.step)
        _check_records(self.records)
        if not all(map(math.isfinite, self.sketch)):
            raise ValueError("not a finite number")


class Fetched(Packed, frozen=True, tag="fetched"):
    """The sender has the receiver's model for exchange number `step` of the merge."""

    run: str
    step: int

    def __post_init__(self) -> None:
        _check_round(self.run, self.step)


class Shared(Packed, frozen=True, tag="shared"):
    """The sender's metrics, if its owner shares them with neighbours (`share.metrics`): its
    accuracy on held-out data (a fraction) and its training loss, None if not known."""

    run: str
    accuracy: float | None
    loss: float | None

    def __post_init__(self) -> None:
        _check_round(self.run, 0)
        if not all(value is None or math.isfinite(value) for value in (self.accuracy, self.loss)):
            raise ValueError("not a finite number")


class Notice(Packed, frozen=True, tag="notice"):
    """A notice on a topic of `daemon.job.state.topics`, which neighbours pass on. `run` is the run
    that it concerns, '' for none."""

    peer: str
    topic: str
    run: str
    text: str
    proof: Proof
    job_signature: bytes = b""

    def __post_init__(self) -> None:
        _check_round(self.run, 0)
        if max(len(self.peer), len(self.topic)) > 128 or len(self.text) > MAX_NOTICE:
            raise ValueError("text too long")
        if len(self.job_signature) not in (0, SIGNATURE_BYTES):
            raise ValueError("signature of the wrong form")

    @property
    def is_unbound(self) -> bool:
        """Whether it is signed, but not for one job, so that it may be a copy from another job."""
        return bool(self.proof.signature) and not self.job_signature

    @property
    def rank(self) -> tuple[int, str, str, bool]:
        """A key by which the later of two notices is the greater."""
        return self.proof.at, self.peer, self.text, not self.is_unbound

    @property
    def key(self) -> tuple[str, str]:
        """The member and the topic. A newer notice with the same key replaces this one."""
        return self.peer, self.topic


# `daemon.job.posting.notice_transfer` explains the next three messages.
NOTICE_ID_BYTES = 20
CHAIN_ID_BYTES = 8  # the end of a notice's id
MAX_OFFERED = 128  # more signed notices than fit into one `NoticePage`
# The values of a byte in `NoticeRequest.wishes`.
SKIP, WITHOUT_CHAIN, WITH_CHAIN = range(3)


class NoticeOffer(Packed, frozen=True, tag="notices"):
    """The ids of notices that the sender can pass on, one after the other."""

    ids: bytes

    def __post_init__(self) -> None:
        count, rest = divmod(len(self.ids), NOTICE_ID_BYTES)
        if rest or not 0 < count <= MAX_OFFERED:
            raise ValueError("ids of the wrong form")

    def split(self) -> list[bytes]:
        starts = range(0, len(self.ids), NOTICE_ID_BYTES)
        return [self.ids[start : start + NOTICE_ID_BYTES] for start in starts]


class NoticeRequest(Packed, frozen=True, tag="notices?"):
    """The answer to a `NoticeOffer`. `offer` is the CRC-32 of the offered ids. `wishes` has one
    byte for each id: SKIP, or whether to send the notice with or without its certificate chain.
    """

    offer: int
    wishes: Annotated[bytes, msgspec.Meta(max_length=MAX_OFFERED)]

    def __post_init__(self) -> None:
        if max(self.wishes, default=SKIP) > WITH_CHAIN:
            raise ValueError("unknown wish")


class NoticePage(Packed, frozen=True, tag="notices!"):
    """The answer to a `NoticeRequest`: a batch of the requested notices.

    `offer` identifies the offer, as in the request. Each notice has the position that its id has in
    the offer; None stands for a notice that is not sent.
    """

    offer: int
    notices: Annotated[tuple[Notice | None, ...], msgspec.Meta(max_length=MAX_OFFERED)]


class InJob(Packed, frozen=True, tag="in"):
    """An envelope for a note about an added job. `job` is that job's id, and `body` is the encoded
    note.
    """

    job: str
    body: bytes

    def __post_init__(self) -> None:
        if re.fullmatch("[0-9a-f]{16}", self.job) is None:
            raise ValueError("job id of the wrong form")


Note = (
    JobState
    | JobRequest
    | JobOffer
    | TrainState
    | Announce
    | Passed
    | Receipt
    | Conditions
    | InHistory
    | Have
    | Shared
    | Notice
    | MergeStep
    | Fetched
    | InJob
    | GroupTerms
    | SumState
    | NoticeOffer
    | NoticeRequest
    | NoticePage
)

NOTES = Codec(Note | AverageNote, max_bytes=MAX_NOTE_BYTES)


def _check_round(run: str, number: int) -> None:
    if not 0 <= number < 2**53 or len(run) > 128:
        raise ValueError("out of range")


def _check_records(records: float) -> None:
    if not 0 <= records < 2**64:  # also refuses NaN
        raise ValueError("out of range")


def _check_job(version: int, digest: str) -> None:
    if not 0 <= version <= MAX_VERSION or len(digest) > 64:
        raise ValueError("job version or digest out of range")
