"""Certificates that are renewed in time, whoever gives them, in virtual time."""

import datetime
import time
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from daemon.identity import renewal
from daemon.identity.credentials import Credentials
from daemon.identity.renewal import NotRenewed, due_at, issuers, keep_certificate, renew, rotate
from daemon.storage.store import StoreFull
from overlay.enrolment.messages import Denied, Unreachable
from overlay.enrolment.protocol import Enrolled
from overlay.enrolment.protocol import renew as renew_at
from overlay.identity import certificates
from overlay.identity.certificates import BACKDATED, Certified, read_chain
from overlay.identity.ids import new_id
from overlay.transport.tls import Tls
from overlay.transport.websocket import Tcp
from overlay.wire.entries import MemberEntry

LIFETIME_S = 90.0
BACK_S = BACKDATED.total_seconds()


class Peer:
    """A node's part in it; `others` are (credentials, address), `answers` what issuers say."""

    def __init__(self, credentials):
        self.credentials = credentials
        self.signer = credentials.signer()
        self.certificate_lock = trio.Lock()
        self.wants_restart = False
        self.revoked = set()
        self.is_revoked = self.revoked.__contains__
        self.reports, self.used, self.order = [], [], []
        self.report = lambda kind, data: self.reports.append((kind, data))
        self.records = [self.record(credentials, "wss://me:1")]
        table = SimpleNamespace(live=lambda: self.records, me=self.records[0])
        self.overlay = SimpleNamespace(
            members=table,
            revoke=self.tell,
            network=Tls(Tcp(), credentials.contexts()),
            ways_to=lambda peer: [
                a for r in self.records if r.peer_id == peer for a in r.addresses
            ],
        )
        self.keeper = SimpleNamespace(remember_revocations=self.remember)
        self.told = []
        self.revocations = []
        self.full = False

    @staticmethod
    def record(credentials, *addresses):
        return MemberEntry(credentials.peer_id, "x", addresses, 1, True, -1, credentials.chain)

    async def remember(self, revocations):
        if self.full:
            raise StoreFull("no space left")
        self.revocations += revocations
        self.order.append("remembered")

    def tell(self, revocation):
        self.told.append(revocation)
        self.order.append("told")

    def use_certificate(self):
        self.used.append(self.credentials.chain)

    def restart(self):
        self.wants_restart = True
        self.order.append("restarted")


@pytest.fixture
def certified(tmp_path):
    """certified(name, role, by=): a peer of one network, with a certificate of LIFETIME_S."""
    made = {}

    def make(name, role="member", *, by="founder"):
        (tmp_path / name).mkdir()
        credentials = made[name] = Credentials(tmp_path / name, lifetime_s=LIFETIME_S)
        if role == "founder":
            credentials.found()
            return Peer(credentials)
        if "founder" not in made:
            make("founder", "founder")
        founder = made["founder"]
        chain = made[by].certify(credentials.key.public_key(), role)
        credentials.take(Enrolled(founder.authority, chain))
        return Peer(credentials)

    make.made = made
    return make


@pytest.fixture
def asked(monkeypatch, certified):
    """The issuers' addresses that were asked; what they answer is in `asked.answers`, and what
    members gave up in `asked.given_up`."""

    class Asked(list):
        def __init__(self):
            super().__init__()
            self.answers, self.given_up = {}, []
            self.role, self.lifetime_s = "member", LIFETIME_S + 1  # of what they give

    asked = Asked()

    async def fake(network, address, *, chain, key, authority, revocation=None):
        await trio.lowlevel.checkpoint()
        asked.append(address)
        if (error := asked.answers.get(address)) is not None:
            raise error
        asked.given_up.append(revocation)
        issuer = certified.made["founder"]
        return issuer.certify(key.public_key(), asked.role, lifetime_s=asked.lifetime_s)

    monkeypatch.setattr(renewal.enrolment, "renew", fake)
    return asked


@pytest.fixture
def wall(monkeypatch, clock):
    """The wall clock goes with the virtual one, from the second in which a test begins."""
    began = time.time()

    def now():
        return began + trio.current_time()

    class Virtual(datetime.datetime):
        @classmethod
        def now(cls, tz=None):
            return cls.fromtimestamp(renewal.time.time(), tz)

    virtual = SimpleNamespace(datetime=Virtual, UTC=datetime.UTC, timedelta=datetime.timedelta)
    monkeypatch.setattr(certificates, "datetime", virtual)
    monkeypatch.setattr(renewal.time, "time", now)
    return clock


@pytest.mark.parametrize(
    ("begins_at", "expires_at", "due"),
    [
        (0, BACK_S + 90, BACK_S + 60),
        (1000, 1000 + BACK_S + 3, 1000 + BACK_S + 2),
        (0, BACK_S + 90 * 86400, BACK_S + 60 * 86400),
        (0, BACK_S, BACK_S),
    ],
)
def test_a_certificate_is_renewed_after_two_thirds_of_its_life(begins_at, expires_at, due):
    found = Certified(new_id(), bytes(32), "member", begins_at, expires_at, ())
    assert due_at(found) == due


# In time.


async def keep_for(peer, seconds):
    with trio.move_on_after(seconds):
        await keep_certificate(peer)


async def test_a_founder_renews_its_own_certificate_at_two_thirds(certified, wall, asked):
    peer = certified("founder", "founder")
    first = peer.credentials.chain
    await keep_for(peer, LIFETIME_S * 2 / 3 - 2)
    assert (peer.used, peer.reports) == ([], [])
    await keep_for(peer, 4)
    assert peer.used[0] == peer.credentials.chain != first
    kind, data = peer.reports[0]
    assert (kind, data) == (
        "certificate.renewed", {"expires_at": peer.credentials.certified.expires_at},
    )  # fmt: skip
    assert asked == []


async def test_a_member_asks_the_issuers_that_are_there(certified, wall, asked):
    peer, founder = certified("m"), Peer(certified.made["founder"])
    peer.records.append(founder.record(founder.credentials, "wss://founder:1", "wss://founder:2"))
    await keep_for(peer, LIFETIME_S * 2 / 3 + 2)
    assert asked[0] == "wss://founder:1"
    assert peer.credentials.certified.peer_id == read_chain(peer.used[0]).peer_id
    assert peer.reports[0][0] == "certificate.renewed"


async def test_what_was_not_renewed_is_said_and_tried_again(certified, wall, asked):
    peer, founder = certified("m"), Peer(certified.made["founder"])
    peer.records.append(founder.record(founder.credentials, "wss://founder:1"))
    asked.answers["wss://founder:1"] = Unreachable("wss://founder:1: no answer in time")
    await keep_for(peer, LIFETIME_S * 2 / 3 + 2)
    assert peer.reports
    assert set(map(str, peer.reports)) == {
        str(("certificate.not_renewed", {"reason": "wss://founder:1: no answer in time"}))
    }
    tries = len(asked)
    await keep_for(peer, 5.5)
    assert 2 <= len(asked) - tries <= 5  # every 1.8 s, a fiftieth of its life
    asked.answers.clear()
    await keep_for(peer, 4)
    assert peer.reports[-1][0] == "certificate.renewed"
    assert len(peer.used) == 1


@pytest.mark.parametrize("nonsense", ["nonsense", "wss://a..b:1"])
async def test_an_issuer_whose_address_is_nonsense_is_passed_over(
    certified, asked, monkeypatch, nonsense
):
    peer, fake = certified("m"), renewal.enrolment.renew

    async def ask(network, address, **what):
        return await (renew_at if address == nonsense else fake)(network, address, **what)

    monkeypatch.setattr(renewal.enrolment, "renew", ask)
    peer.records.append(Peer.record(certified("i", "issuer").credentials, nonsense))
    with pytest.raises(NotRenewed, match=nonsense):
        await renew(peer)
    peer.records.append(Peer.record(certified.made["founder"], "wss://founder:1"))
    await renew(peer)
    assert (asked, len(peer.used)) == (["wss://founder:1"], 1)


@pytest.fixture
def full_disk(monkeypatch):
    """Within `with full_disk():` nothing can be written."""

    def full(descriptor):
        raise OSError(28, "No space left on device")

    @contextmanager
    def fill():
        with monkeypatch.context() as disk:
            disk.setattr("os.fsync", full)
            yield

    return fill


async def test_a_full_disk_is_said_and_ends_nothing(certified, wall, asked, full_disk):
    peer = certified("m")
    peer.records.append(Peer.record(certified.made["founder"], "wss://founder:1"))
    with full_disk():
        await keep_for(peer, LIFETIME_S * 2 / 3 + 2)
    assert (peer.reports[0][0], peer.used) == ("certificate.not_renewed", [])
    assert "No space left" in peer.reports[0][1]["reason"]


async def test_when_a_full_disk_has_room_again_the_certificate_is_renewed(
    certified, wall, asked, full_disk
):
    peer = certified("m")
    peer.records.append(Peer.record(certified.made["founder"], "wss://founder:1"))
    with full_disk():
        await keep_for(peer, LIFETIME_S * 2 / 3 + 2)
    await keep_for(peer, 4)
    assert (peer.reports[-1][0], len(peer.used)) == ("certificate.renewed", 1)


async def test_who_lost_its_issuer_renews_at_once(certified, wall, asked):
    issuer = certified("i", "issuer").credentials
    peer = certified("m", by="i")
    peer.records.append(Peer.record(certified.made["founder"], "wss://founder:1"))
    await keep_for(peer, 5)
    assert asked == []
    peer.revoked.add(issuer.peer_id)
    await keep_for(peer, 5)
    assert (asked, len(peer.used)) == (["wss://founder:1"], 1)
    assert peer.credentials.certified.issuers == ()


async def test_a_certificate_that_is_hardly_valid_is_not_renewed_all_the_time(tmp_path, clock):
    credentials = Credentials(tmp_path, lifetime_s=1e-6)
    credentials.found()
    peer = Peer(credentials)
    await keep_for(peer, 10)
    assert 5 <= len(peer.used) <= 12


async def test_with_no_issuer_around_it_is_said(certified):
    with pytest.raises(NotRenewed, match="no issuer is a member now"):
        await renew(certified("m"))


async def test_what_every_issuer_said_is_told(certified, asked):
    peer = certified("m")
    for name, role in (("i", "issuer"), ("j", "issuer")):
        peer.records.append(Peer.record(certified(name, role).credentials, f"wss://{name}:1"))
    asked.answers = {
        "wss://i:1": Unreachable("wss://i:1: refused"),
        "wss://j:1": Denied("revoked", "this peer was revoked"),
    }
    with pytest.raises(NotRenewed) as caught:
        await renew(peer)
    assert str(caught.value) == "wss://i:1: refused; this peer was revoked"
    del asked.answers["wss://j:1"]
    await renew(peer)
    assert asked == ["wss://i:1", "wss://j:1"] * 2


def test_issuers_are_renewed_by_the_founder_and_members_by_all_of_them(certified):
    issuer, member = certified("i", "issuer"), certified("m")
    founder = certified.made["founder"]
    everybody = [
        Peer.record(founder, "wss://founder:1"),
        Peer.record(issuer.credentials, "wss://i:1"),
        Peer.record(certified("j", "issuer").credentials, "wss://j:1"),
        Peer.record(certified("n").credentials, "wss://n:1"),
        MemberEntry(new_id(), "without a certificate", ("wss://x:1",), 1, True, -1),
    ]
    issuer.records = member.records = everybody
    assert [way for _, way in issuers(issuer.overlay, "issuer")] == ["wss://founder:1"]
    ways = [way for _, way in issuers(member.overlay, "member")]
    assert ways == ["wss://founder:1", "wss://i:1", "wss://j:1"]


# Nothing worse.


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"lifetime_s": LIFETIME_S - 1}, "a certificate that ends no later"),
        ({"role": "member"}, "a certificate of role member, and this peer's is issuer"),
    ],
)
async def test_no_certificate_is_replaced_by_a_worse_one(certified, asked, changes, words):
    peer = certified("i", "issuer")
    peer.records.append(Peer.record(certified.made["founder"], "wss://founder:1"))
    vars(asked).update({"role": "issuer", **changes})
    before = peer.credentials.chain
    with pytest.raises(NotRenewed, match=words):
        await renew(peer)
    assert peer.credentials.chain == before
    vars(asked).update(role="issuer", lifetime_s=LIFETIME_S + 1)
    await renew(peer)
    assert peer.credentials.chain != before


async def test_an_issuer_cannot_take_a_site_away(certified, asked):
    member = certified("m")
    mine, founder = member.credentials, certified.made["founder"]
    mine.renew(founder.certify(mine.key.public_key(), "member", site="Zurich"))
    member.records.append(Peer.record(founder, "wss://founder:1"))
    for change in (renew, rotate):
        with pytest.raises(NotRenewed, match="without the site Zurich"):
            await change(member)
    assert mine.site == "Zurich"


async def test_an_old_id_is_given_up_only_for_a_certificate_as_good(certified, asked):
    peer = certified("i", "issuer")
    peer.records.append(Peer.record(certified.made["founder"], "wss://founder:1"))
    with pytest.raises(NotRenewed, match="role member"):
        await rotate(peer)
    assert (asked.given_up, peer.order) == ([None], [])


async def test_after_the_loss_of_its_issuer_a_shorter_certificate_is_better_than_none(
    certified, asked
):
    issuer = certified("i", "issuer").credentials
    peer = certified("m", by="i")
    peer.records.append(Peer.record(certified.made["founder"], "wss://founder:1"))
    peer.revoked.add(issuer.peer_id)
    asked.lifetime_s = LIFETIME_S / 2
    await renew(peer)
    assert peer.credentials.certified.issuers == ()


@pytest.mark.parametrize("wrong_s", [-100 * 86400.0, 400 * 86400.0])
async def test_a_founder_whose_clock_is_wrong_for_a_while_stays_certified(
    certified, wall, monkeypatch, wrong_s
):
    """And what it has while the clock is behind is still valid when that is set."""
    right = renewal.time.time
    monkeypatch.setattr(renewal.time, "time", lambda: right() - 365 * 86400.0)
    peer = certified("founder", "founder")
    monkeypatch.setattr(renewal.time, "time", right)
    peer.credentials.renew_own()

    def is_certified():
        made = peer.credentials.certified
        return made.begins_at <= renewal.time.time() < made.expires_at

    monkeypatch.setattr(renewal.time, "time", lambda: right() + wrong_s)
    assert not is_certified()
    await keep_for(peer, 5)
    assert is_certified()
    monkeypatch.setattr(renewal.time, "time", right)
    assert is_certified() is (wrong_s < 0)
    await keep_for(peer, 5)
    assert is_certified()


async def test_a_founder_that_starts_in_1970_keeps_its_certificate(certified, wall, monkeypatch):
    peer = certified("founder", "founder")
    before = peer.credentials.chain
    monkeypatch.setattr(renewal.time, "time", lambda: 0.0)
    await keep_for(peer, 100)
    assert peer.credentials.chain == before


# A new key.


async def test_a_founder_changes_its_key_by_itself(certified, asked):
    peer = certified("founder", "founder")
    before = peer.credentials.peer_id
    after = await rotate(peer)
    assert after == peer.credentials.peer_id != before
    assert peer.credentials.certified.role == "founder"
    assert peer.order == ["remembered", "told", "restarted"]
    (out,) = peer.revocations
    assert (out.peer_id, out.reason) == (before, "its owner changed the key")
    assert peer.signer.may_revoke(out)
    assert asked == []


async def test_a_member_is_certified_under_its_new_key_by_its_old_certificate(certified, asked):
    peer, network = certified("m"), certified.made["founder"].network
    peer.records.append(Peer.record(certified.made["founder"], "wss://founder:1"))
    before = peer.credentials.peer_id
    after = await rotate(peer)
    assert after == peer.credentials.peer_id != before
    assert (peer.credentials.network, peer.credentials.certified.role) == (network, "member")
    assert asked == ["wss://founder:1"] * 2
    assert [out.peer_id for out in peer.revocations] == [before]
    assert asked.given_up == [None, *peer.revocations]
    assert peer.signer.may_revoke(peer.revocations[0])


@pytest.mark.parametrize("others", [0, 1])
async def test_a_change_of_key_whose_answer_was_lost_is_repeated_with_the_same_key(
    certified, asked, monkeypatch, others
):
    """The issuer has revoked the old id and refuses it. A second new key would exclude both."""
    peer, before, changes = certified("m"), renewal.enrolment.renew, []
    peer.records.append(Peer.record(certified.made["founder"], "wss://founder:1"))
    if others:
        issuer = certified("issuer", "issuer").credentials
        peer.records.append(Peer.record(issuer, "wss://issuer:1"))

    async def loses_one_answer(network, address, *, revocation, **request):
        if changes and (revocation is None or revocation.successor != changes[0]):
            raise Denied("revoked", "this peer was revoked")
        made = await before(network, address, revocation=revocation, **request)
        if revocation is not None:
            changes.append(revocation.successor)
            if len(changes) == 1:
                raise Unreachable("no answer in time")
        return made

    monkeypatch.setattr(renewal.enrolment, "renew", loses_one_answer)
    if not others:
        with pytest.raises(NotRenewed):
            await rotate(peer)
    assert await rotate(peer) == changes[0] == changes[1]
    assert peer.credentials.next_key is None


async def test_a_renewal_waits_for_a_change_of_key_and_leaves_the_new_one_alone(certified, asked):
    peer = certified("m")
    peer.records.append(Peer.record(certified.made["founder"], "wss://founder:1"))
    async with trio.open_nursery() as nursery, peer.certificate_lock:
        nursery.start_soon(renew, peer)
        await trio.testing.wait_all_tasks_blocked()
        peer.restart()
    assert asked == peer.used == []


async def test_a_key_that_nobody_certifies_is_not_changed_to(certified, asked):
    peer = certified("m")
    before = peer.credentials.peer_id
    with pytest.raises(NotRenewed):
        await rotate(peer)
    assert (peer.credentials.peer_id, peer.order) == (before, [])


async def test_a_full_disk_changes_no_key(certified):
    peer = certified("founder", "founder")
    before, peer.full = peer.credentials.peer_id, True
    with pytest.raises(StoreFull):
        await rotate(peer)
    assert (peer.credentials.peer_id, peer.order) == (before, [])
