"""What a sliced exchange shows of single partners, and what it does with results that others
pass on. Real scripts, in virtual time."""

import math

import msgspec
import pytest
import trio

import gossipd
from daemon.job.exchange.sliced.transfers import Transfers
from daemon.job.monitors import evaluator
from learner.protocol.messages import HARMS
from overlay.machine.reach import Reach
from overlay.wire.messages import Want
from tests.daemon.test_healing import befall, downloads, end, reach, unlink_a_and_c, whole_exchanges
from tests.daemon.test_plans import (
    Network,
    lines_of,
    small_model,  # noqa: F401 (a fixture)
)
from tests.daemon.unreliable_peers import begin, finish

pytestmark = [pytest.mark.gate, pytest.mark.usefixtures("seldom_heartbeats")]


@pytest.fixture
def no_relays(monkeypatch):
    """So that a pair that cannot dial each other has no link."""
    monkeypatch.setattr(Reach, "_relays_to", lambda reach, target: [])


async def test_a_row_has_the_partners_weights_and_the_consensus_distance(peers):
    async def last_row(upload_s):
        network = Network(lines_of("abc", upload_s), rounds=8)
        async with peers() as start:
            for owner in network.owners:
                owner.name += str(upload_s)
            await network.train(start)
        return network.owners[0].rows[-2]

    whole = await last_row(0.01)
    sliced = await last_row(2.0)
    assert "plan" not in whole
    assert sliced["plan"]["bits"]
    assert sliced["plan"]["rounds"] == 1
    assert list(sliced["weights"].values()) == pytest.approx([1 / 3, 1 / 3])
    assert sliced["consensus_distance"] == pytest.approx(whole["consensus_distance"], rel=0.2)


async def test_the_partner_that_pulls_the_wrong_way_is_found(peers, monkeypatch):
    """The owners' steps add 0, 1 and 2 to each weight, and small weights score best."""
    attach = gossipd.attach

    def attach_with_evaluation(weights, **options):
        return attach(weights, evaluate=lambda: {"loss": float(weights["w"].mean())}, **options)

    monkeypatch.setattr(gossipd, "attach", attach_with_evaluation)
    monkeypatch.setattr(evaluator, "MAX_TIME_FRACTION", math.inf)  # compare in every round
    network = Network(
        lines_of("abc"), rounds=16, plan={"bits": 4.0}, training={"evaluate_every": 1}
    )
    first, second, third = network.owners
    async with peers() as start:
        await network.train(start)
        found = second.peer.local.influence
    assert not whole_exchanges(second)
    assert found[third.peer.id].verdict == HARMS
    assert found[third.peer.id].gain < 0 < found[first.peer.id].gain


async def test_a_result_that_is_passed_on_needs_its_reducers_signature(peers, monkeypatch):
    """The last owner misses some exchanges. The others give it the results of absent reducers,
    and the first of these names another contributor."""
    network = Network(lines_of("abcd"), rounds=16, training={"min_peers": 2})
    first, *_, last = network.owners
    verify = Transfers._verify
    passed_on_by = []

    def alter_first(transfers, header, fetch, reducer):
        if transfers.id_of(fetch.peer) == reducer:
            return verify(transfers, header, fetch, reducer)
        if not passed_on_by:
            header = msgspec.structs.replace(header, contributors=header.contributors[1:])
        passed_on_by.append(transfers.id_of(fetch.peer))
        return verify(transfers, header, fetch, reducer)

    monkeypatch.setattr(Transfers, "_verify", alter_first)
    async with peers(certified=True) as start:
        await begin(start, network.owners)
        await reach(first, 4)
        await befall(start, network.owners, "cut", 12.0)
        await end(network.owners)
        assert [event["peer"] for event in last.peer.saw("peer.refused")] == passed_on_by[:1]
        assert not downloads(network)


async def test_owners_that_are_ahead_in_a_worse_fork_go_back(peers):
    """Two owners are split off, and the three others hang for a moment."""
    network = Network(lines_of("abcde"), rounds=40, training={"min_peers": 2})
    first, *_, last = owners = network.owners
    async with peers() as start:
        await begin(start, owners)
        await reach(first, 3)
        start.cut_off("d", "e")
        await reach(first, 8)
        for owner in owners[:3]:
            owner.hangs[0] = 3.0
        await reach(first, 24)
        start.cut_off()
        await end(owners)
        rounds = [row["round"] for row in last.all_rows]
        assert rounds != sorted(rounds)
        assert (rounds[-1], last.rows[-1]["mixed"], last.script.peer.round) == (40, 4, 40)
        assert last.peer.progress.checkpoint.round == 40
        assert [row["round"] for row in first.all_rows] == list(range(1, 41))


async def test_a_reducers_wrong_signature_is_not_blamed_on_those_that_pass_it_on(
    peers, monkeypatch
):
    network = Network(lines_of("abcd"), rounds=16, training={"min_peers": 2})
    first, *_, last = network.owners
    signed = Transfers.signed

    def sign_another_slice(transfers, result, head, number):
        is_faulty = transfers._local is first.peer.job.local and 4 <= head.round < 8
        return signed(transfers, result, head, number + is_faulty)

    monkeypatch.setattr(Transfers, "signed", sign_another_slice)
    async with peers(certified=True) as start:
        await begin(start, network.owners)
        await reach(first, 4)
        await befall(start, network.owners, "cut", 12.0)
        await end(network.owners)
        refused = [event for owner in network.owners for event in owner.peer.saw("peer.refused")]
        assert {event["peer"] for event in refused} == {first.peer.id}
        assert last.rows[-2]["mixed"] == 3


def partners_of(rows):
    return {peer for row in rows for peer, weight in row["weights"].items() if weight}


@pytest.mark.usefixtures("no_relays")
async def test_a_block_holds_without_a_link_to_the_blocked_member(peers):
    network = Network(lines_of("abc"), rounds=16, training={"min_peers": 2})
    first, second, blocked = network.owners
    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 3)
        await first.peer.job.block(blocked.peer.id, True)
        await reach(first, 5)
        before = len(first.rows)
        await unlink_a_and_c(start, 120.0)
        await finish(network.owners, 3000)
        assert partners_of(first.rows[before:]) == {second.peer.id}


@pytest.mark.usefixtures("no_relays")
@pytest.mark.parametrize("is_link_down", [False, True])
async def test_compression_resumes_after_a_block_is_removed(peers, is_link_down):
    """The note of the blocked member has arrived during the block. And the third member, if its
    link is down, misses the status that withdraws the block."""
    network = Network(lines_of("abc"), rounds=20, training={"min_peers": 2})
    first, blocked, last = network.owners
    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 3)
        await first.peer.job.block(blocked.peer.id, True)
        await reach(first, 7)
        async with trio.open_nursery() as nursery:
            if is_link_down:
                nursery.start_soon(unlink_a_and_c, start, 2.0)
            await trio.sleep(0.5)
            await first.peer.job.block(blocked.peer.id, False)
        await end(network.owners)
        assert (last.rows[-2]["mixed"], last.rows[-2]["plan"]["bits"] > 0) == (2, True)


async def test_a_donor_makes_one_copy_of_its_state_for_all_that_fetch_it(peers):
    """Each has 6 bytes a weight. Founders with different models all fetch from the same one."""
    network = Network(lines_of("abcd"), rounds=12)
    first, *others = network.owners
    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 3)
        sliced = first.peer.job._supervisor.current.exchange._sliced
        want = Want(0, first.peer.job.run, "state none", 0)
        blobs = []

        async def fetch(owner):
            blobs.append(await sliced.provide(owner.peer.id, want))

        async with trio.open_nursery() as nursery:
            for owner in others:
                nursery.start_soon(fetch, owner)
        assert len({id(blob.data) for blob in blobs}) == 1
        await end(network.owners)
        assert sliced._driver.transfers._given_state is None


async def test_a_member_that_never_gives_the_entry_that_it_claims_stops_no_replay(
    peers, monkeypatch
):
    network = Network(lines_of("abcd"), rounds=20, training={"min_peers": 2})
    first = network.owners[0]
    provide = Transfers.provide

    async def withhold(transfers, peer, want):
        kind, digest, *_ = want.stream.split(" ")
        is_old = any(step.parent == digest for step in transfers._machine().kept.steps)
        if transfers._local is first.peer.local and kind == "result" and is_old:
            await trio.sleep_forever()
        return await provide(transfers, peer, want)

    monkeypatch.setattr(Transfers, "provide", withhold)
    async with peers() as start:
        await begin(start, network.owners)
        await reach(first, 4)
        await befall(start, network.owners, "cut", 12.0)
        await end(network.owners)
        assert first.rows[-1]["mixed"] == 3
        assert not downloads(network)
