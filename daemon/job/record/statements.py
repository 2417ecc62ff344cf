"""What each site signs about its part in a run, and the record that these statements make.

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
NOTICE, TOPIC = "notice", "statement"
MAX_SIGNED_SITES = 64  # overflow rule: further ones are the gap MANY
OLDER, IMPORTED, MANY = "older", "imported", "many"
GAPS = {
    OLDER: "an earlier version of gossipd trained it at some site, and kept no provenance",
    IMPORTED: "a site imported a model from a file",
    MANY: f"it has more than {MAX_SIGNED_SITES} sites",
}

Count = Annotated[int, msgspec.Meta(ge=0, lt=2**53)]
Seconds = Annotated[float, msgspec.Meta(ge=0, lt=2**36)]
Epsilon = Annotated[float, msgspec.Meta(ge=0, lt=2**36)]
Delta = Annotated[float, msgspec.Meta(ge=0, le=1)]
Word = Annotated[str, msgspec.Meta(max_length=128)]


class Part(msgspec.Struct, frozen=True, kw_only=True):
    """A site's part in a model. `is_certified`: an issuer has signed its `name`. `records` are
    those that it trained on: None if it does not tell, and a power of two unless `is_exact`. It
    took steps in `rounds` rounds, or in more unless it `has_ended`. `epsilon` and `delta` as in
    `Statement`."""

    name: Word
    peer: Word
    is_certified: bool = False
    records: Count | None = None
    is_exact: bool = False
    rounds: Count = 0
    has_ended: bool = False
    epsilon: Epsilon | None = None
    delta: Delta = 0.0

    @property
    def key(self) -> str:
        """What is equal in two parts of the same site."""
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

    name: Word = ""
    gossipd: Word = ""
    job_sha256: Word = ""
    model_sha256: Word = ""
    is_shared: bool = False
    records: Count | None = None
    held_out: Count | None = None
    is_exact: bool = False
    data_digest: Word = ""
    rounds: Count = 0
    seconds: Seconds = 0.0
    began_at: Seconds = 0.0
    ended_at: Seconds = 0.0
    epsilon: Epsilon | None = None
    delta: Delta = 0.0
    continues: Word = ""
    inherited: Annotated[tuple[Part, ...], msgspec.Meta(max_length=MAX_SIGNED_SITES)] = ()
    gaps: Annotated[tuple[Word, ...], msgspec.Meta(max_length=8)] = ()
    members: Annotated[tuple[Word, ...], msgspec.Meta(max_length=MAX_SIGNED_SITES + 1)] = ()

    @property
    def is_empty(self) -> bool:
        """Whether it adds nothing to a record."""
        return not (self.rounds or self.inherited or self.gaps)


class Signed(msgspec.Struct, frozen=True):
    """A statement as its member has signed it: the fields of its notice."""

    peer: Word
    text: str
    at: Count
    chain: Annotated[Chain, msgspec.Meta(max_length=MAX_CHAIN)]
    signature: bytes

    def read(self) -> Statement:
        """Raises msgspec.DecodeError."""
        return msgspec.json.decode(self.text, type=Statement)

    @property
    def part(self) -> Part:
        """The member's own part, with its certified name if it has one."""
        said, site = self.read(), site_of(self.chain)
        return Part(
            name=site or said.name or short(self.peer),
            peer=self.peer,
            is_certified=bool(site),
            records=said.records,
            is_exact=said.is_exact,
            rounds=said.rounds,
            has_ended=bool(said.model_sha256),
            epsilon=said.epsilon,
            delta=said.delta,
        )


def makers(statements: Iterable[Statement], model_sha256: str) -> frozenset[str]:
    """The short ids of the members in a finished model, according to those that ended with it. If
    none did, it is an average of the others' final models. Empty until one has ended."""
    ended = [one for one in statements if one.model_sha256]
    same = [one for one in ended if one.model_sha256 == model_sha256]
    return frozenset(peer for one in same or ended for peer in one.members)


@dataclass(frozen=True, slots=True)
class Record:
    """The statements of the sites in a run's model, which has `model_sha256` at its holder ('' if
    the run has not ended there)."""

    run: str
    model_sha256: str = ""
    signed: tuple[Signed, ...] = ()

    @property
    def sites(self) -> list[Part]:
        """Those that took steps in this run, by name."""
        in_turn = sorted(self.signed, key=lambda one: (one.part.has_ended, one.read().ended_at))
        return added(part for one in in_turn if (part := one.part).rounds)

    @property
    def inherited(self) -> list[Part]:
        """Those of the runs that this one continues, as the best informed member knows each."""
        told = [part for one in self.signed for part in one.read().inherited]
        told.sort(key=lambda part: (part.has_ended, part.rounds, part.peer))
        return _by_name({part.key: part for part in told}.values())

    @property
    def gaps(self) -> list[str]:
        """Why sites may be missing: keys of GAPS, or those of a later release."""
        return sorted({gap for one in self.signed for gap in one.read().gaps})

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
        """For the control API and `gossipctl verify`; docs/results.md explains the keys."""
        said = {one.peer: one.read() for one in self.signed}
        trained = [one for one in said.values() if one.rounds]
        deltas = [one.delta for one in said.values()] + [part.delta for part in self.parts]
        told_by = defaultdict(set)
        for one in self.signed:
            name = one.part.name
            for part in said[one.peer].inherited:
                told_by[part.key].add(name)
        return {
            "run": self.run,
            "job_sha256": min((one.job_sha256 for one in said.values()), default=""),
            "model_sha256": self.model_sha256,
            "sites": [
                {
                    **part.to_json(),
                    "held_out": said[part.peer].held_out,
                    "data_digest": said[part.peer].data_digest,
                    "gossipd": said[part.peer].gossipd,
                    "model_sha256": said[part.peer].model_sha256,
                }
                for part in self.sites
            ],
            "continues": sorted({one.continues for one in said.values()} - {""}),
            "inherited": [
                {**part.to_json(), "told_by": sorted(told_by[part.key])} for part in self.inherited
            ],
            "epsilon": self.epsilon,
            "delta": max(deltas, default=0.0) or None,
            "began_at": min((one.began_at for one in trained), default=None),
            "ended_at": max((one.ended_at for one in trained), default=None),
            "seconds": max((one.seconds for one in trained), default=0.0),
            "gaps": [GAPS.get(gap, "of a reason that a later version knows") for gap in self.gaps],
        }


def added(parts: Iterable[Part]) -> list[Part]:
    """One part for each site, from its parts in the order of time: the rounds of all, and the
    records of the last."""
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
    """A member's ε includes its earlier runs, but not those of another member of its site."""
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
