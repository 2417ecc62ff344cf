"""Permission to submit jobs, with real certificates."""

import time
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from daemon.job.posting.authors import Authors, MayNotSubmit
from daemon.job.state.messages import JobOffer, Proof
from overlay.membership.revocations import Revocations
from overlay.membership.signatures import MemberSigner, NoSigner
from tests.overlay.authorities import Authority

TEXT = '{"name": "a job"}'


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path)


@pytest.fixture
def make(authority):
    """make(member, least): a member's Authors. `make.out` are the revocations that it knows."""

    def authors(member, least="issuer", clock=time.time, job=""):
        signer = MemberSigner(member.key, member.chain, authority.certificate, clock=clock)
        table = SimpleNamespace(revocations=authors.out)
        overlay = SimpleNamespace(signer=signer, members=table)
        return Authors(least, overlay, job)

    authors.out = Revocations()
    return authors


def offer_of(authors, version=3):
    return JobOffer(version, TEXT, authors.sign(version, TEXT))


@pytest.mark.parametrize(
    ("least", "taken"),
    [
        ("founder", ["founder"]),
        ("issuer", ["founder", "issuer"]),
        ("member", ["founder", "issuer", "member"]),
    ],
)
def test_jobs_are_accepted_from_the_configured_role_and_higher_ones(authority, make, least, taken):
    reader = make(authority.member(), least)
    for role in ("founder", "issuer", "member"):
        offer = offer_of(make(authority.member(role), "member"))
        objection = reader.objection(offer)
        assert (objection == "") is (role in taken), objection
        if objection:
            assert f"is a plain {role}" in objection
            assert "learner.jobs_from" in objection


def test_a_job_is_valid_only_in_the_place_for_which_it_was_signed(authority, make):
    """Otherwise any member could replace one job of the network by another one."""
    issuer, reader, jobs = authority.member("issuer"), authority.member(), ("", "one", "other")
    for signed_for in jobs:
        offer = offer_of(make(issuer, job=signed_for))
        assert [job for job in jobs if not make(reader, job=job).objection(offer)] == [signed_for]


def test_the_lowest_role_can_be_changed(authority, make):
    reader, offer = make(authority.member()), offer_of(make(authority.member(), "member"))
    assert reader.objection(offer) != ""
    reader.take_from("member")
    assert reader.objection(offer) == ""


def test_submitting_without_permission_is_refused(authority, make):
    with pytest.raises(MayNotSubmit, match="jobs are taken from founder or issuer here"):
        make(authority.member("member")).sign(1, TEXT)


@pytest.mark.parametrize(
    "changes", [{"version": 4}, {"text": '{"name": "another"}'}, {"proof": Proof()}]
)
def test_a_changed_job_has_an_invalid_signature(authority, make, changes):
    offer = offer_of(make(authority.member("issuer")))
    reader = make(authority.member())
    assert reader.objection(offer) == ""
    assert reader.objection(replace(offer, **changes)) != ""


def test_a_changed_time_or_another_certificate_is_invalid(authority, make):
    issuer, other = authority.member("issuer"), authority.member("issuer")
    offer = offer_of(make(issuer))
    reader = make(authority.member())
    for changes in ({"at": offer.proof.at - 1}, {"chain": other.chain}):
        forged = replace(offer, proof=replace(offer.proof, **changes))
        assert "did not sign this job" in reader.objection(forged)


def test_a_job_of_another_network_is_refused(authority, make, tmp_path):
    other = Authority(tmp_path / "other")
    issuer = other.member("issuer")
    signer = MemberSigner(issuer.key, issuer.chain, other.certificate)
    chain, signature = signer.word("job", (3, TEXT, 5))
    offer = JobOffer(3, TEXT, Proof(5, chain, signature))
    assert "of this job: " in make(authority.member()).objection(offer)


def test_the_authors_certificate_may_expire_after_signing(authority, make, monkeypatch):
    offer = offer_of(make(authority.member("issuer", lifetime_s=60)))
    late = make(authority.member(), clock=lambda: time.time() + 3600)
    assert late.objection(offer) == ""
    monkeypatch.setattr("daemon.job.posting.authors.time.time", lambda: time.time_ns() / 1e9 + 3600)
    with pytest.raises(MayNotSubmit, match="has expired"):
        make(authority.member("issuer", lifetime_s=60)).sign(3, TEXT)


def test_jobs_of_a_revoked_issuer_are_refused(authority, make):
    issuer, founder = authority.member("issuer"), authority.member("founder")
    offer = offer_of(make(issuer))
    reader = make(authority.member())
    by_founder = MemberSigner(authority.key, founder.chain, authority.certificate)
    make.out.add(replace(by_founder.revocation(issuer.peer_id, "stolen"), chain=()))
    assert "was revoked: submit the job again" in reader.objection(offer)


def test_a_revoked_key_signs_no_valid_jobs_whatever_their_time(authority, make):
    issuer = authority.member("issuer")
    old = MemberSigner(issuer.key, issuer.chain, authority.certificate)
    make.out.add(old.revocation(issuer.peer_id, "new key"))
    at = int(time.time()) - 100
    chain, signature = old.word("job", (3, TEXT, at))
    reader = make(authority.member())
    assert "was revoked" in reader.objection(JobOffer(3, TEXT, Proof(at, chain, signature)))


def test_with_plain_links_every_job_is_accepted():
    overlay = SimpleNamespace(signer=NoSigner("a" * 52))
    authors = Authors("founder", overlay)
    assert authors.sign(1, TEXT).signature == b""
    assert authors.objection(JobOffer(1, TEXT, Proof())) == ""
    for proof in (Proof(0, (b"no certificate",)), Proof(0, (), bytes(64))):
        assert authors.objection(JobOffer(1, TEXT, proof)) != ""
