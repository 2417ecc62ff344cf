"""The control API's methods about membership, at the founder, an issuer, a member, a plain peer."""

import functools
import json
from types import SimpleNamespace

import pytest

from daemon.api import network as network_api
from daemon.api import overlay as overlay_api
from daemon.api import tickets as ticket_api
from daemon.config.settings import Config
from daemon.control.errors import Code
from daemon.control.jsonrpc import Method, answer
from daemon.identity.credentials import Credentials
from daemon.identity.invitations import Registrar
from daemon.identity.renewal import NotRenewed
from daemon.job.posting.authors import MayNotSubmit
from daemon.member_names import KnownMember, MemberNames
from daemon.node import Node
from daemon.storage.store import Store, StoreFull
from learner.job.settings import Job
from overlay.enrolment.messages import Denied, Unreachable
from overlay.enrolment.protocol import Enrolled
from overlay.enrolment.tickets import SECRET_BYTES, Ticket, read_ticket, write_ticket
from overlay.identity.ids import spelled
from overlay.membership.revocations import Revocations
from overlay.wire.entries import MemberEntry
from overlay.wire.revocation import MAX_REASON
from tests.daemon.method_table import method_table

ADDRESS = "wss://192.0.2.7:7400"


class Methods:
    """The methods of a module, about one node."""

    def __init__(self, module, node):
        self._module, self._node = module, node

    def __getattr__(self, name):
        return functools.partial(getattr(self._module, name), self._node)


class World:
    """A founder f, issuers i and j, members m and n, who all know each other as f1, i1, … (no id
    holds a 1)."""

    def __init__(self, folder):
        self._folder = folder
        self.members, self.stores = {}, []
        self.founder = self._credentials("f")
        self.founder.found()
        for name, role in (("i", "issuer"), ("j", "issuer"), ("m", "member"), ("n", "member")):
            one = self._credentials(name)
            by = self.members["i"] if name == "m" else self.founder
            chain = by.certify(one.key.public_key(), role)
            one.take(Enrolled(self.founder.authority, chain))

    def _credentials(self, name):
        (self._folder / name).mkdir()
        made = self.members[name] = Credentials(self._folder / name)
        return made

    def node(self, name, *, plain=False):
        """A member's node, as far as these methods see it."""
        mine = self.members[name]
        records = {
            one.peer_id: one.signer().entry(
                MemberEntry(one.peer_id, f"{who}1", (ADDRESS,), 1, True, -1)
            )
            for who, one in self.members.items()
        }
        table = SimpleNamespace(
            me=records[mine.peer_id],
            entries=lambda: list(records.values()),
            get=records.get,
            relays=set(),
            former={},
            is_live=records.__contains__,
            revocations=Revocations(),
        )
        store = Store(self._folder / name / "state.db")
        self.stores.append(store)
        node = SimpleNamespace(credentials=mine, told=[], remembered=[], error=None, store=store)

        async def first_neighbour():
            return self.id("i")

        async def successor():
            return SimpleNamespace(first_neighbour=first_neighbour)

        def revoke(revocation):
            node.told.append(revocation)
            table.revocations.add(revocation)

        def member_names(*, with_relays=False, ids=()):
            named = [KnownMember(peer, record.name) for peer, record in records.items()]
            return MemberNames([*map(KnownMember, ids), *named])

        async def remember(revocations):
            if node.error:
                raise node.error
            node.remembered += revocations

        node.overlay = SimpleNamespace(
            my_id=mine.peer_id,
            members=table,
            table=table,
            revoke=revoke,
            links={},
            address="wss://a:1",
        )
        node.successor = successor
        node.keeper = SimpleNamespace(remember_revocations=remember)
        node.exclude = functools.partial(Node.exclude, node)
        node.signer = None if plain else mine.signer()
        registrar = Registrar(mine, store, node.overlay, node.exclude, lambda *_: None, None)
        node.catalogue = SimpleNamespace(
            first=SimpleNamespace(posted=None),
            may_change_network=lambda: True,
            shown=list,
            member_names=member_names,
        )
        node.site_tickets = SimpleNamespace(listed=list)
        node.registrar = None if plain else registrar
        return node

    def id(self, name):
        return self.members[name].peer_id


@pytest.fixture
def world(tmp_path):
    made = World(tmp_path)
    yield made
    for store in made.stores:
        store.close()


async def refused(call, kind="network_refused", code=Code.NETWORK_REFUSED):
    """The words of a refusal, as the client gets them."""
    method = Method("method", "", lambda: call, read_only=False)
    request = {"jsonrpc": "2.0", "id": 1, "method": "method"}
    error = json.loads(await answer(json.dumps(request), {"method": method}))["error"]
    assert (error["data"]["kind"], error["code"]) == (kind, code)
    return error["message"]


# Inviting.


@pytest.mark.parametrize("name", ["f", "i"])
async def test_an_invitation_says_what_its_ticket_says(world, name):
    answer = await Methods(ticket_api, world.node(name)).invite(ttl_s=60.0, uses=3)
    ticket = read_ticket(answer["ticket"])
    assert answer == {
        "ticket": answer["ticket"], "network": world.founder.network, "addresses": [ADDRESS],
        "expires_at": ticket.expires_at, "uses": 3, "role": "member", "warning": answer["warning"],
        "site": None,
    }  # fmt: skip
    assert ("127.0.0.1" in ADDRESS) == ("only peers on this machine" in answer["warning"])
    assert (ticket.network, ticket.addresses) == (world.founder.network, (ADDRESS,))


async def test_a_ticket_has_no_more_addresses_than_fit(world, monkeypatch):
    others = [f"wss://127.0.0.1:{port}" for port in range(1, 10)]
    monkeypatch.setattr(ticket_api, "_others", lambda _: others)
    answer = await Methods(ticket_api, world.node("f")).invite()
    assert answer["addresses"] == [ADDRESS, *others[:7]]


async def test_what_is_no_invitation_is_refused_with_words(world):
    founder = Methods(ticket_api, world.node("f"))
    assert "'boss' is no role: member or issuer" in await refused(founder.invite(role="boss"))
    long = await refused(founder.invite(role="x" * 1000))
    assert len(long) < 100
    assert "1 second to 30 days" in await refused(founder.invite(ttl_s=0))
    assert "1 to 10,000 uses" in await refused(founder.invite(uses=0))
    issuer, member = Methods(ticket_api, world.node("i")), Methods(ticket_api, world.node("m"))
    assert "only the network's founder appoints" in await refused(issuer.invite(role="issuer"))
    assert "this peer is no issuer" in await refused(member.invite())


async def test_an_invitation_that_cannot_be_remembered_is_none(world):
    node = world.node("f")

    def full(invitation):
        raise StoreFull("no space left for the database")

    node.store.add_invitation = full
    assert "no space" in await refused(
        Methods(ticket_api, node).invite(), "disk_full", Code.STORE_FAILED
    )


# Revoking.


@pytest.mark.parametrize(("by", "whom"), [("f", "m"), ("f", "i"), ("i", "m")])
async def test_who_may_revoke_does_by_name_or_id(world, by, whom):
    for word in (f"{whom}1", world.id(whom), spelled(world.id(whom)), world.id(whom)[:12]):
        node = world.node(by)
        answer = await Methods(network_api, node).revoke(word, "lost laptop")
        out = world.id(whom)
        assert answer == {
            "revoked": out, "name": f"{whom}1", "reason": "lost laptop", "submitted": "",
        }  # fmt: skip
        (revocation,) = node.told
        assert node.remembered == node.told
        assert (revocation.peer_id, revocation.reason) == (out, "lost laptop")
        # Whoever hears of it agrees; the authority's word needs no certificate, an issuer shows
        # its own and whom it means.
        assert world.members["n"].signer().may_revoke(revocation)
        shown = ((), None)
        if by == "i":
            shown = (world.members[by].chain, node.overlay.members.get(out))
        assert (revocation.chain, revocation.subject) == shown


@pytest.mark.parametrize(
    ("unapproved", "reason"),
    [("", "only the founder submits jobs"), ("it is new", "that needs your approval")],
)
async def test_a_revocation_says_if_the_job_cannot_be_submitted_again(world, unapproved, reason):
    async def submit(_):
        raise MayNotSubmit("only the founder submits jobs")

    node = world.node("i")
    posted = SimpleNamespace(brief=lambda: {"author": world.id("m")}, job=Job())
    board = SimpleNamespace(unapproved=unapproved)
    node.catalogue.first = SimpleNamespace(posted=posted, board=board, submit_again=submit)
    answer = await Methods(network_api, node).revoke("m1")
    assert answer["submitted"] == ""
    assert f"{reason}; let somebody who may" in answer["warning"]


@pytest.mark.parametrize(
    ("by", "whom", "words"),
    [
        ("m", "n", "only the founder and issuers revoke: ask one of them"),
        ("m", "m", "only the founder and issuers revoke"),
        ("i", "j", "an issuer revokes only members that it certified: ask the founder"),
        ("i", "n", "an issuer revokes only members that it certified: ask the founder"),
        ("i", "f", "an issuer revokes only members that it certified: ask the founder"),
        ("i", "i", "a peer cannot exclude itself; to end it: gossipctl leave"),
        ("f", "f", "a peer cannot exclude itself; to end it: gossipctl leave"),
    ],
)
async def test_who_may_not_revoke_is_told_so(world, by, whom, words):
    node = world.node(by)
    assert words in await refused(Methods(network_api, node).revoke(f"{whom}1"))
    assert node.told == node.remembered == []


@pytest.mark.parametrize("reason", ["x" * (MAX_REASON + 1), "two\nlines", "\x1b[2J"])
async def test_a_reason_is_short_and_printable(world, reason):
    node = world.node("f")
    assert "the reason must be printable" in await refused(
        Methods(network_api, node).revoke("m1", reason)
    )
    assert node.told == []
    await Methods(network_api, node).revoke("m1", "x" * MAX_REASON)


async def test_nobody_is_revoked_by_a_word_that_names_nobody(world):
    words = await refused(
        Methods(network_api, world.node("f")).revoke("zz1"), "unknown_peer", Code.UNKNOWN_PEER
    )
    assert "no known peer is called 'zz1'" in words


async def test_a_revocation_that_cannot_be_remembered_is_not_told(world):
    node = world.node("f")
    node.error = StoreFull("no space left for the database")
    await refused(Methods(network_api, node).revoke("m1"), "disk_full", Code.STORE_FAILED)
    assert node.told == []


# Joining by the control API.


class Joins(Exception):
    """The overlay was asked to link to an address."""


def joining(world, name, *, out=False, alone=False, plain=False):
    """The overlay's methods at a node that may be revoked, or alone."""
    node = world.node(name, plain=plain)
    node.restarted = []

    async def join(address):
        raise Joins(address)

    node.overlay.join = join
    node.is_revoked = lambda peer: out
    node.catalogue = SimpleNamespace(may_change_network=lambda: alone)
    node.config = Config()
    node.restart = lambda: node.restarted.append(True)
    return node, Methods(overlay_api, node)


@pytest.fixture
def elsewhere(world):
    """A ticket of another network, and `take_ticket`s errors."""
    other = world._credentials("other")
    other.found()
    return write_ticket(Ticket(other.network, (ADDRESS,), bytes(SECRET_BYTES), 2**40))


@pytest.fixture
def taken(monkeypatch):
    """The tickets that were redeemed; the error that is raised instead, if there is one."""
    seen = SimpleNamespace(tickets=[], error=None)

    async def take(ticket, store, credentials, tcp, *, is_revoked):
        if seen.error is not None:
            raise seen.error
        seen.tickets.append(ticket)
        seen.has_new_key = is_revoked

    monkeypatch.setattr("daemon.api.overlay.take_ticket", take)
    return seen


async def test_a_ticket_of_this_network_is_an_address(world, taken):
    ticket = (await Methods(ticket_api, world.node("f")).invite())["ticket"]
    _, api = joining(world, "m")
    with pytest.raises(Joins, match=ADDRESS):
        await api.join(ticket)
    assert taken.tickets == []


async def test_who_is_alone_joins_another_network_in_the_same_process(world, elsewhere, taken):
    node, api = joining(world, "f", alone=True)
    network = read_ticket(elsewhere).network
    assert await api.join(elsewhere) == {"peer": world.id("i"), "network": network}
    assert (node.restarted, taken.tickets) == ([True], [read_ticket(elsewhere)])


@pytest.mark.parametrize(
    ("how", "words"),
    [({}, "this daemon belongs to network"), ({"plain": True}, "this daemon has plain links")],
)
async def test_who_has_company_or_plain_links_redeems_no_ticket(
    world, elsewhere, taken, how, words
):
    node, api = joining(world, "m", **how)
    assert words in await refused(api.join(elsewhere), "join_failed", Code.JOIN_FAILED)
    assert taken.tickets == node.restarted == []


@pytest.mark.parametrize(
    ("error", "words", "kind", "code"),
    [
        (Denied("used", "used already"), "ticket is refused: used already", "join_failed",
         Code.JOIN_FAILED),
        (Unreachable("nobody answers"), "nobody answers", "join_failed", Code.JOIN_FAILED),
        (StoreFull("no space left"), "no space left", "disk_full", Code.STORE_FAILED),
    ],
)  # fmt: skip
async def test_a_ticket_that_does_not_help_says_why(
    world, elsewhere, taken, error, words, kind, code
):
    node, api = joining(world, "f", alone=True)
    taken.error = error
    assert words in await refused(api.join(elsewhere), kind, code)
    assert node.restarted == []


async def test_a_damaged_ticket_is_not_quoted(world, elsewhere):
    _, api = joining(world, "f", alone=True)
    words = await refused(api.join(elsewhere[:-2]), "bad_address", Code.BAD_ADDRESS)
    assert "the ticket is damaged" in words
    assert elsewhere[20:40] not in words


@pytest.mark.parametrize("why", ["revoked", "expired"])
async def test_a_ticket_brings_back_who_was_revoked_or_has_expired(world, taken, monkeypatch, why):
    ticket = (await Methods(ticket_api, world.node("f")).invite())["ticket"]
    node, api = joining(world, "m", out=why == "revoked")
    if why == "expired":
        monkeypatch.setattr("daemon.identity.joining.time", SimpleNamespace(time=lambda: 2.0**33))
    else:
        words = await refused(api.join(ADDRESS), "join_failed", Code.JOIN_FAILED)
        assert "ask the founder for a new ticket, then: gossipctl join TICKET" in words
    assert await api.join(ticket) == {"peer": world.id("i"), "network": world.founder.network}
    assert (node.restarted, taken.has_new_key) == ([True], why == "revoked")


# Rotating.


async def test_a_rotation_says_the_old_id_and_the_new_one(world, monkeypatch):
    async def rotate(node):
        return world.id("n")

    monkeypatch.setattr(network_api, "rotate", rotate)
    assert await Methods(network_api, world.node("m")).rotate_key() == {
        "before": world.id("m"), "peer": world.id("n"), "spelled": spelled(world.id("n")),
        "restarting": True,
    }  # fmt: skip


async def test_a_rotation_that_comes_to_nothing_says_why(world, monkeypatch):
    async def fail(node):
        raise error

    monkeypatch.setattr(network_api, "rotate", fail)
    api = Methods(network_api, world.node("m"))
    error = NotRenewed("no issuer is a member now")
    assert await refused(api.rotate_key()) == (
        "nobody certifies the new key: no issuer is a member now"
    )
    error = OSError(28, "No space left on device")
    assert "No space left on device" in await refused(api.rotate_key())
    error = StoreFull("no space left")
    await refused(api.rotate_key(), "disk_full", Code.STORE_FAILED)


# Plain links.


async def test_a_plain_network_has_no_membership(world):
    node = world.node("f", plain=True)
    api, tickets = Methods(network_api, node), Methods(ticket_api, node)
    of_tickets = tickets.invite(), tickets.tickets(), tickets.cancel("x")
    for call in (*of_tickets, api.revoke("m1"), api.rotate_key()):
        assert "plain links (--insecure), which anybody on this machine can join" in await refused(
            call
        )


def test_membership_is_changed_by_admins_only():
    table = method_table()
    for name in ("network.invite", "network.cancel", "network.revoke", "network.rotate"):
        assert not table[name].read_only
