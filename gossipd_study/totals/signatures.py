"""What each site signs of a study's answer, and which sites have signed the same one.

All sites compute the answer from the same totals, but their floats may differ in the last digits.
So a site signs a `Fingerprint`: the hash of its exact answer, and hashes of its rounded figures.
Two close numbers can still round apart, so the figures are rounded on several shifted grids.
Answers are the same if they agree on one grid, and then no figure differs by more than a step.

The fingerprint is in the notice with which a site ends its totals (`gossipd_study.totals.group`).
A site that has ended its totals with 0.3.0 has signed none.
"""

from __future__ import annotations

import hashlib
import json
import math
from collections.abc import Mapping
from typing import Annotated, Any

import msgspec

from daemon.job.provenance.sealing import CHANGED, UNSIGNED, NotVerified, author_of
from daemon.job.provenance.statements import NOTICE, ShortText, Signed
from daemon.job.state.topics import TOTALS
from gossipd.api.study import AnswerSignatures
from gossipd_study.answer.stored import PAGE_WORDING
from overlay.identity.certificates import BadCertificate, authority_key
from overlay.identity.ids import id_of_key

# A grid's relative step: finer than a report prints, and far above the errors of float64.
STEP = 1e-6
# Below this size the step is absolute (1e-12), because a figure that should be 0 is all error.
SMALL = 1e-6
# With 10,000 figures that differ by 1e-12, one grid in a hundred separates two equal answers.
GRIDS = 8
# The keys of job.results and of a stored answer that are no part of the answer.
UNSIGNED_KEYS = (
    "state",
    "reason",
    "waits_for",
    "run",
    "in_short",
    "other_trainers",
    "signatures",
    PAGE_WORDING,
)
# Releases word these differently, so only the exact hash covers them.
WORDED_KEYS = ("notes",)

NO_SIGNATURES = (
    "it has no signed answer. A site with gossipd 0.4.0 or later can write one when the study is"
    " done: gossipctl results --json"
)


class Fingerprint(msgspec.Struct, frozen=True):
    """The hashes of the answer at one `site`: the `exact` one, and one for each grid."""

    site: ShortText
    exact: ShortText
    rounded: Annotated[tuple[ShortText, ...], msgspec.Meta(max_length=GRIDS)]


class _Ending(msgspec.Struct, frozen=True):
    """The part of a site's notice that matters here."""

    answer: Fingerprint


class Proof(msgspec.Struct, frozen=True):
    """The notices by site, and the network's certificate, with which to check them."""

    authority: bytes = b""
    signed: dict[str, Signed] = {}


def fingerprint_of(answer: Mapping[str, Any], site: str = "") -> Fingerprint:
    """Hash a stored answer, or a result of job.results."""
    content = _content(answer)
    figures = {key: value for key, value in content.items() if key not in WORDED_KEYS}
    # No grid has a border at 0.
    rounded = [_sha256(_on_grid(figures, (grid + 0.5) / GRIDS)) for grid in range(GRIDS)]
    return Fingerprint(site, _sha256(content), tuple(rounded))


def signatures_of(answer: Mapping[str, Any], proof: Proof) -> AnswerSignatures:
    """Sort an answer's sites into those that signed the `same`, a `different` or no answer."""
    own = fingerprint_of(answer)
    sites: AnswerSignatures = {
        "same": [],
        "different": [],
        "missing": [],
        "proof": json.loads(msgspec.json.encode(proof)),
    }
    for site in answer["sites"]:
        if site not in proof.signed:
            sites["missing"].append(site)
        elif set(own.rounded) & set(_fingerprint_in(proof.signed[site]).rounded):
            sites["same"].append(site)
        else:
            sites["different"].append(site)
    return sites


def verify_answer(text: bytes) -> dict[str, Any]:
    """Check the JSON of job.results. Raises NotVerified.

    Returns its `network`, `run` and `signatures`, and the sites whose names are `uncertified`."""
    try:
        answer = json.loads(text)
        if not answer.get("signatures") or not answer["signatures"]["proof"]["signed"]:
            raise NotVerified(NO_SIGNATURES)
        proof = msgspec.convert(answer["signatures"]["proof"], Proof)
        if not proof.authority:
            raise NotVerified(UNSIGNED)
        uncertified = _check_signatures(proof, answer["run"])
        signed_hashes = [_fingerprint_in(signed).exact for signed in proof.signed.values()]
        signatures = signatures_of(answer, proof)
        if _sha256(_content(answer)) not in signed_hashes or signatures != answer["signatures"]:
            raise NotVerified(CHANGED)
        return {
            "network": id_of_key(authority_key(proof.authority)),
            "run": answer["run"],
            "signatures": signatures,
            "uncertified": uncertified,
        }
    except (BadCertificate, ValueError, KeyError, TypeError, OverflowError, RecursionError):
        raise NotVerified(f"it is no valid answer, so {CHANGED}") from None


def _check_signatures(proof: Proof, run: str) -> list[str]:
    """Check each notice, and return the sites whose names no issuer has certified.

    Raises NotVerified, BadCertificate or ValueError."""
    if len({signed.peer for signed in proof.signed.values()}) < len(proof.signed):
        raise NotVerified("one member has signed for two sites")
    uncertified = []
    for site, signed in proof.signed.items():
        words = (signed.peer, TOTALS.name, run, signed.text, signed.at)
        member = author_of(proof.authority, signed.chain, signed.signature, NOTICE, words)
        is_its_site = member.site in ("", site) and _fingerprint_in(signed).site == site
        if member.peer_id != signed.peer or not is_its_site:
            raise NotVerified("an answer in it is signed in the name of another site")
        if not member.site:
            uncertified.append(site)
    return uncertified


def _fingerprint_in(signed: Signed) -> Fingerprint:
    return msgspec.json.decode(signed.text, type=_Ending).answer


def _content(answer: Mapping[str, Any]) -> dict[str, Any]:
    """Return what is signed. job.results adds empty values for what an answer lacks."""
    return {
        key: value
        for key, value in answer.items()
        if key not in UNSIGNED_KEYS and value not in (None, [])
    }


def _on_grid(value: Any, shift: float) -> Any:
    """Replace each float in a JSON value by its step on a grid that is shifted by part of one."""
    if isinstance(value, dict):
        return {key: _on_grid(item, shift) for key, item in value.items()}
    if isinstance(value, list):
        return [_on_grid(item, shift) for item in value]
    if isinstance(value, float) and math.isfinite(value / SMALL):
        # asinh is linear near 0, and a logarithm far from it.
        return [shift, math.floor(math.asinh(value / SMALL) / STEP + shift)]
    return value


def _sha256(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()
