"""Seeded worlds with crashes, cuts, restarts, late callers and clients that leave."""

import random

import pytest
import torch
import trio

from tests.daemon.averaging.callers import average, last_mean, members, together, with_arithmetic
from tests.daemon.worlds import seeds

TIMEOUT_S = 25
SEEDS = seeds(10)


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


MEANS = 8
LOOP_SEEDS = seeds(6)


@pytest.mark.parametrize("seed", LOOP_SEEDS)
async def test_loops_with_restarts_share_each_mean_and_end_together(peers, seed):
    """Each program trains from its last mean, and catches up when it is late or has restarted."""
    rng = random.Random(seed)
    names = list("abcde"[: rng.randint(3, 5)])
    weights = {name: rng.uniform(0.1, 50) for name in names}
    one_way_s = rng.choice([0.01, 0.05, 0.15])
    work_s = rng.choice([0, 0.3, 3])
    limits = {"min_peers": len(names) // 2 + 1, "timeout": TIMEOUT_S}
    if seed % 4 == 3:
        limits |= {"masked": True, "peers": names}
    faults = [rng.choice(["program", "daemon", "cut"]) for _ in range(2)]
    results = []
    scopes = {}

    def tensor(name, number):
        return torch.tensor([random.Random(f"{name} {number} {at}").random() for at in range(23)])

    async def train(name):
        done = None
        while done != MEANS:
            if done is None:
                answer = await last_mean(group[name], timeout=TIMEOUT_S)
            else:
                await trio.sleep(work_s * rng.uniform(0.5, 1.5))
                x = tensor(name, done + 1)
                answer = await average(
                    group[name], x, weight=weights[name], after=done, keep=True, **limits
                )
                assert answer.why or (answer.number == done + 1 and name in answer.peers)
            assert answer.took_s <= TIMEOUT_S + 0.01
            if answer.why is None:
                results.append(answer)
                done = answer.number
            elif answer.why == "none":
                done = 0
            else:
                done = None
                await trio.sleep(0.1)

    async def program(name):
        with trio.CancelScope() as scopes[name]:
            await train(name)

    async def disturb(fault, victim):
        await trio.sleep(rng.uniform(0, 3 * (work_s + 6 * one_way_s)))
        if fault == "cut":
            start.cut_off(victim)
            await trio.sleep(rng.choice([0.1, 3, 12]))
            start.cut_off()
            return
        scopes[victim].cancel()
        if fault == "daemon":
            group[victim].vanish()
        await trio.sleep(rng.choice([0.01, 1, 10]))
        if fault == "daemon":
            group[victim] = await start(victim, prepare=with_arithmetic)
        programs.start_soon(program, victim)

    async with peers() as start:
        start.network.one_way_s = one_way_s
        group = dict(zip(names, await members(start, names), strict=True))
        await trio.sleep(3)
        with trio.fail_after(600):
            async with trio.open_nursery() as programs:
                for name in names:
                    programs.start_soon(program, name)
                for fault in faults:
                    await disturb(fault, rng.choice(names[1:]))

    bits = {}
    for mean in results:
        total = sum(weights[peer] * tensor(peer, mean.number).double() for peer in mean.peers)
        true = total / sum(weights[peer] for peer in mean.peers)
        torch.testing.assert_close(mean.value.double(), true, atol=1e-6, rtol=0)
        assert bits.setdefault((mean.number, *mean.peers), mean.bits) == mean.bits
    assert {mean.number for mean in results} == set(range(1, MEANS + 1))
    if "cut" not in faults:
        assert len(bits) == MEANS
