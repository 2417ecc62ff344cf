"""All ways to join a network, and the errors of peers that cannot join."""

import dataclasses
import re
import time

import pytest
import trio

from daemon.config.settings import Config
from daemon.identity import joining
from daemon.identity.credentials import Credentials
from daemon.identity.joining import ISSUER_TIMEOUT_S, CannotJoin, join_network, seeds, take_ticket
from daemon.storage.members import stored_revocations
from daemon.storage.store import Store
from overlay.enrolment.messages import Denied, IssuerAway, Unreachable
from overlay.enrolment.protocol import Enrolled
from overlay.enrolment.tickets import SECRET_BYTES, Ticket, write_ticket
from overlay.identity.ids import is_id, short
from overlay.identity.keys import key_id, new_key
from overlay.membership.revocations import Revocations
from overlay.wire.messages import CONTROL, Revoked

ADDRESS = "wss://192.0.2.7:7400"


class World:
    """A founder, and this peer's data directory; `answers` are the errors of the next
    applications."""

    def __init__(self, folder):
        for name in ("founder", "peer"):
            (folder / name).mkdir()
        self._folder = folder / "peer"
        self.founder = Credentials(folder / "founder")
        self.founder.found()
        self.store = Store(folder / "peer" / "state.db")
        self.answers, self.asked = [], []
        self.lifetime_s = 1000.0
        self.restart()

    def restart(self):
        self.credentials = Credentials(self._folder, lifetime_s=self.lifetime_s)

    def ticket(self, by=None):
        network = (by or self.founder).network
        return write_ticket(Ticket(network, (ADDRESS,), bytes(SECRET_BYTES), 2**40))

    async def enrol(self, tcp, ticket, key):
        await trio.lowlevel.checkpoint()
        self.asked.append(ticket.secret)
        if self.answers:
            raise self.answers.pop(0)
        return Enrolled(self.founder.authority, self.founder.certify(key.public_key(), "member"))

    async def join(self, *join, **more):
        overlay = dataclasses.replace(Config().overlay, join=join, **more)
        config = dataclasses.replace(Config(), overlay=overlay)
        return await join_network(config, self.store, self.credentials, None)

    async def refused(self, *join, **more):
        """The error message if this peer cannot join."""
        with pytest.raises(CannotJoin) as caught:
            await self.join(*join, **more)
        return str(caught.value)

    def identity(self):
        """This peer's key and certificate in the data directory."""
        return (self._folder / "identity.pem").read_bytes()

    def lose_certificate(self):
        (self._folder / "network.crt").unlink()

    def add_member(self):
        self.store.put_members([("p", {"name": "p"})], [])

    def revoke_me(self):
        me = self.credentials
        revocation = me.signer().revocation(me.peer_id, "lost")
        self.store.put_revocations([(me.peer_id, CONTROL.encode(Revoked((revocation,))))])


@pytest.fixture
def world(tmp_path, monkeypatch):
    made = World(tmp_path)
    monkeypatch.setattr(joining, "enrol", made.enrol)
    yield made
    made.store.close()


# Founding.


async def test_without_configuration_a_peer_founds_a_network_and_stays_in_it(world):
    network = await world.join()
    assert is_id(network)
    assert world.credentials.certified.role == "founder"
    world.restart()
    assert await world.join() == network


async def test_joining_without_a_ticket_is_refused_with_advice(world):
    message = await world.refused(ADDRESS)
    assert "this peer needs a ticket" in message
    assert "gossipctl invite" in message
    assert "--join TICKET" in message
    assert "--insecure" in message
    assert world.credentials.network == ""


async def test_a_member_may_join_by_address(world):
    network = await world.join(world.ticket())
    assert await world.join(ADDRESS) == network


async def test_a_founder_renews_its_expired_certificate(world, monkeypatch):
    network = await world.join()
    late = world.credentials.certified.expires_at + 1
    monkeypatch.setattr(time, "time", lambda: late)
    world.restart()
    old = world.credentials.chain
    assert await world.join() == network
    assert world.credentials.chain != old


# With a ticket.


async def test_a_ticket_is_redeemed_once_and_then_used_as_an_address(world):
    ticket = world.ticket()
    assert await world.join(ticket) == world.founder.network
    assert len(world.asked) == 1
    assert world.store.get("network") == world.founder.network
    world.restart()
    assert await world.join(ticket) == world.founder.network
    assert len(world.asked) == 1
    assert seeds([ticket], world.store) == (ADDRESS,)


async def test_tickets_of_different_networks_are_refused(world, tmp_path):
    (tmp_path / "other").mkdir()
    other = Credentials(tmp_path / "other")
    other.found()
    message = await world.refused(world.ticket(), world.ticket(other))
    assert message == "the tickets are of different networks: join one of them"
    assert world.asked == []


async def test_a_refused_ticket_is_not_tried_again(world):
    world.answers = [Denied("used", "the ticket was used already: ask for a new one")]
    message = await world.refused(world.ticket())
    assert message == ("the ticket is refused: the ticket was used already: ask for a new one")
    assert len(world.asked) == 1
    assert world.credentials.network == ""


async def test_an_issuer_that_starts_later_is_waited_for(world, clock):
    world.answers = [Unreachable("no issuer answers")] * 5
    assert await world.join(world.ticket()) == world.founder.network
    assert 4 <= trio.current_time() <= 10


async def test_an_issuer_that_is_known_to_be_off_is_waited_for_much_longer(world, clock, caplog):
    world.answers = [IssuerAway("it is off")] * 100 + [Unreachable("the relay restarts")] * 100
    assert await world.join(world.ticket()) == world.founder.network
    assert trio.current_time() > 5 * ISSUER_TIMEOUT_S
    assert caplog.text.count("keeps trying") == 1


async def test_waiting_for_an_issuer_that_is_off_ends_with_the_ticket(world, clock):
    world.answers = [IssuerAway("it is off")]
    expired = Ticket(world.founder.network, (ADDRESS,), bytes(SECRET_BYTES), 1)
    assert "has expired" in await world.refused(write_ticket(expired))


async def test_waiting_for_the_issuer_has_a_limit(world, clock):
    world.answers = [Unreachable("no issuer answers")] * 1000
    message = await world.refused(world.ticket())
    assert message == "no issuer answers"
    assert ISSUER_TIMEOUT_S <= trio.current_time() <= ISSUER_TIMEOUT_S + 5


async def test_a_peer_without_other_members_may_change_its_network(world):
    own = await world.join()
    world.store.put_revocations([("other", b"x")])
    world.restart()
    assert await world.join(world.ticket()) == world.founder.network != own
    assert not world.credentials.is_founder
    assert world.store.revocations() == []


@pytest.mark.parametrize("company", ["members", "job"])
async def test_a_peer_with_members_or_a_job_stays_in_its_network(world, company):
    own = await world.join()
    if company == "members":
        world.add_member()
    else:
        world.store.put({"job_offer": "{}"})
    message = await world.refused(world.ticket())
    assert message == (
        f"this data directory belongs to network {short(own)}, not to the ticket's: use another"
        " --data-dir"
    )
    assert (world.asked, world.credentials.network) == ([], own)


async def test_a_member_whose_certificate_expired_needs_a_ticket(world, monkeypatch):
    await world.join(world.ticket())
    late = world.credentials.certified.expires_at + 1
    monkeypatch.setattr(time, "time", lambda: late)
    message = await world.refused()
    assert "this peer's certificate has expired: ask an issuer for a ticket" in message
    before = world.credentials.peer_id
    assert await world.join(world.ticket()) == world.founder.network
    assert (len(world.asked), world.credentials.peer_id) == (2, before)


async def test_a_ticket_for_the_same_network_keeps_the_stored_members(world):
    await world.join(world.ticket())
    world.add_member()
    text = world.ticket()
    await take_ticket(joining.read_ticket(text), world.store, world.credentials, None)
    assert len(world.store.members()) == 1


async def test_a_ticket_for_the_stored_network_is_accepted(world):
    network = await world.join(world.ticket())
    world.add_member()
    world.lose_certificate()
    world.restart()
    assert world.credentials.network == ""
    assert await world.join(world.ticket()) == network
    assert len(world.store.members()) == 1


# Revoked.


async def test_a_revoked_peer_starts_without_links(world, caplog):
    network = await world.join(world.ticket())
    world.revoke_me()
    before = world.credentials.peer_id
    assert await world.join() == network
    assert world.credentials.peer_id == before
    assert "this peer was revoked: it has no links; ask for a new ticket" in caplog.text


async def test_a_revoked_peer_with_a_new_ticket_joins_with_a_new_key(world):
    network = await world.join(world.ticket())
    world.revoke_me()
    before = world.credentials.peer_id
    assert await world.join(world.ticket()) == network
    assert world.credentials.peer_id != before
    after = world.credentials.peer_id
    world.restart()
    assert await world.join(world.ticket()) == network
    assert world.credentials.peer_id == after


@pytest.mark.parametrize(
    "error", [Denied("used", "the ticket was used already"), Unreachable("no issuer answers")]
)
async def test_a_revoked_peer_whose_ticket_is_refused_does_not_change(world, error, caplog):
    network = await world.join(world.ticket())
    world.revoke_me()
    before, identity = world.credentials.peer_id, world.identity()
    world.answers = [error]
    assert await world.join(world.ticket()) == network
    assert world.credentials.peer_id == before
    assert f"this peer was revoked, and its ticket does not help: {error}" in caplog.text
    world.restart()
    assert (world.credentials.peer_id, world.credentials.network) == (before, network)
    assert world.identity() == identity


async def test_rejoining_with_a_full_disk_changes_no_file(world, monkeypatch):
    await world.join(world.ticket())
    world.revoke_me()
    identity = world.identity()

    def full(descriptor):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr("os.fsync", full)
    with pytest.raises(OSError, match="No space left"):
        await world.join(world.ticket())
    assert world.identity() == identity


async def test_a_founder_that_revoked_its_id_certifies_a_new_key(world):
    """The old id is revoked, and the next key is lost."""
    network = await world.join()
    before, authority = world.credentials.peer_id, world.credentials.authority
    key = world.credentials.key.public_key()
    world.credentials.renew(world.credentials.certify(key, "founder", site="north"))
    world.revoke_me()
    assert await world.join() == network
    world.restart()
    mine = world.credentials
    assert mine.peer_id != before
    assert mine.site == "north"
    assert (mine.authority, mine.certified.role, mine.is_founder) == (authority, "founder", True)
    assert world.asked == []
    assert before in Revocations(stored_revocations(world.store)[0])


async def test_a_key_change_is_completed_after_a_kill(world):
    """The old id is revoked, and the next key is stored but not yet in use."""
    network = await world.join()
    key = new_key()
    world.credentials.prepare(key, world.credentials.certify(key.public_key(), "founder"))
    world.revoke_me()
    world.restart()
    assert await world.join() == network
    assert world.credentials.peer_id == key_id(key)
    assert world.credentials.certified.role == "founder"
    world.restart()
    assert world.credentials.peer_id == key_id(key)


async def test_the_next_key_is_not_used_before_the_old_id_is_revoked(world):
    network = await world.join()
    before, key = world.credentials.peer_id, new_key()
    world.credentials.prepare(key, world.credentials.certify(key.public_key(), "founder"))
    world.restart()
    assert await world.join() == network
    assert world.credentials.peer_id == before


# Plain links.


async def test_plain_links_need_no_certificates(world):
    network = await world.join(insecure=True)
    assert is_id(network)
    assert world.credentials.network == ""
    assert await world.join("ws://127.0.0.1:7400", insecure=True) == ""


async def test_a_data_directory_with_plain_links_keeps_them(world):
    world.store.put({"network": "n" * 52})
    assert await world.join(insecure=True) == "n" * 52
    message = await world.refused()
    assert re.search("if its links were plain, add --insecure; else ask for a ticket", message)


async def test_a_data_directory_with_certificates_refuses_plain_links(world):
    network = await world.join()
    message = await world.refused(insecure=True)
    assert f"belongs to network {short(network)}, whose links are encrypted" in message
    assert "leave --insecure out, or use another --data-dir" in message


# Whom to dial first.


async def test_seeds_are_the_addresses_and_those_in_tickets_without_duplicates(world):
    entries = ["wss://a:1", world.ticket(), ADDRESS, "wss://a:1"]
    assert seeds(entries, world.store) == ("wss://a:1", ADDRESS)
    assert seeds([], world.store) == ()


async def test_the_last_tickets_addresses_are_dialled_even_if_members_are_known(world):
    """All of these may have other addresses now, and a ticket may hold the name of one."""
    await world.join(world.ticket())
    world.add_member()
    assert seeds([], world.store) == (ADDRESS,)
