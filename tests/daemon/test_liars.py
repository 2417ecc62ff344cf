"""Networks in memory with one malicious or blocked peer."""

import dataclasses

import msgspec
import pytest
import torch
import trio

from daemon.job.exchange.gossip import gathering
from daemon.job.state import trust as trust_module
from daemon.job.state.messages import NOTES, Announce
from learner.job.settings import Gossip, Partition, Robust
from learner.protocol.messages import Mix
from overlay.transfer.data_link import FetchFailed
from overlay.transport.websocket import DialRefused, Tcp
from overlay.wire.messages import Want


def robust(job, **changes):
    """The job for four peers on a complete graph, one of which may be Byzantine."""
    wanted = {
        "rounds": 12,
        "evaluate_every": 100,
        "min_peers": 4,
        "checkpoint_every": 10_000,
        **changes,
    }
    return dataclasses.replace(
        job,
        training=dataclasses.replace(job.training, **wanted),
        partition=Partition("iid", 4),
        gossip=Gossip(topology="complete"),
        robust=Robust(liars=1, rule="nna"),
    )


async def linked(*peers):
    for peer in peers:
        others = {other.id for other in peers} - {peer.id}
        await peer.until(lambda peer=peer, others=others: others <= peer.overlay.links.keys())


async def three_and_an_attacker(start, job, *, prepare=None, **sections):
    """Three honest peers and a fourth that `prepare` or the configuration `sections` make
    attack."""
    honest = [await start(name) for name in "abc"]
    attacker = await start("d", prepare=prepare, **sections)
    await linked(*honest, attacker)
    if hasattr(attacker, "once_linked"):
        attacker.once_linked()
    await honest[0].job.spreader.submit(job)
    return honest, attacker


def refused(peer, other):
    """How many messages of `other` the `peer` refused, by cause."""
    return peer.local.trust.to_json()["refused"].get(other.id, {})


def rows_of(peer):
    run = peer.job.board.posted.run
    return peer.store.rounds(run, since=0, limit=9999)


# Invalid messages.


def answering(change):
    """Let a peer answer its neighbours' requests with a blob that `change` returns."""

    def prepare(peer):
        provide = peer.job.provide

        async def another(neighbour, want):
            return await change(await provide(neighbour, want))

        peer.job.provide = another

    return prepare


async def too_long(blob):
    data = bytearray(blob.data) + bytes(4)
    return dataclasses.replace(blob, data=data)


async def of_another_layout(blob):
    return dataclasses.replace(blob, layout="another")


async def of_another_round(blob):
    return dataclasses.replace(blob, version=blob.version + 1)


async def not_a_number(blob):
    data = bytearray(blob.data)
    data[4:8] = b"\x00\x00\xc0\x7f"
    return dataclasses.replace(blob, data=data)


KINDS = {
    "size": too_long,
    "layout": of_another_layout,
    "wrong round": of_another_round,
    "not finite": not_a_number,
}


async def all_kinds_in_turn(blob):
    """Rounds 1, 5, 9 of the first kind, 2, 6, 10 of the second, …"""
    return await list(KINDS.values())[(blob.version - 1) % len(KINDS)](blob)


async def test_invalid_messages_are_refused_and_counted_and_the_others_continue(
    peers, small_job, monkeypatch
):
    # What is refused is no drop by the rule.
    monkeypatch.setattr(trust_module, "SUSPICIOUS_ROUNDS", 2)
    # After three refused messages, no round waits for the attacker's next one.
    monkeypatch.setattr(gathering, "LATE_ROUNDS", 9)
    async with peers() as start:
        job = robust(small_job, rounds=8)
        honest, attacker = await three_and_an_attacker(
            start, job, prepare=answering(all_kinds_in_turn)
        )
        for peer in honest:
            await peer.until_state("finished")
            assert peer.progress.results.metrics["accuracy_after"] > 0.8
            assert peer.local.trust.to_json()["refused"] == {attacker.id: dict.fromkeys(KINDS, 2)}
            told = peer.saw("peer.refused")
            assert {data["peer"] for data in told} == {attacker.id}
            assert [(data["cause"], data["count"]) for data in told] == [(k, 1) for k in KINDS]
            assert all(data["detail"] for data in told)
            assert not peer.saw("learner.died")
            assert not [data for data in peer.saw("peer.suspicious") if data["peer"] == attacker.id]
            assert peer.local.trust.blocked == ()
            for row in rows_of(peer):
                assert row["weights"].get(attacker.id, 0) == 0
                assert sum(row["weights"].values()) + row["own_weight"] == pytest.approx(1)


async def test_a_duplicate_announcement_is_counted_and_mixed_once(peers, small_job):
    def prepare(peer):
        def speak_twice():
            send = peer.overlay.send_note

            def twice(neighbour, body):
                send(neighbour, body)
                if isinstance(NOTES.decode(body), Announce):
                    send(neighbour, body)

            peer.overlay.send_note = twice

        peer.once_linked = speak_twice

    async with peers() as start:
        honest, attacker = await three_and_an_attacker(
            start, robust(small_job, rounds=6), prepare=prepare
        )
        for peer in honest:
            await peer.until_state("finished")
            assert refused(peer, attacker) == {"duplicate": 6}
            assert [data["count"] for data in peer.saw("peer.refused")] == [1]
            assert all(row["missing"] == 0 for row in rows_of(peer))
            for command in peer.learner.commands:
                if isinstance(command, Mix):
                    assert len({other.sender for other in command.others}) == 3
                    assert len(command.others) == 3


async def test_among_honest_peers_of_different_speeds_nothing_is_refused(peers, small_job):
    async with peers() as start:
        job = robust(small_job, mode="async", rounds=6)
        four = [await start(name, work_s=0.05 + place / 20) for place, name in enumerate("abcd")]
        await linked(*four)
        await four[0].job.spreader.submit(job)
        for peer in four:
            await peer.until_state("finished")
            assert peer.local.trust.to_json()["refused"] == {}


# Attacks.


async def test_a_peer_rejected_in_20_successive_rounds_is_reported_once_and_not_blocked(
    peers, small_job
):
    async with peers() as start:
        job = robust(small_job, rounds=21)
        lie = {"attack": "SignFlipping:scale=3"}
        honest, attacker = await three_and_an_attacker(start, job, lie=lie)
        for peer in [*honest, attacker]:
            await peer.until_state("finished")
        for peer in honest:
            assert peer.progress.results.metrics["accuracy_after"] > 0.85
            (told,) = peer.saw("peer.suspicious")
            assert (told["peer"], told["rounds"]) == (attacker.id, 20)
            assert peer.local.trust.to_json()["suspicious"] == {attacker.id: 21}
            assert peer.local.trust.blocked == ()
            assert attacker.id in peer.overlay.links
            rows = rows_of(peer)
            assert all((row["neighbours"], row["missing"]) == (3, 0) for row in rows)
            assert all(row["dropped"] == 1 and row["weights"][attacker.id] == 0 for row in rows)
        # The attacker itself mixes normally.
        assert attacker.progress.results.metrics["accuracy_after"] > 0.8


async def test_too_few_neighbours_for_the_rule_are_reported_once(peers, small_job):
    async with peers() as start:
        job = robust(small_job, min_peers=3)
        three = [await start(name) for name in "abc"]
        await linked(*three)
        await three[0].job.spreader.submit(job)
        for peer in three:
            await peer.until_state("finished")
            (told,) = peer.saw("robust.too_small")
            assert (told["neighbours"], told["liars"]) == (2, 1)
            assert "gossip.degree to 4" in told["reason"]


# False rounds.


def send_to_all(peer, note):
    """Send a message to all neighbours."""
    for neighbour in peer.overlay.links:
        peer.overlay.send_note(neighbour, NOTES.encode(note))


async def test_a_false_round_misleads_no_peer(peers, small_job):
    async with peers() as start:
        job = robust(small_job, rounds=400)
        honest, attacker = await three_and_an_attacker(start, job)
        await attacker.until(lambda: attacker.progress.position.round >= 5)
        mine = attacker.local.train_state()
        # It claims all but the last round, and offers its model as one of then.
        answering(of_round(390))(attacker)
        send_to_all(attacker, msgspec.structs.replace(mine, round=390))
        await honest[0].until(lambda: honest[0].local.view.round_of(attacker.id) >= 390)
        at = honest[0].progress.position.round
        for peer in honest:
            await peer.until(lambda peer=peer: peer.progress.position.round >= at + 8)
            assert not peer.saw("train.behind")
            assert not peer.saw("train.bootstrapped")
            assert peer.progress.position.round < 300


def of_round(number):
    async def change(blob):
        return dataclasses.replace(blob, version=number)

    return change


async def test_a_round_beyond_the_last_one_only_costs_the_link(peers, small_job):
    async with peers() as start:
        job = robust(small_job, rounds=60, min_peers=3)
        honest, attacker = await three_and_an_attacker(start, job)
        await attacker.until(lambda: attacker.progress.position.round >= 5)
        mine = attacker.local.train_state()
        send_to_all(attacker, msgspec.structs.replace(mine, round=10**6))
        for peer in honest:
            await peer.until(lambda peer=peer: peer.saw("peer.misbehaved"))
            assert "round 1000000 of 60" in peer.saw("peer.misbehaved")[0]["reason"]
        at = honest[0].progress.position.round
        for peer in honest:
            await peer.until(lambda peer=peer: peer.progress.position.round >= at + 5)
            assert not peer.saw("train.behind")


async def test_a_joining_peer_takes_the_round_that_enough_neighbours_report(peers, small_job):
    async with peers() as start:
        job = robust(small_job, rounds=3000, min_peers=4)
        honest, attacker = await three_and_an_attacker(start, job)
        await attacker.until(lambda: attacker.progress.position.round >= 4)
        answering(of_round(2990))(attacker)
        send_to_all(attacker, msgspec.structs.replace(attacker.local.train_state(), round=2990))
        newcomer = await start("e", data={"part": "1/4"})
        await newcomer.until(lambda: newcomer.saw("train.bootstrapped"))
        (told,) = newcomer.saw("train.bootstrapped")
        assert attacker.id in told["neighbours"]
        assert 4 <= told["round"] <= honest[0].progress.position.round + 2 < 2000
        await newcomer.until(lambda: newcomer.progress.position.round >= told["round"] + 2)


async def test_without_waiting_a_rule_protects_as_well(peers, small_job):
    """It compares the differences that have arrived, and those of an attacker are far away."""
    async with peers() as start:
        job = robust(small_job, rounds=40, mode="async", evaluate_every=40)
        lie = {"attack": "SignFlipping:scale=3"}
        honest, attacker = await three_and_an_attacker(start, job, lie=lie)
        for peer in [*honest, attacker]:
            await peer.until_state("finished")
        for peer in honest:
            assert peer.progress.results.metrics["accuracy_after"] > 0.85
            rows = [row for row in rows_of(peer) if attacker.id in row["weights"]]
            assert len(rows) > 20
            assert not any(row["weights"][attacker.id] for row in rows)


# Blocks.


def senders_since(peer, number):
    """The peers whose messages were mixed after round `number`."""
    mixes = [c for c in peer.learner.commands if isinstance(c, Mix) and c.round > number]
    return mixes, {other.sender for mix in mixes for other in mix.others}


@pytest.mark.parametrize("mode", ["sync", "async"])
async def test_a_blocked_peer_is_excluded_and_all_continue_to_train(peers, small_job, mode):
    async with peers() as start:
        job = robust(small_job, rounds=100_000, min_peers=3, evaluate_every=50, mode=mode)
        honest, other = await three_and_an_attacker(start, job)
        one = honest[0]
        await one.until(lambda: one.progress.position.round >= 5)
        await one.job.block(other.id, True)
        assert one.saw("peer.blocked") == [{"peer": other.id}]
        at, theirs = one.progress.position.round + 1, other.progress.position.round + 2
        run = one.job.board.posted.run
        for stream in ("round", "model"):
            with pytest.raises(FetchFailed, match="has blocked you"):
                await one.job.provide(other.id, Want(1, run, stream, -1))
        for peer in (*honest, other):
            await peer.until(lambda peer=peer: peer.progress.position.round >= max(at, theirs) + 5)
        mixes, senders = senders_since(one, at)
        assert len(mixes) >= 4
        assert senders == {peer.id for peer in honest[1:]}
        mixes, senders = senders_since(other, theirs)
        assert len(mixes) >= 4
        assert senders == {peer.id for peer in honest[1:]}
        assert senders_since(honest[1], at)[1] == {one.id, other.id, *(p.id for p in honest[2:])}
        # Its links stay, and it counts as alive.
        assert other.id in one.overlay.links
        assert one.id in other.overlay.links
        for peer in (*honest, other):
            assert not any(
                peer.saw(kind) for kind in ("link.down", "member.suspect", "member.dead")
            )
        if mode == "sync":  # the others do not wait for it
            assert sum(row["round_s"] for row in rows_of(other)[-3:]) < 3
        await one.job.block(other.id, False)
        assert one.saw("peer.unblocked") == [{"peer": other.id}]
        again = one.progress.position.round + 3
        await one.until(lambda: one.progress.position.round >= again + 3)
        assert other.id in senders_since(one, again)[1]
        await other.until(lambda: one.id in senders_since(other, again)[1])


async def test_a_block_survives_a_restart_of_the_daemon(peers, small_job):
    async with peers() as start:
        job = robust(small_job, rounds=100_000, min_peers=2, evaluate_every=50)
        two = [await start("b"), await start("c")]
        one = await start("a")
        await linked(one, *two)
        await one.job.spreader.submit(job)
        await one.until(lambda: one.progress.position.round >= 3)
        await one.job.block(two[0].id, True)
        one.vanish()
        await two[0].until(lambda: one.id not in two[0].overlay.links)
        one = await start("a", peer_id=one.id)
        assert one.local.trust.blocked == (two[0].id,)
        await linked(one, *two)
        assert one.local.view.state(two[0].id) is None


async def test_a_blocked_peers_job_is_ignored(peers, small_job):
    async with peers() as start:
        one, other = await start("a"), await start("b")
        await linked(one, other)
        await one.job.block(other.id, True)
        await other.job.spreader.submit(small_job)
        await other.until_state("finished")
        await trio.sleep(30)
        assert one.job.board.posted is None


async def test_a_block_does_not_stop_training_if_min_peers_is_all_peers(peers, small_job):
    async with peers() as start:
        job = robust(small_job, rounds=100_000, min_peers=2)
        job = dataclasses.replace(job, robust=Robust())
        one, other = await start("a"), await start("b")
        await linked(one, other)
        await one.job.spreader.submit(job)
        await one.until(lambda: one.progress.position.round >= 2)
        await one.job.block(other.id, True)
        await trio.sleep(1)
        assert one.progress.state == "training", str(one.progress.reason)


# Addresses that an attacker may dial.


@pytest.mark.parametrize("address", ["ws://192.0.2.7:1", "ws://0.0.0.0:1", "ws://example.org:1"])
async def test_an_attacker_dials_no_address_beyond_this_machine(monkeypatch, address):
    async def dialled(host, port):
        pytest.fail(f"{host} was dialled")

    monkeypatch.setattr(trio, "open_tcp_stream", dialled)
    with pytest.raises(OSError, match="is not on this machine"):
        await Tcp(loopback_only=True).connect(address)


async def test_an_attacker_dials_this_machine_normally():
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    address = f"ws://127.0.0.1:{listeners[0].socket.getsockname()[1]}"
    line = await Tcp(loopback_only=True).connect(address)
    async with listeners[0], line.stream:
        pass
    with pytest.raises(DialRefused):
        await Tcp(loopback_only=True).connect(address)


async def test_without_a_rule_the_owner_is_told_that_the_model_gets_worse(peers, small_job):
    async def flipped_later(blob):
        data = bytearray(blob.data)
        torch.frombuffer(data, dtype=torch.float32).mul_(-5 if blob.version == 7 else 1)
        return dataclasses.replace(blob, data=data)

    job = dataclasses.replace(robust(small_job, rounds=9, evaluate_every=1), robust=Robust())
    async with peers() as start:
        (peer, *_), _ = await three_and_an_attacker(start, job, prepare=answering(flipped_later))
        await peer.until_state("finished")
        told, collapse = peer.saw("train.warning")
        assert collapse["kind"] == "collapsed"
        assert told["kind"] == "worse"
        assert told["round"] >= 7
