"""Counts of refusals and rejections, their reports, and blocks that survive a restart."""

import pytest
import trio

from daemon.job.state import trust as trust_module
from daemon.job.state.trust import (
    DUPLICATE,
    LAYOUT,
    NOT_FINITE,
    SHORT_ROUNDS,
    SUSPICIOUS_ROUNDS,
    Trust,
)
from daemon.storage.store import StoreFull
from learner.job.byzantine.tolerance import advice

A, B, C = ("a" * 52, "b" * 52, "c" * 52)


class MemoryStore:
    """A store in memory; writes fail while `full`."""

    def __init__(self):
        self.values, self.full = {}, False

    async def in_thread(self, call, *arguments):
        return call(*arguments)

    def get(self, key, default=""):
        return self.values.get(key, default)

    def put(self, values):
        if self.full:
            raise StoreFull("no space left for the database")
        self.values |= values


@pytest.fixture
def store():
    return MemoryStore()


@pytest.fixture
def told():
    """Every event, as (kind, data)."""
    return []


@pytest.fixture
def trust(store, told):
    return Trust(store, lambda kind, data: told.append((kind, data)))


# Refused vectors.


def test_the_1st_10th_100th_refusal_of_a_cause_is_an_event(trust, told):
    for _ in range(1234):
        trust.refuse(A, LAYOUT, "another one")
    assert [data["count"] for _, data in told] == [1, 10, 100, 1000]
    assert told[0] == (
        "peer.refused", {"peer": A, "cause": LAYOUT, "count": 1, "detail": "another one"},
    )  # fmt: skip
    assert trust.to_json()["refused"] == {A: {LAYOUT: 1234}}


def test_refusals_are_counted_by_peer_and_by_cause(trust, told):
    for peer, cause in ((A, LAYOUT), (A, LAYOUT), (A, NOT_FINITE), (B, LAYOUT)):
        trust.refuse(peer, cause)
    assert trust.to_json()["refused"] == {A: {LAYOUT: 2, NOT_FINITE: 1}, B: {LAYOUT: 1}}
    assert [(data["peer"], data["cause"]) for _, data in told] == [
        (A, LAYOUT), (A, NOT_FINITE), (B, LAYOUT),
    ]  # fmt: skip


def test_with_too_many_peers_the_oldest_counts_are_deleted(trust, monkeypatch):
    monkeypatch.setattr(trust_module, "KEPT_PEERS", 2)
    for peer in (A, B, A, C):
        trust.refuse(peer, DUPLICATE)
    assert list(trust.to_json()["refused"]) == [B, C]


def test_the_returned_counts_are_copies(trust):
    trust.refuse(A, LAYOUT)
    trust.to_json()["refused"][A][LAYOUT] = 0
    assert trust.to_json()["refused"] == {A: {LAYOUT: 1}}


# Drops in a row.


def drop(trust, rounds, *, dropped=(A,), kept=(B,)):
    given = dict.fromkeys((*dropped, *kept), 0.25)
    for _ in range(rounds):
        trust.add_round(given, dict.fromkeys(dropped, 0.0) | dict.fromkeys(kept, 0.25))


def test_a_peer_rejected_in_20_successive_rounds_is_reported_and_again_after_200(trust, told):
    drop(trust, SUSPICIOUS_ROUNDS - 1)
    assert (told, trust.to_json()["suspicious"]) == ([], {})
    drop(trust, 1)
    ((kind, data),) = told
    assert (kind, data["peer"], data["rounds"]) == ("peer.suspicious", A, 20)
    assert f"gossipctl block {A[:8]}" in data["advice"]
    drop(trust, 179)
    assert len(told) == 1
    drop(trust, 1801)
    assert [data["rounds"] for _, data in told] == [20, 200, 2000]
    assert trust.to_json()["suspicious"] == {A: 2000}
    assert not trust.blocks(A)


def test_a_round_in_which_the_peer_is_mixed_resets_the_count(trust, told):
    drop(trust, 19)
    trust.add_round({A: 0.25, B: 0.25}, {A: 0.01, B: 0.0})
    drop(trust, 19)
    assert told == []
    drop(trust, 1)
    assert len(told) == 1


@pytest.mark.parametrize(
    ("given", "used"),
    [
        ({}, {}),  # it did not arrive: that is no drop, and does not end the row either
        ({B: 0.5}, {B: 0.5}),
    ],
)
def test_a_round_without_the_peer_does_not_change_the_count(trust, told, given, used):
    drop(trust, 19)
    trust.add_round(given, used)
    drop(trust, 1)
    assert [data["rounds"] for _, data in told] == [20]


def test_a_weight_of_zero_without_the_rule_is_no_rejection(trust, told):
    for _ in range(2 * SUSPICIOUS_ROUNDS):
        trust.add_round({A: 0.0}, {A: 0.0})
    assert told == []


def test_a_round_in_which_all_neighbours_were_rejected_does_not_count(trust, told):
    alone = dict.fromkeys((A, B), 0.0)
    for _ in range(2 * SUSPICIOUS_ROUNDS):
        trust.add_round({A: 0.25, B: 0.25}, alone)
    assert (told, trust.to_json()["suspicious"]) == ([], {})
    # Nor does it end a row.
    drop(trust, 19)
    trust.add_round({A: 0.25, B: 0.25}, alone)
    trust.add_round({A: 0.25, B: 0.25}, {})
    drop(trust, 1)
    assert [(data["peer"], data["rounds"]) for _, data in told] == [(A, 20)]


def test_with_too_many_rejected_peers_the_oldest_is_deleted(trust, monkeypatch):
    monkeypatch.setattr(trust_module, "KEPT_PEERS", 2)
    monkeypatch.setattr(trust_module, "SUSPICIOUS_ROUNDS", 1)
    kept = ("d" * 52,)
    drop(trust, 3, dropped=(A, B), kept=kept)
    assert trust.to_json()["suspicious"] == {A: 3, B: 3}
    drop(trust, 1, dropped=(C,), kept=kept)
    assert trust.to_json()["suspicious"] == {B: 3, C: 1}


def test_another_job_resets_the_successive_rounds_and_keeps_refusals(trust, told):
    drop(trust, 19)
    trust.refuse(A, LAYOUT)
    trust.forget_run()
    drop(trust, 19)
    assert [kind for kind, _ in told] == ["peer.refused"]
    assert trust.to_json()["refused"] == {A: {LAYOUT: 1}}


# Too few neighbours.


@pytest.mark.parametrize("liars", range(1, 9))
def test_the_advised_degree_is_sufficient(liars):
    words = advice(liars, 0).split()
    assert advice(liars, int(words[words.index("gossip.degree") + 2])) == ""


def test_too_few_neighbours_in_successive_rounds_are_reported_once(trust, told):
    for neighbours in [*[3] * (SHORT_ROUNDS - 1), 4, *[3] * (SHORT_ROUNDS - 1)]:
        trust.check_tolerance(neighbours, 1)
    assert told == []
    for _ in range(3 * SHORT_ROUNDS):
        trust.check_tolerance(3, 1)
    said = {"neighbours": 3, "liars": 1, "reason": advice(1, 3)}
    assert told == [("robust.too_small", said)]


def test_too_few_neighbours_are_reported_again_for_another_job(trust, told):
    for _ in range(2):
        for _ in range(SHORT_ROUNDS):
            trust.check_tolerance(3, 1)
        trust.forget_run()
    assert len(told) == 2


# Blocks.


async def test_a_block_is_reported_once_and_survives_a_restart(trust, store, told):
    await trust.block(B, True)
    await trust.block(B, True)
    await trust.block(A, True)
    assert trust.blocked == (A, B)
    assert told == [("peer.blocked", {"peer": B}), ("peer.blocked", {"peer": A})]
    again = Trust(store, lambda kind, data: told.append((kind, data)))
    assert again.blocked == ()
    await again.restore()
    assert again.to_json()["blocked"] == [A, B]
    assert again.blocks(A)
    assert not again.blocks(C)
    await again.block(A, False)
    await again.block(C, False)
    assert told[2:] == [("peer.unblocked", {"peer": A})]
    await trust.restore()
    assert trust.blocked == (B,)


async def test_a_block_that_cannot_be_stored_has_no_effect(trust, store, told):
    store.full = True
    with pytest.raises(StoreFull):
        await trust.block(A, True)
    assert (trust.blocked, told) == ((), [])


async def test_two_simultaneous_blocks_are_both_stored(trust, store, told, clock):
    async def slowly(call, *arguments):
        await trio.sleep(1)
        return call(*arguments)

    store.in_thread = slowly
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trust.block, A, True)
        nursery.start_soon(trust.block, B, True)
    assert trust.blocked == (A, B)
    assert sorted(data["peer"] for _, data in told) == [A, B]
    again = Trust(store, lambda kind, data: None)
    await again.restore()
    assert again.blocked == (A, B)


async def test_at_the_first_start_no_peer_is_blocked(trust):
    await trust.restore()
    assert trust.to_json() == {"refused": {}, "suspicious": {}, "blocked": []}
