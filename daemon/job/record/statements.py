"""Defines the evidence of who has trained a model. Each site signs a `Statement` about its own part
in a run, and the statements of all sites make the run's `Record`. Reports and exported models show
it; `posting.record_keeper` collects it.

Rules kept here:
- a site is its certified name, or without one a member. Members of one site count as one;
- a site is in the model if it took steps in the run, or in a run that this one continues;
- what a site says of itself is not checked, only that it has said so;
- what could not be recorded is a gap. A record with one may omit sites, but names no wrong one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Annotated

import msgspec

from gossipd.api.record import ModelPart, SignedRecord
from overlay.identity.certificates import Chain, site_of
from overlay.identity.ids import MAX_CHAIN, short

# A statement is signed as a notice (`daemon.job.posting.notices`) on this topic.
NOTICE = "notice"
TOPIC = "statement"
MAX_SIGNED_SITES = 64  # overflow rule: further ones are the gap MANY
OLDER = "older"
IMPORTED = "imported"
MANY = "many"
GAPS = {
    OLDER: "an earlier version of gossipd trained it at some site, and kept no provenance",
    IMPORTED: "a site imported a model from a file",
    MANY: f"it has more than {MAX_SIGNED_SITES} sites",
}

Count = Annotated[int, msgspec.Meta(ge=0, lt=2**53)]
Seconds = Annotated[float, msgspec.Meta(ge=0, lt=2**36)]
Epsilon = Annotated[float, msgspec.Meta(ge=0, lt=2**36)]
Delta = Annotated[float, msgspec.Meta(ge=0, le=1)]
ShortText = Annotated[str, msgspec.Meta(max_length=128)]


class Part(msgspec.Struct, frozen=True, kw_only=True):
    """A site's part in a model. `is_certified`: an issuer has signed its `name`. `records` are
    those that it trained on: None if it does not tell, and a power of two unless `is_exact`. It
    took steps in `rounds` rounds, or in more unless it `has_ended`. `epsilon` and `delta` as in
    `Statement`."""

    name: ShortText
    peer: ShortText
    is_certified: bool = False
    records: Count | None = None
    is_exact: bool = False
    rounds: Count = 0
    has_ended: bool = False
    epsilon: Epsilon | None = None
    delta: Delta = 0.0

    @property
    def key(self) -> str:
        """Identifies the site: two parts of the same site have the same key."""
        return f"site {self.name}" if self.is_certified else self.peer

    def to_json(self) -> ModelPart:
        """Return the part as the control API has it."""
        return {
            "name": self.name,
            "peer": self.peer,
            "is_certified": self.is_certified,
            "records": self.records,
            "is_exact": self.is_exact,
            "rounds": self.rounds,
            "has_ended": self.has_ended,
            "epsilon": self.epsilon,
            "delta": self.delta,
        }


class Statement(msgspec.Struct, frozen=True, kw_only=True):
    """What a member says of its part in a run; later releases may add fields.

    `job_sha256` is of the job's text, `model_sha256` of the member's final model ('' before the
    end). `is_shared`: another member has got its model with these steps or `inherited` parts.
    `seconds` is the sum of its rounds, between the Unix times `began_at` and `ended_at`.
    `data_digest` is an HMAC of its records, whose key stays with it. `members` are the short ids of
    those in its record at the end. `epsilon` bounds what this run and the runs that it continues
    have spent on its records, at `delta`; None unless all their steps are private."""

    name: ShortText = ""
    gossipd: ShortText = ""
    job_sha256: ShortText = ""
    model_sha256: ShortText = ""
    is_shared: bool = False
    records: Count | None = None
    held_out: Count | None = None
    is_exact: bool = False
    data_digest: ShortText = ""
    rounds: Count = 0
    seconds: Seconds = 0.0
    began_at: Seconds = 0.0
    ended_at: Seconds = 0.0
    epsilon: Epsilon | None = None
    delta: Delta = 0.0
    continues: ShortText = ""
    inherited: Annotated[tuple[Part, ...], msgspec.Meta(max_length=MAX_SIGNED_SITES)] = ()
    gaps: Annotated[tuple[ShortText, ...], msgspec.Meta(max_length=8)] = ()
    members: Annotated[tuple[ShortText, ...], msgspec.Meta(max_length=MAX_SIGNED_SITES + 1)] = ()

    @property
    def is_empty(self) -> bool:
        """Whether the statement adds nothing to a record."""
        return not (self.rounds or self.inherited or self.gaps)


class Signed(msgspec.Struct, frozen=True):
    """A statement as its member has signed it: the fields of its notice."""

    peer: ShortText
    text: str
    at: Count
    chain: Annotated[Chain, msgspec.Meta(max_length=MAX_CHAIN)]
    signature: bytes

    def read(self) -> Statement:
        """Decode the statement. Raises msgspec.DecodeError."""
        return msgspec.json.decode(self.text, type=Statement)

    @property
    def part(self) -> Part:
        """The member's own part, with its certified name if it has one."""
        statement = self.read()
        site = site_of(self.chain)
        return Part(
            name=site or statement.name or short(self.peer),
            peer=self.peer,
            is_certified=bool(site),
            records=statement.records,
            is_exact=statement.is_exact,
            rounds=statement.rounds,
            has_ended=bool(statement.model_sha256),
            epsilon=statement.epsilon,
            delta=statement.delta,
        )


def makers(statements: Iterable[Statement], model_sha256: str) -> frozenset[str]:
    """The short ids of the members in a finished model, according to those that ended with it. If
    none did, it is an average of the others' final models. Empty until one has ended."""
    ended = [statement for statement in statements if statement.model_sha256]
    same = [statement for statement in ended if statement.model_sha256 == model_sha256]
    return frozenset(peer for statement in same or ended for peer in statement.members)


@dataclass(frozen=True, slots=True)
class Record:
    """The statements of the sites in a run's model, which has `model_sha256` at its holder ('' if
    the run has not ended there)."""

    run: str
    model_sha256: str = ""
    signed: tuple[Signed, ...] = ()

    @property
    def sites(self) -> list[Part]:
        """The parts of the sites that took steps in this run, sorted by name."""
        in_turn = sorted(
            self.signed, key=lambda signed: (signed.part.has_ended, signed.read().ended_at)
        )
        return added(part for signed in in_turn if (part := signed.part).rounds)

    @property
    def inherited(self) -> list[Part]:
        """The sites' parts in the runs that this one continues. If members report different parts
        for a site, the most complete one counts."""
        parts = [part for signed in self.signed for part in signed.read().inherited]
        parts.sort(key=lambda part: (part.has_ended, part.rounds, part.peer))
        return _by_name({part.key: part for part in parts}.values())

    @property
    def gaps(self) -> list[str]:
        """Why sites may be missing: keys of GAPS, or those of a later release."""
        return sorted({gap for signed in self.signed for gap in signed.read().gaps})

    @property
    def parts(self) -> list[Part]:
        """All sites in the model, with their rounds of all runs."""
        return added([*self.inherited, *self.sites])

    @property
    def epsilon(self) -> float | None:
        """The highest ε of any site in the model; None if that of one is not known."""
        known = [part.epsilon for part in self.parts if part.epsilon is not None]
        return max(known) if known and len(known) == len(self.parts) and not self.gaps else None

    def to_json(self) -> SignedRecord:
        """Return the record for the control API and `gossipctl verify`. docs/results.md explains
        the keys."""
        statements = {signed.peer: signed.read() for signed in self.signed}
        trained = [statement for statement in statements.values() if statement.rounds]
        deltas = [statement.delta for statement in statements.values()] + [
            part.delta for part in self.parts
        ]
        reporters = defaultdict(set)
        for signed in self.signed:
            name = signed.part.name
            for part in statements[signed.peer].inherited:
                reporters[part.key].add(name)
        return {
            "run": self.run,
            "job_sha256": min(
                (statement.job_sha256 for statement in statements.values()), default=""
            ),
            "model_sha256": self.model_sha256,
            "sites": [
                {
                    **part.to_json(),
                    "held_out": statements[part.peer].held_out,
                    "data_digest": statements[part.peer].data_digest,
                    "gossipd": statements[part.peer].gossipd,
                    "model_sha256": statements[part.peer].model_sha256,
                }
                for part in self.sites
            ],
            "continues": sorted({statement.continues for statement in statements.values()} - {""}),
            "inherited": [
                {**part.to_json(), "told_by": sorted(reporters[part.key])}
                for part in self.inherited
            ],
            "epsilon": self.epsilon,
            "delta": max(deltas, default=0.0) or None,
            "began_at": min((statement.began_at for statement in trained), default=None),
            "ended_at": max((statement.ended_at for statement in trained), default=None),
            "seconds": max((statement.seconds for statement in trained), default=0.0),
            "gaps": [GAPS.get(gap, "of a reason that a later version knows") for gap in self.gaps],
        }


def added(parts: Iterable[Part]) -> list[Part]:
    """Add up the parts of each site, which are given in the order of time. The result has the
    rounds of all parts, and the records of the last."""
    sites: dict[str, Part] = {}
    for part in parts:
        before = sites.get(part.key, Part(name="", peer="", has_ended=True))
        rounds = min(before.rounds + part.rounds, 2**53 - 1)
        has_ended = before.has_ended and part.has_ended
        is_same = before.peer == part.peer
        delta = max(before.delta, part.delta) if is_same else min(1.0, before.delta + part.delta)
        sites[part.key] = msgspec.structs.replace(
            part, rounds=rounds, has_ended=has_ended, epsilon=_epsilon(before, part), delta=delta
        )
    return _by_name(sites.values())


def _epsilon(before: Part, part: Part) -> float | None:
    """Combine the ε of two parts of a site. A member's ε includes its earlier runs, but not those
    of another member of its site."""
    if not before.rounds or part.epsilon is None:
        return part.epsilon
    if before.epsilon is None:
        return None
    if before.peer == part.peer:
        return max(before.epsilon, part.epsilon)
    return min(before.epsilon + part.epsilon, 2**35)


def _by_name(parts: Iterable[Part]) -> list[Part]:
    return sorted(parts, key=lambda part: (part.name, part.peer))


def unrecorded(gaps: Sequence[str]) -> bool:
    """Whether members may have trained that the record does not name."""
    return bool({*gaps} - {IMPORTED})
