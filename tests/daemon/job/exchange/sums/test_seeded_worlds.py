"""Seeded worlds of 3 to 16 members, which crash, stall, pause, join late, are cut off and are
restored from old backups, in any step of a round.

SUM_WORLDS=1000 python -m pytest -s tests/daemon/job/exchange/sums/test_seeded_worlds.py  # more
"""

import os
import random
from collections import Counter
from functools import partial

import pytest

from daemon.job.state.approved_members import ApprovedMembers
from tests.daemon.job.exchange.sums.world import WORK_S, World

FAULTS = ("crash", "restore", "stall", "cut", "cut off", "split", "pause")
STEPS = ("trains", "ready", "masked", "masked", "sliced", "sliced", "fetches")
SIZES = (3, 4, 5, 6, 4, 5, 8, 3, 4, 5, 7, 4, 5, 6)


def happen(world, peer, fault):
    draw, others = world.draw, [one for one in world.peers.values() if one is not peer]
    lasts_s, is_noticed = draw.choice((0.3, 3.0, 12.0, 20.0, 45.0)), draw.random() < 0.5
    match fault:
        case "crash" | "restore":
            joint = draw.choice(peer.saved) if fault == "restore" else None
            peer.crash()
            world.after(lasts_s, lambda: peer.start(joint))
        case "stall":
            peer.stall(lasts_s)
        case "cut" | "cut off":
            for other in [draw.choice(others)] if fault == "cut" else others:
                world.cut(peer, other, lasts_s, is_noticed=is_noticed)
        case "split":
            side = [peer, *draw.sample(others, len(others) // 2)]
            for one in side:
                for other in (other for other in others if other not in side):
                    world.cut(one, other, lasts_s, is_noticed=is_noticed)
        case "pause":
            peer.pause(True)
            world.after(lasts_s, lambda: peer.run(lambda: peer.pause(False)))


def live(seed, *, sums_again=False):
    """A world at its end, and its faults. Large worlds are few, because they take long."""
    draw = random.Random(seed)
    members = 9 + seed // 12 % 8 if seed % 12 == 11 else SIZES[seed % len(SIZES)]
    late = draw.randrange(min(3, members - 2))
    smallest = draw.choice((3, max(3, (members - late) // 2 + 1)))
    rounds = 6 if members <= 8 else 3
    world = World(members, smallest=smallest, rounds=rounds, seed=seed, sums_again=sums_again)
    world.after(1.0, partial(setattr, world, "jitter_s", draw.choice((0.0, 0.1, 2.0))))
    peers, faults = draw.sample(list(world.peers.values()), members), Counter()
    founders, repeats = peers[late:], seed % 10 == 9
    for peer in founders:
        peer.approved = ApprovedMembers(frozenset(one.name for one in founders), smallest)
        peer.repeats = repeats

    def on_step(peer, step):
        if faults.total() < 8 and draw.random() < STEPS.count(step) / (5 * members):
            faults[fault := draw.choice(FAULTS)] += 1
            happen(world, peer, fault)

    for peer in peers:
        peer.work_s = WORK_S * draw.choice((0.05, 1, 1, 2))
        peer.on_step = lambda step, peer=peer: on_step(peer, step)
    for peer in peers[:late]:
        world.after(draw.uniform(0, rounds * WORK_S), peer.start)
    start = world.start if members <= 5 else world.start_together
    return start(founders).run(), faults


def check(world):
    (model,) = world.models()
    assert model.round == world.rounds
    assert len(world.running()) == len(world.peers)
    keys = Counter(mask.members[peer.name].key for peer, mask, _, _ in world.masked)
    assert max(keys.values()) == 1
    fresh = Counter(update for peer, _, update, _ in world.masked if not peer.repeats)
    assert max(fresh.values(), default=1) == 1
    for peer, mask, _, approved in world.masked:
        assert len(approved.members & mask.members.keys()) >= approved.smallest >= 3
        assert not peer.repeats or mask.members.keys() == approved.members
    assert not world.exposed()


@pytest.mark.parametrize("seed", range(4))
def test_a_world_ends_with_one_model_and_exposes_no_update(seed):
    world, faults = live(seed)
    assert faults
    check(world)


def test_100_worlds_end_with_one_model_and_expose_no_update():
    seen, sizes = Counter(), set()
    for seed in range(int(os.environ.get("SUM_WORLDS", "100"))):
        world, faults = live(seed)
        try:
            check(world)
        except (AssertionError, ValueError) as error:
            raise AssertionError(f"seed {seed}") from error
        sizes.add(len(world.peers))
        seen += faults + Counter(faults=faults.total(), masked=len(world.masked))
        seen["discarded"] += sum(g.was_masked for p in world.peers.values() for g in p.given_up)
    print(dict(seen))
    assert sizes == set(range(3, 17))
    assert all(seen[fault] > 30 for fault in FAULTS)
    assert seen["discarded"] > 200


def test_the_check_finds_updates_if_a_failed_sum_is_repeated():
    seeds = range(11)
    exposing = [seed for seed in seeds if live(seed, sums_again=True)[0].exposed()]
    print(f"{len(exposing)} of {len(seeds)} worlds expose an update")
    assert len(exposing) >= 3
