"""Seeded worlds with crashes, cuts, late callers and clients that leave."""

import random

import pytest
import torch
import trio

from tests.daemon.averaging.callers import average, members, together

TIMEOUT_S = 25
SEEDS = [*range(4), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 40))]


@pytest.mark.parametrize("seed", SEEDS)
async def test_each_call_gets_the_true_mean_of_its_peers_or_an_error_in_time(peers, seed):
    rng = random.Random(seed)
    names = list("abcdef"[: rng.randint(3, 6)])
    values = {name: torch.tensor([rng.gauss(0, 1) for _ in range(23)]) for name in names}
    weights = {name: rng.uniform(0.1, 50) for name in names}
    one_way_s = rng.choice([0.01, 0.05, 0.15])
    masking = {"masked": True, "peers": names} if seed % 4 == 3 else {}
    delays_s = dict.fromkeys(names, 0.0)
    if rng.random() < 0.5:
        delays_s[rng.choice(names)] = rng.choice(
            [rng.uniform(0, 10), 2 + rng.uniform(0, 6 * one_way_s)]
        )
    sum_at_s = max(delays_s.values()) if masking else min(2, max(delays_s.values()))
    fault = rng.choice(["crash", "crash", "cut", "cut", "leave"])
    fault_at_s = sum_at_s + rng.uniform(0, 8 * one_way_s)
    victims = rng.sample(names, rng.randint(1, len(names) // 2))

    def call(name, **more):
        return average(group[name], values[name], weight=weights[name], timeout=TIMEOUT_S, **more)

    def first_call(name):
        leaves_after_s = fault_at_s if fault == "leave" and name in victims else 1e9
        return call(name, after_s=delays_s[name], leaves_after_s=leaves_after_s, **masking)

    async def disturb():
        await trio.sleep(fault_at_s)
        if fault == "crash":
            for name in victims:
                group[name].vanish()
        elif fault == "cut":
            start.cut_off(*victims)
            await trio.sleep(rng.choice([0.1, 3, 12]))
            start.cut_off()

    async with peers() as start:
        start.network.one_way_s = one_way_s
        group = dict(zip(names, await members(start, names), strict=True))
        await trio.sleep(3)
        _, *answers = await together(disturb(), *map(first_call, names))
        alive = [name for name in names if fault != "crash" or name not in victims]
        await group[alive[0]].until(
            lambda: all(len(group[name].overlay.links) == len(alive) - 1 for name in alive)
        )
        afterwards = await together(*(call(name, key="next") for name in alive))

    assert [answer.peers for answer in afterwards] == [alive] * len(alive)
    bits = {}
    for name, answer in zip(names, answers, strict=True):
        assert answer.took_s <= TIMEOUT_S + 0.01
        if answer.why is None:
            assert name in answer.peers
            assert len(answer.peers) >= (len(names) if masking else 2)
            total = sum(weights[peer] * values[peer].double() for peer in answer.peers)
            true = total / sum(weights[peer] for peer in answer.peers)
            torch.testing.assert_close(answer.value.double(), true, atol=1e-6, rtol=0)
            assert bits.setdefault(tuple(answer.peers), answer.bits) == answer.bits
    sound = [
        answers[at] for at, name in enumerate(names) if name not in victims and not delays_s[name]
    ]
    if fault != "cut" and not masking and len(sound) >= 2:
        assert {answer.why for answer in sound} == {None}
        assert len({answer.bits for answer in sound}) == 1
