"""Seeded worlds with unequal and unreliable peers. Each ends in bounded time with one model, and
the claims of all headlines are checked against what the world knows."""

import math
import random
import re
from collections import Counter

import pytest
import trio

from daemon.advice.headline import headline
from learner.job.reading import job_from_table
from tests.daemon.unreliable_peers import STEPS, Owner, begin
from tests.daemon.worlds import World, have_one_model, seeds

NAMES = "abcdef"
ROUNDS = 30
LOOK_S = 1.3  # between two checks of all headlines
NEWS_S = 2.0  # until all peers have heard of a change
DEATH_S = 30.0  # and of a crash
PATIENCE_S = 60.0  # in a learner's first turn, and at the end
# The named ones have uneven rings, a stall in the first round, and a restart in a secure job.
SEEDS = sorted({*seeds(4), 33, 35, 57, 175})
LISTED = r"((?:[a-f], )*[a-f])\b"


def draw_job(draw, count):
    training = {"rounds": ROUNDS, "local_steps": STEPS, "checkpoint_every": 3}
    training |= draw.choice([{}, {}, {}, {"mode": "async", "merge": "end"}, {"min_peers": 2}])
    topology = draw.choice(["complete", "ring", "ring", "expander", "base-k"])
    table = {"algorithm": "dpsgd", "training": training, "gossip": {"topology": topology}}
    if draw.random() < 0.75:
        table["model"] = {"name": "script"}
    else:
        table |= {"model": {"name": "linear"}, "partition": {"kind": "iid", "parts": len(NAMES)}}
    if count > 4 and topology == "complete" and "mode" not in training:
        table["privacy"] = {"secure_aggregation": True}
        training["min_peers"] = 3
    print(table)
    return job_from_table(table, source="world")


class UnequalWorld(World):
    """Events happen to all owners at the same time. At most one peer is lost for good."""

    def __init__(self, start, seed):
        super().__init__(start, seed)
        draw = self.draw
        count = draw.randint(2, len(NAMES))
        self.job = draw_job(draw, count)
        ends_early = draw.choice([0, 0.5, 1])
        self.owners = {name: self._draw_owner(name, ends_early) for name in NAMES[:count]}
        self.late = NAMES[count - 1] if count > 2 and draw.random() < 0.4 else None
        self.lost = "b" if count > self.job.peers_needed and draw.random() < 0.3 else None
        self.claims = Counter()

    def _draw_owner(self, name, ends_early):
        draw = self.draw
        work_s = draw.choice([0.3, 0.3, 0.6, 3.0]) * draw.uniform(0.8, 1.2)
        steps = draw.randint(1, STEPS * ROUNDS) if draw.random() < ends_early else math.inf
        owner = Owner(name, self.job, work_s=work_s, steps=steps)
        for _ in range(draw.choice([0, 0, 1, 2])):
            owner.hangs[draw.randint(1, ROUNDS)] = draw.choice([3, 8, 30, 90])
        print(f"{name}: {work_s:.2f} s a round, {steps} steps, hangs {owner.hangs}")
        return owner

    @property
    def running(self):
        return [owner for owner in self.owners.values() if owner.is_up]

    async def start_peer(self, name, job):
        await self.owners[name].start(self.start)
        return self.owners[name].peer

    def crash(self, name):
        self.owners[name].is_up = False
        super().crash(name)

    async def live(self):
        owners = self.owners.values()
        # All rounds at the slowest pace, once more for a peer that returns, and every wait.
        limit_s = 2 * ROUNDS * max(owner.work_s for owner in owners) + 3 * PATIENCE_S
        limit_s += sum(sum(owner.hangs.values()) for owner in owners)
        await begin(self.start, [owner for owner in owners if owner.name != self.late])
        self.peers = {owner.name: owner.peer for owner in self.running}
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch)
            with trio.move_on_after(limit_s) as scope:
                async with trio.open_nursery() as events:
                    for owner in owners:
                        events.start_soon(
                            self._draw_event, owner, random.Random(self.draw.random())
                        )
                for _ in range(2):  # the last peer's model may make another one take it
                    await self.owners["a"].peer.until(self._is_over, 2 * limit_s)
                    await trio.sleep(2 * NEWS_S)
            nursery.cancel_scope.cancel()
        assert not scope.cancelled_caught, "the world did not end"

    def _is_over(self):
        return all(
            owner.is_finished or (owner.name == self.lost and owner.hung_s)
            for owner in self.running
        )

    async def _draw_event(self, owner, draw):
        await trio.sleep(draw.uniform(1, 30))
        lasts_s = draw.choice([0.1, 5, 25])
        event = draw.choice(["nothing", "nothing", "restart", "script crash"])
        if owner.name == self.late:
            event = "join"
        elif owner.name == self.lost:
            event = draw.choice(["crash", "endless hang"])
        elif owner.name == "a" and event == "restart":
            return
        self.log(f"drawn for {owner.name}: {event}")
        match event:
            case "script crash":
                owner.crash_script(lasts_s)
            case "endless hang":
                owner.hangs[0] = math.inf
            case "join":
                await trio.sleep(lasts_s)
                await self.befall(owner.name, event, lasts_s)
            case "crash" | "restart":
                await self.befall(owner.name, event, lasts_s)
        if event in ("join", "restart") and self.job.privacy.secure_aggregation:
            await trio.sleep(2 * NEWS_S)
            await self.approve_members()

    # The claims.

    async def _watch(self):
        shown = {}
        while True:
            await trio.sleep(LOOK_S)
            for owner in self.running:
                peer = owner.peer
                text = str(headline(peer.node, peer.job).message)
                if shown.get(owner.name) != (outline := re.sub(r"\d+", "", text)):
                    shown[owner.name] = outline
                    number = peer.progress.position.round
                    self.log(f"{owner.name}, round {number}: {text}")
                self._check(owner, text)

    def _check(self, owner, text):
        checks = {
            "the same model": self._check_same,
            f"another one at {LISTED}": self._check_different,
            "goes well": self._check_well,
            "has made no progress": self._check_own_stall,
            f"no progress at {LISTED}": self._check_stalled,
            "go on meanwhile": self._check_goes_on,
            rf"round has waited .* for {LISTED}": self._check_behind,
            f"{LISTED} is still training": self._check_behind,
            rf"averaging has waited .* for {LISTED}": self._check_unfinished,
            f"here, but not at {LISTED}": self._check_unfinished,
            f"mostly for {LISTED}": self._check_slower,
            r"waits for \d more peer": self._check_too_few,
        }
        for pattern, check in checks.items():
            if match := re.search(pattern, text):
                names = match[1].split(", ") if match.groups() else []
                named = [self.owners[name] for name in names if not self._has_just_crashed(name)]
                self.claims[check.__name__] += 1
                check(owner, *named)

    def _has_just_crashed(self, name):
        return self.since_crash_s(name) < DEATH_S

    def _check_same(self, owner):
        for other in self.running:
            if other.peer.progress.is_ready:
                assert have_one_model([owner.peer, other.peer])

    def _check_different(self, owner, *named):
        for other in named:
            if other.is_up and other.is_finished:
                assert not have_one_model([owner.peer, other.peer])

    def _check_well(self, owner):
        """It has completed a round lately, and no peer hangs for longer than noticing takes."""
        assert owner.peer.saw("train.round")
        slowest_s = max(other.work_s for other in self.owners.values())
        for other in self.running:
            is_known = len(other.peer.saw("train.round")) > 2  # how long its steps take
            noticed_s = max(5, 2 * slowest_s) if is_known else PATIENCE_S
            assert other.hung_s < noticed_s + NEWS_S

    def _check_own_stall(self, owner):
        self._check_stalled(owner, owner)

    def _check_stalled(self, owner, *named):
        for other in named:
            assert other.hung_s > 2 or trio.current_time() < other.woke_at + NEWS_S

    def _check_goes_on(self, owner):
        assert owner.peer.progress.state == "training"
        assert not owner.peer.local.members.stalled & set(owner.peer.progress.waits.awaited)

    def _check_behind(self, owner, *named):
        assert not owner.is_in_turn
        for other in named:
            assert other.peer.progress.position.round <= owner.peer.progress.position.round

    def _check_unfinished(self, owner, *named):
        assert not owner.is_in_turn
        assert not any(other.is_finished for other in named)

    def _check_slower(self, owner, *named):
        """In a sparse graph, the named partner may itself wait for the slow peer."""
        is_complete = self.job.gossip.topology == "complete"
        candidates = named if is_complete and named else self.owners.values()
        assert any(other.work_s > owner.work_s for other in candidates)

    def _check_too_few(self, owner):
        states = [other.peer.progress.state for other in self.running if not other.hung_s]
        assert states.count("training") < self.job.peers_needed


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.usefixtures("seldom_heartbeats")
async def test_a_world_ends_with_one_model_and_no_headline_is_false(peers, seed):
    async with peers() as start:
        world = UnequalWorld(start, seed)
        await world.live()
        finished = [owner for owner in world.running if owner.is_finished]
        for owner in finished:
            assert have_one_model([owner.peer, finished[0].peer])
            compared = (await owner.peer.call("train.status"))["final_models"]
            assert {*compared["same"], owner.name} >= {other.name for other in finished}
        print("checked claims:", dict(world.claims))
