"""Which sites have signed the same answer, and what the check of a file notices."""

import json
import random

import msgspec
import pytest

from daemon.job.provenance.sealing import NotVerified
from daemon.job.provenance.statements import NOTICE, Signed
from daemon.job.state.topics import TOTALS
from gossipd_study.report.signatures import who_signed
from gossipd_study.totals.group import SiteState
from gossipd_study.totals.signatures import Proof, fingerprint_of, signatures_of, verify_answer
from overlay.membership.signatures import MemberSigner
from tests.overlay.authorities import Authority

ANSWER = {"sites": ["A", "B", "C", "Old"], "records": 90, "ratio": 1.25, "notes": ["few events"]}


@pytest.fixture
def results(tmp_path):
    authority = Authority(tmp_path)
    signed = {}
    for site, ratio in {"A": 1.25, "B": 1.25 + 1e-13, "C": 1.25001}.items():
        member = authority.member()
        state = SiteState(answer=fingerprint_of(ANSWER | {"ratio": ratio}, site))
        text = msgspec.json.encode(state).decode()
        signer = MemberSigner(member.key, member.chain, authority.certificate)
        chain, signature = signer.word(NOTICE, (member.peer_id, TOTALS.name, "1-a", text, 5))
        signed[site] = Signed(member.peer_id, text, 5, chain, signature)
    signatures = signatures_of(ANSWER, Proof(authority.certificate, signed))
    return ANSWER | {"run": "1-a", "evaluation": None, "signatures": signatures}


def test_a_file_says_who_signed_the_same_a_different_or_no_answer(results):
    text = who_signed(verify_answer(json.dumps(results).encode()))
    assert "signed by A, B." in text
    assert "different at C." in text
    assert "No signature has arrived from Old." in text


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("1.25", "1.2500000001"),
        ("few events", "all is well"),
        ("1-a", "2-a"),
        ('"different": ["C"]', '"different": []'),
        ('"B": {', '"Old": {'),
        ('"at": 5', '"at": 6'),
        ('"proof"', '"other"'),
        ('"signatures"', '"other"'),
        ("}", ""),
    ],
)
def test_a_changed_file_is_not_verified(results, before, after):
    with pytest.raises(NotVerified):
        verify_answer(json.dumps(results).replace(before, after).encode())


@pytest.mark.parametrize("seed", range(5))
def test_errors_in_the_last_digits_of_many_figures_make_no_difference(seed):
    rng = random.Random(seed)
    here = [0.0, 0.5, 1.0] + [rng.gauss(0, 1) * 10 ** rng.randint(-20, 9) for _ in range(2000)]
    there = [value * rng.gauss(1, 1e-11) + rng.gauss(0, 1e-17) for value in here]
    assert set(fingerprint_of({"x": here}).rounded) & set(fingerprint_of({"x": there}).rounded)
