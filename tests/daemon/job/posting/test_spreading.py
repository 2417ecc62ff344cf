"""Spreading the network's job at one peer, with real certificates and a store on disk."""

from types import SimpleNamespace

import pytest

from daemon.events import EventLog
from daemon.job.posting.attachments import Attachments, DownloadLocks
from daemon.job.posting.authors import Authors
from daemon.job.posting.board import JobBoard
from daemon.job.posting.posted_job import digest_of
from daemon.job.posting.spreading import JobSpreader
from daemon.job.state.local_peer import LocalPeer, ReservedSteps
from daemon.job.state.messages import NOTES, JobOffer, JobRequest, JobState
from daemon.storage.sent import SentLog
from daemon.storage.store import Store
from learner.job.settings import Gossip, Job, Training
from overlay.membership.revocations import Revocations
from overlay.membership.signatures import MemberSigner, seal
from overlay.wire.messages import PROTOCOL_VERSION
from tests.overlay.authorities import Authority

JOBS = [Job(name=f"job {i}", seed=i) for i in range(3)]


class SpreadingPeer:
    """A peer with a JobSpreader; `said` are the messages to its neighbours."""

    def __init__(self, folder, authority, member, neighbours=()):
        self.authority, self.folder = authority, folder
        self.said, self.posted, self.events = [], [], EventLog()
        self.out = Revocations()
        self.neighbours = list(neighbours)
        self.store = Store(folder / "state.db")
        self.start(member)

    def start(self, member):
        """Start or restart the peer with a member's key."""
        table = SimpleNamespace(revocations=self.out)
        self.overlay = SimpleNamespace(
            my_id=member.peer_id,
            signer=MemberSigner(member.key, member.chain, self.authority.certificate),
            members=table,
            links=dict.fromkeys(self.neighbours),
            version_of=lambda peer: PROTOCOL_VERSION,
            send_note=lambda peer, body: self.said.append((peer, NOTES.decode(body))),
        )
        local = LocalPeer(
            self.overlay, self.store, self.events, SentLog(None, None), ReservedSteps()
        )
        self.jobs = JobSpreader(
            local,
            JobBoard(()),
            Authors("issuer", self.overlay),
            lambda: self.posted.append(self.jobs.board.posted.run),
            Attachments(local, self.folder, DownloadLocks()),
        )

    def revoke(self, member):
        """The authority revokes a member."""
        revocation = self.overlay.signer.revocation(member.peer_id, "out")
        self.out.add(seal(revocation, self.authority.key, self.authority.network, chain=()))
        self.jobs.check_author()

    def reported(self, kind):
        return [event.data for event in self.events.since(0, prefix=kind)]


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path / "authority")


@pytest.fixture
def make_peer(authority, tmp_path):
    """A peer with a neighbour "n": make_peer(name, role)."""
    peers = []

    def make(name, role="member", **more):
        folder = tmp_path / name
        folder.mkdir()
        peer = SpreadingPeer(folder, authority, authority.member(role), ["n"])
        peer.me = peer.overlay.my_id
        peers.append(peer)
        return peer

    yield make
    for peer in peers:
        peer.store.close()


async def offer_of(make_peer, authority, number, member, version=1):
    """A job that `member` submits."""
    peer = make_peer(f"author {number}")
    peer.start(member)
    for _ in range(version):
        posted = await peer.jobs.submit(JOBS[number])
    return posted.offer


async def test_a_job_spreads_with_its_authors_signature(make_peer, authority):
    offer = await offer_of(make_peer, authority, 0, authority.member("issuer"))
    peer = make_peer("reader")
    peer.jobs.on_note("x", offer)
    assert peer.posted == [f"1-{digest_of(JOBS[0].to_json())}"]
    assert peer.said == [("n", offer)]
    peer.jobs.on_note("n", JobRequest())
    assert peer.said[-1] == ("n", offer)


async def test_a_revoked_authors_job_stays_until_any_other_job_arrives(make_peer, authority):
    bad, good = authority.member("issuer"), authority.member("issuer")
    peer = make_peer("reader")
    peer.jobs.on_note("x", await offer_of(make_peer, authority, 0, bad, version=3))
    peer.said.clear()
    peer.revoke(bad)
    assert peer.said == [("n", JobRequest())]
    assert peer.jobs.board.posted.job == JOBS[0]
    peer.jobs.on_linked("n")
    peer.jobs.on_note("n", JobRequest())
    assert peer.said[1:] == [("n", JobState(0, ""))]  # it is no longer offered
    offer = await offer_of(make_peer, authority, 1, good)
    peer.jobs.on_note("n", JobState(1, digest_of(JOBS[1].to_json())))
    assert peer.said[-1] == ("n", JobRequest())
    peer.jobs.on_note("n", offer)
    assert peer.jobs.board.posted.run == f"1-{digest_of(JOBS[1].to_json())}"
    # The old job does not return.
    peer.jobs.on_note("x", await offer_of(make_peer, authority, 2, bad, version=5))
    assert peer.jobs.board.posted.run == f"1-{digest_of(JOBS[1].to_json())}"
    assert "was revoked" in peer.reported("job.unauthorised")[0]["reason"]


async def test_after_a_key_change_the_author_signs_its_job_again_and_the_run_continues(
    make_peer, authority
):
    author, reader = make_peer("author", "issuer"), make_peer("reader")
    posted = await author.jobs.submit(JOBS[0])
    reader.jobs.on_note("n", posted.offer)
    old = author.overlay.signer
    successor = authority.member("issuer")
    for peer in (author, reader):
        peer.out.add(old.revocation(author.me, "new key"))
    reader.jobs.check_author()
    author.start(successor)
    await author.jobs.restore()
    assert author.jobs.board.posted.run == posted.run
    assert author.jobs.board.posted.proof.chain == successor.chain

    reader.jobs.on_note("n", JobState(*author.jobs.board.rank))
    assert reader.said[-1] == ("n", JobRequest())
    reader.jobs.on_note("n", author.jobs.board.posted.offer)
    assert reader.jobs.board.posted.proof.chain == successor.chain
    assert reader.posted == [posted.run]  # the run was not restarted
    reader.start(authority.member())
    await reader.jobs.restore()
    assert reader.jobs.board.posted.offer == author.jobs.board.posted.offer


async def test_a_former_issuer_with_a_new_key_reports_that_its_job_is_no_longer_accepted(
    make_peer, authority
):
    author = make_peer("author", "issuer")
    posted = await author.jobs.submit(JOBS[0])
    author.out.add(author.overlay.signer.revocation(author.me, "new key"))
    author.start(authority.member())
    await author.jobs.restore()
    author.jobs.on_linked("n")
    assert author.jobs.board.posted.run == posted.run
    assert author.said[-1] == ("n", JobState(0, ""))
    assert "is a plain member" in author.reported("job.unauthorised")[0]["reason"]


async def test_changing_the_accepted_roles_requests_the_neighbours_jobs(make_peer, authority):
    member = authority.member()
    peer = make_peer("reader")
    author = make_peer("author")
    author.start(member)
    author.jobs.allow((), "member")
    offer = (await author.jobs.submit(JOBS[0])).offer
    assert isinstance(offer, JobOffer)
    peer.jobs.on_note("n", offer)
    assert peer.jobs.board.posted is None
    peer.jobs.allow((), "member")
    assert peer.said == [("n", JobRequest())]
    peer.jobs.on_note("n", offer)
    assert peer.jobs.board.posted.job == JOBS[0]
    peer.jobs.allow((), "issuer")
    assert peer.jobs.board.is_void
    peer.jobs.allow((), "member")
    assert not peer.jobs.board.is_void


@pytest.mark.parametrize(
    ("speed", "wire", "reason"),
    [(None, "int8", "not known yet"), (100_000.0, "sparse", "10 s over the slowest line")],
)
async def test_a_new_job_gets_a_wire_format_that_suits_the_line(make_peer, speed, wire, reason):
    peer = make_peer("author", "issuer")
    job = Job(gossip=Gossip(wire="auto"), training=Training(local_steps=20))
    await peer.jobs.submit(Job())
    peer.overlay.links = {"b": SimpleNamespace(speeds=SimpleNamespace(sent=speed))}
    peer.jobs._local.progress.model.size_bytes = 1_000_000
    choice = peer.jobs.wire_for(job)
    assert choice.wire == wire
    assert reason in choice.reason
