"""The messages and errors of enrolment. The module `protocol` describes their order."""

from __future__ import annotations

from typing import Annotated

import msgspec

from overlay.enrolment.tickets import SECRET_BYTES
from overlay.identity.ids import MAX_CHAIN
from overlay.wire.codec import Codec, Packed, Text
from overlay.wire.revocation import Revocation

# Enough for a certificate chain or the authority's certificate.
MAX_ENROL_BYTES = 16 * 1024
# The bytes of a job in one `JobChunk`, leaving room for the message's framing.
JOB_CHUNK_BYTES = MAX_ENROL_BYTES - 64
# The size limit for a job with its columns and its code. It is the largest job that a peer reads.
MAX_PREVIEW_BYTES = 1 << 23
MAX_OTHERS = 20  # the most names in `Shown.others`
MAX_NAME = 128  # characters of a job's name
Name = Annotated[str, msgspec.Meta(max_length=MAX_NAME)]
# The reason in a refusal of the kind "away".
AWAY = "an issuer is not online, and no other member knows this ticket"


class Denied(Exception):
    """The member has refused to issue a certificate, or to show a job.

    Programs may rely on `kind`, which is one of:
    - "unknown", "used", "expired", "revoked": the state of the ticket or certificate;
    - "role": the member may not issue this certificate;
    - "malformed": the request is invalid;
    - "authority": the member belongs to another network;
    - "away": the ticket's issuer is not online;
    - "busy", "job": only for a preview, if the member is busy, or cannot show that job.
    """

    def __init__(self, kind: str, reason: str) -> None:
        super().__init__(reason)
        self.kind = kind


class Unreachable(Exception):
    """No member that can issue a certificate answers now; a later attempt may succeed."""


class IssuerAway(Unreachable):
    """A member of the network answers, but cannot reach the issuer that made the ticket."""


class Authority(Packed, frozen=True, tag="authority"):
    """The certificate of the network's authority (DER): the member's first message."""

    certificate: bytes


class Apply(Packed, frozen=True, tag="apply"):
    """A ticket's holder applies for a certificate, with the ticket's secret and a certificate
    signing request (DER). The answer is `Granted` or `Refused`.
    """

    secret: bytes
    request: bytes

    def __post_init__(self) -> None:
        if len(self.secret) != SECRET_BYTES:
            raise ValueError(f"a secret has {SECRET_BYTES} bytes")

    def __repr__(self) -> str:
        return "Apply(…)"  # keeps the secret out of logs


class Renew(Packed, frozen=True, tag="renew"):
    """A member asks for a new certificate.

    - `chain`: its current chain;
    - `request`: a certificate signing request (DER);
    - `revocation`: if the request is for a new key, the revocation of the old id; else None.
    """

    chain: tuple[bytes, ...]
    request: bytes
    revocation: Revocation | None

    def __post_init__(self) -> None:
        if not 1 <= len(self.chain) <= MAX_CHAIN:
            raise ValueError("a chain has one or two certificates")


class Granted(Packed, frozen=True, tag="granted"):
    """The new certificate's chain (DER)."""

    chain: tuple[bytes, ...]

    def __post_init__(self) -> None:
        if not 1 <= len(self.chain) <= MAX_CHAIN:
            raise ValueError("a chain has one or two certificates")


class Refused(Packed, frozen=True, tag="refused"):
    """The error `Denied` as a message."""

    kind: Text
    reason: Text


class Ask(Packed, frozen=True, tag="ask"):
    """A ticket's holder asks for a preview of the job named `job`. '' stands for the job that a new
    member would train.
    """

    secret: bytes
    job: Name

    def __post_init__(self) -> None:
        if len(self.secret) != SECRET_BYTES:
            raise ValueError(f"a secret has {SECRET_BYTES} bytes")

    def __repr__(self) -> str:
        return "Ask(…)"


class Accepted(Packed, frozen=True, tag="accepted"):
    """Answers `Ask`: the ticket is valid. `Shown` or `Refused` follows, which may take a while."""


class Shown(Packed, frozen=True, tag="shown"):
    """Announces a job, which follows in `JobChunk` messages."""

    size_bytes: int
    others: tuple[Name, ...]  # the network's other jobs

    def __post_init__(self) -> None:
        if not 0 < self.size_bytes <= MAX_PREVIEW_BYTES or len(self.others) > MAX_OTHERS:
            raise ValueError("the job's size or the number of other jobs is out of range")


class JobChunk(Packed, frozen=True, tag="part"):
    """The next bytes of the job."""

    data: Annotated[bytes, msgspec.Meta(min_length=1)]


class Forward(Packed, frozen=True, tag="forward"):
    """Asks the member to forward this connection to an issuer (`overlay.links.forwarding`)."""


class Forwarded(Packed, frozen=True, tag="forwarded"):
    """Confirms `Forward`. All further bytes on the connection are exchanged with an issuer."""


ENROL = Codec(
    Authority
    | Apply
    | Renew
    | Granted
    | Refused
    | Ask
    | Accepted
    | Shown
    | JobChunk
    | Forward
    | Forwarded,
    max_bytes=MAX_ENROL_BYTES,
)


def refusal(error: Denied) -> bytes:
    return ENROL.encode(Refused(error.kind, str(error)[:500]))
