"""The evidence of who has trained a model: each site's `Statement`, and the run's `Provenance`.

`daemon.job.posting.provenance_keeper` collects it. Reports and exported models show it.

Rules kept here:
- a site is identified by the name in its member's certificate. If the certificate has no such name,
  the member counts as a site of its own. Several members of one site count as one site;
- a site is in the model if it took steps in the run, or in a run that this run continues;
- only a statement's signature is checked, and not whether its content is true;
- a provenance with a gap may omit sites, but it never names a site that has not contributed.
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

# A statement is signed like any notice (`daemon.job.posting.notices`).
# These are the purpose and the topic that the signature covers.
NOTICE = "notice"
TOPIC = "statement"
# The maximum number of sites in a provenance. Overflow rule: with more, it gets the gap MANY.
MAX_SIGNED_SITES = 64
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


class Contributor(msgspec.Struct, frozen=True, kw_only=True):
    """One site's contribution to a model, also called its *part*.

    - `peer`: the id of the site's member.
    - `is_certified`: true if `name` comes from the member's certificate.
    - `records`: the number of records that it trained on; None if it does not tell.
    - `is_exact`: false if `records` is rounded to a power of two.
    - `rounds`: the rounds in which it took steps. This is a lower bound until `has_ended` is true.
    - `has_ended`: whether the run has ended at that site.
    - `epsilon`, `delta`: its privacy loss; `epsilon` is None without a guarantee.
    """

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

    - `gossipd`: the member's release.
    - `job_sha256`: the hash of the job's text.
    - `model_sha256`: the hash of the member's final model; '' before the run's end.
    - `is_shared`: whether another member has received a model with this member's steps or inherited
      parts.
    - `records`, `held_out`: its numbers of training and held-out records; None if it does not tell.
    - `is_exact`, `rounds`: as in `Contributor`.
    - `data_digest`: an HMAC of its data. The key stays with the member.
    - `seconds`: the total duration of its rounds.
    - `began_at`, `ended_at`: the Unix times between which it trained.
    - `epsilon`, `delta`: a bound on the privacy loss of its data, in this run and the runs that it
      continues. `epsilon` is None unless all their steps used differential privacy.
    - `continues`: the run whose model this run continues, or ''.
    - `inherited`: the sites' parts in that earlier model.
    - `gaps`: keys of GAPS.
    - `members`: after the end, the short ids of the members in this member's provenance.
    """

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
    inherited: Annotated[tuple[Contributor, ...], msgspec.Meta(max_length=MAX_SIGNED_SITES)] = ()
    gaps: Annotated[tuple[ShortText, ...], msgspec.Meta(max_length=8)] = ()
    members: Annotated[tuple[ShortText, ...], msgspec.Meta(max_length=MAX_SIGNED_SITES + 1)] = ()

    @property
    def is_empty(self) -> bool:
        """Whether the statement adds nothing to a provenance."""
        return not (self.rounds or self.inherited or self.gaps)

    @property
    def is_final(self) -> bool:
        """Whether the run has ended at the member, which then names its final model."""
        return bool(self.model_sha256)


class Signed(msgspec.Struct, frozen=True):
    """A statement with its signature.

    `peer` is the signer's id, `text` the statement as JSON, `at` the Unix time of signing, and
    `chain` the signer's certificate chain.
    """

    peer: ShortText
    text: str
    at: Count
    chain: Annotated[Chain, msgspec.Meta(max_length=MAX_CHAIN)]
    signature: bytes

    def read(self) -> Statement:
        """Decode the statement. Raises msgspec.DecodeError."""
        return msgspec.json.decode(self.text, type=Statement)

    @property
    def part(self) -> Contributor:
        """The member's own contribution, under its certified site name if it has such a name."""
        statement = self.read()
        site = site_of(self.chain)
        return Contributor(
            name=site or statement.name or short(self.peer),
            peer=self.peer,
            is_certified=bool(site),
            records=statement.records,
            is_exact=statement.is_exact,
            rounds=statement.rounds,
            has_ended=statement.is_final,
            epsilon=statement.epsilon,
            delta=statement.delta,
        )


def makers(statements: Iterable[Statement], model_sha256: str) -> frozenset[str]:
    """Return the short ids of the members that contributed to the final model with this hash.

    Each final statement lists the contributors to its author's model (`members`). If no author
    ended with this model, it is taken to be an average of all final models, so all lists count. The
    result is empty until a member has ended.
    """
    ended = [statement for statement in statements if statement.is_final]
    with_same_model = [statement for statement in ended if statement.model_sha256 == model_sha256]
    return frozenset(peer for statement in with_same_model or ended for peer in statement.members)


@dataclass(frozen=True, slots=True)
class Provenance:
    """The statements of all sites in a run's model.

    `model_sha256` is the hash of the final model at the peer that holds this provenance; '' if the
    run has not ended there.
    """

    run: str
    model_sha256: str = ""
    signed: tuple[Signed, ...] = ()

    @property
    def sites(self) -> list[Contributor]:
        """The parts of the sites that took steps in this run itself, sorted by name."""
        # A site has several statements if its member was replaced. A member that has reached the
        # run's end counts as the newest.
        oldest_first = sorted(
            self.signed, key=lambda signed: (signed.part.has_ended, signed.read().ended_at)
        )
        return added(part for signed in oldest_first if (part := signed.part).rounds)

    @property
    def inherited(self) -> list[Contributor]:
        """The sites' parts in the runs that this run continues. If members report different parts
        for a site, the most complete part counts: one that has ended, with the most rounds.
        """
        parts = [part for signed in self.signed for part in signed.read().inherited]
        # In the dict, a site's last part replaces the others.
        parts.sort(key=lambda part: (part.has_ended, part.rounds, part.peer))
        return _by_name({part.key: part for part in parts}.values())

    @property
    def gaps(self) -> list[str]:
        """The gaps of all statements: keys of GAPS, or those of a later release."""
        return sorted({gap for signed in self.signed for gap in signed.read().gaps})

    @property
    def parts(self) -> list[Contributor]:
        """The parts of all sites in the model: `inherited` and `sites` added up."""
        return added([*self.inherited, *self.sites])

    @property
    def epsilon(self) -> float | None:
        """The highest ε of any site in the model; None if one is unknown, or there is a gap."""
        known = [part.epsilon for part in self.parts if part.epsilon is not None]
        return max(known) if known and len(known) == len(self.parts) and not self.gaps else None

    def to_json(self) -> SignedRecord:
        """Return the provenance for the control API and `gossipctl verify`. docs/studies/results.md
        explains the keys."""
        statements = {signed.peer: signed.read() for signed in self.signed}
        trained = [statement for statement in statements.values() if statement.rounds]
        deltas = [statement.delta for statement in statements.values()] + [
            part.delta for part in self.parts
        ]
        # By `Contributor.key`: the names of the sites whose statements list that inherited part.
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


def added(parts: Iterable[Contributor]) -> list[Contributor]:
    """Combine the parts of each site into one part. `parts` must be in the order of time.

    A combined part has the sum of the rounds, and the number of records of the last part.
    """
    sites: dict[str, Contributor] = {}
    for part in parts:
        # A site's first part is combined with an empty part, which changes nothing.
        before = sites.get(part.key, Contributor(name="", peer="", has_ended=True))
        rounds = min(before.rounds + part.rounds, 2**53 - 1)  # the limit of the type `Count`
        has_ended = before.has_ended and part.has_ended
        # δ is combined by the same rule as ε (`_epsilon`).
        is_same_member = before.peer == part.peer
        delta = (
            max(before.delta, part.delta) if is_same_member else min(1.0, before.delta + part.delta)
        )
        sites[part.key] = msgspec.structs.replace(
            part, rounds=rounds, has_ended=has_ended, epsilon=_epsilon(before, part), delta=delta
        )
    return _by_name(sites.values())


def _epsilon(before: Contributor, part: Contributor) -> float | None:
    """Combine the ε of two parts of a site.

    A member's ε already includes its own earlier runs, so two parts of the same member give their
    maximum. Parts of different members are added.
    """
    # None means no guarantee, and makes the result None. But a `before` without rounds has revealed
    # nothing, so it is ignored.
    if not before.rounds or part.epsilon is None:
        return part.epsilon
    if before.epsilon is None:
        return None
    if before.peer == part.peer:
        return max(before.epsilon, part.epsilon)
    # The cap keeps the sum within the range that the type `Epsilon` accepts.
    return min(before.epsilon + part.epsilon, 2**35)


def _by_name(parts: Iterable[Contributor]) -> list[Contributor]:
    return sorted(parts, key=lambda part: (part.name, part.peer))


def unrecorded(gaps: Sequence[str]) -> bool:
    """Whether a provenance with these gaps may omit members that have trained the model.

    IMPORTED does not count, because it refers to a file, and not to a member.
    """
    return bool({*gaps} - {IMPORTED})
