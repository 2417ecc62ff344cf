"""Jobs with a plan: real scripts in threads, over lines of limited speed, in virtual time."""

import dataclasses
import math
import time

import numpy as np
import pytest
import trio

import gossipd
from daemon.job.exchange.plans.exchange import PlannedExchange
from daemon.job.processes.learner_process import LearnerFailed
from daemon.job.state import waiting
from daemon.job.state.messages import Conditions, InHistory, TrainState
from learner.job.reading import job_from_table
from learner.protocol.messages import Encoded, LoadKernels, LocalDone, Mixed, RunLocal, Working
from learner.slices import commands
from learner.slices.succession import joined
from tests.daemon import unreliable_peers
from tests.daemon.job.posting.test_notice_transfer import heard, listen
from tests.daemon.test_slow_lines import Lines
from tests.daemon.unreliable_peers import begin, finish
from tests.daemon.worlds import World, have_one_model, seeds

STEP_S = 0.1
STEPS = 10  # of a round
VALUES = 10_000
UPLOAD_S = 32 * STEP_S  # of one model
pytestmark = [pytest.mark.gate, pytest.mark.usefixtures("seldom_heartbeats")]


@pytest.fixture(autouse=True)
def small_model(monkeypatch):
    """The model is far smaller than a real one, and so are the rates of the lines."""
    monkeypatch.setattr(waiting, "MIN_RATE", 1000)


class Script(unreliable_peers.Script):
    """Each step adds 1 to `count`, and noise and its owner's number to `w`."""

    def run(self):
        self.weights = {"count": np.zeros(1, np.float32), "w": np.zeros(VALUES, np.float32)}
        self.seen = []  # `round` and `steps_done` before each step
        noise = np.random.default_rng(self.owner.number).normal(size=(7, VALUES))
        while not (self.folder / "control.script").exists() and not self.is_killed:
            time.sleep(0.002)
        try:
            self.peer = gossipd.attach(self.weights, data_dir=self.folder)
        except (gossipd.NotRunning, gossipd.Refused):
            assert self.is_killed
            return
        while not (self.peer.finished or self.is_killed) and len(self.seen) < self.owner.steps_left:
            self.seen.append((self.peer.round, self.peer.steps_done))
            self.weights["count"] += 1
            self.weights["w"] += self.owner.number + noise[len(self.seen) % len(noise)]
            self.peer.step()
        if not self.is_killed:
            self.peer.wait()
        self.peer.close()


class Owner(unreliable_peers.Owner):
    """Its steps take STEP_S of virtual time, also those that overlap with an exchange."""

    on_prepared = staticmethod(lambda peer: None)
    script_class = Script

    def _prepare(self, peer):
        super()._prepare(peer)
        self._command = None
        self._overlap = 0
        self._overlap_ends_at = 0.0
        self.on_prepared(peer)

    def _take_over(self, learner):
        super()._take_over(learner)
        inner_call = learner.call

        async def call(command, answer, payload=(), between=None):
            if isinstance(command, RunLocal):
                self._command = command
            reply, data = await inner_call(command, answer, payload, between)
            if isinstance(reply, LocalDone):
                self._overlap = (command.leg or command.turn).overlap
                self._overlap_ends_at = trio.current_time() + self._overlap * STEP_S
                reply = dataclasses.replace(reply, step_s=STEP_S, steps_s=reply.steps * STEP_S)
            elif isinstance(reply, (Encoded, Mixed)):
                reply = dataclasses.replace(reply, seconds=0.0)
            return reply, data

        learner.call = call

    async def _start_script(self, between):
        if self.script is None or self.script.is_killed:
            self.script = self.script_class(self)

    async def _work(self, round, work_s, between):
        if self.has_ended:
            return
        if min(self.hangs, default=math.inf) <= round:
            await self._hang(self.hangs.pop(min(self.hangs)), round, between)
        await trio.sleep_until(self._overlap_ends_at)
        leg = self._command.leg
        steps = (leg.steps if leg else self._command.turn.span * STEPS) - self._overlap
        await trio.sleep(max(0, steps) * STEP_S)
        await between(Working(round, steps, steps))

    @property
    def all_rows(self):
        return [row for row in self.peer.saw("train.round") if row.get("merged") is None]

    @property
    def rows(self):
        """Those with an exchange."""
        return [row for row in self.all_rows if "exchange_round" not in row]

    @property
    def plans(self):
        return [row.get("plan") for row in self.rows]

    def share_in_steps(self):
        rows = self.all_rows[1:]  # the first one has the probes
        return sum(row["steps_s"] for row in rows) / sum(row["round_s"] for row in rows)


class Network:
    """The owners of one job, with the seconds in which each one's line carries a model."""

    def __init__(self, upload_s, *, rounds, **sections):
        # An inquiry of the guard would repeat steps.
        training = {"rounds": rounds, "min_peers": len(upload_s), "guard": False}
        training |= sections.pop("training", {})
        table = {"model": {"name": "script"}, "training": {"min_peers": 1} | training, **sections}
        self.job = job_from_table(table, source="test")
        self.upload_s = upload_s
        self.lines = Lines({}, whole_bytes=4 * VALUES)
        self.owners = [self.new_owner(name) for name in upload_s]

    def new_owner(self, name):
        def connect(peer):
            self.lines.seconds[peer.id] = self.upload_s[name]
            peer.overlay.fetch = self.lines._slowly(peer.id, peer.overlay.fetch)

        owner = Owner(name, self.job)
        owner.on_prepared = connect
        return owner

    async def train(self, start):
        await begin(start, self.owners)
        await finish(self.owners, 3000)
        assert have_one_model([owner.peer for owner in self.owners])
        assert not [event for owner in self.owners for event in owner.peer.saw("peer.refused")]


def lines_of(names, upload_s=UPLOAD_S, **others):
    return dict.fromkeys(names, upload_s) | others


def check_mean(network, tolerance=1e-3):
    """Every owner has counted the same, and every step once."""
    steps = network.job.training.rounds * STEPS
    count, *weights = network.owners[0].peer.model().tolist()
    mean_number = np.mean([owner.number for owner in network.owners])
    assert count == pytest.approx(steps, rel=tolerance)
    assert np.mean(weights) == pytest.approx(mean_number * steps, rel=0.02)


@pytest.mark.parametrize(
    ("upload_s", "min_share"),
    [
        (lines_of("abcd"), 0.65),
        (lines_of("abcd", d=5 * UPLOAD_S), 0.45),  # these lines are as slow in both directions
        (lines_of("abcd", 5 * UPLOAD_S), 0.4),
    ],
)
async def test_slow_lines_cost_little_time_and_no_weight(peers, upload_s, min_share):
    network = Network(upload_s, rounds=75 if min_share < 0.6 else 50)
    async with peers() as start:
        await network.train(start)
        check_mean(network)
        for owner in network.owners:
            assert owner.share_in_steps() > min_share
            assert {row["mixed"] for row in owner.rows} == {len(upload_s) - 1}
            assert all(plan["bits"] and not plan["overlap"] for plan in owner.plans)
            steps = range(network.job.training.rounds * STEPS)
            assert owner.script.seen == [(step // STEPS + 1, step) for step in steps]
        slowest = network.owners[-1].peer.id if len(set(upload_s.values())) > 1 else None
        assert network.owners[0].plans[-2]["slowest"] == slowest


@pytest.mark.parametrize(
    ("upload_s", "sections"),
    [
        (0.05, {}),
        (UPLOAD_S, {"gossip": {"wire": "fp32"}}),
        (UPLOAD_S, {"plan": {"auto": False}}),
    ],
)
async def test_quick_lines_and_named_settings_keep_the_exchange(peers, upload_s, sections):
    network = Network(lines_of("abc", upload_s), rounds=4, **sections)
    async with peers() as start:
        await network.train(start)
        assert [owner.plans for owner in network.owners] == [[None] * 4] * 3
        assert LoadKernels() not in network.owners[0].peer.learners[-1].commands


@pytest.mark.quick
async def test_the_plan_follows_a_line_that_changes(peers):
    network = Network(lines_of("abc", 0.05), rounds=60, algorithm="dpsgd")
    first = network.owners[0]
    async with peers() as start:
        await begin(start, network.owners)
        for round, upload_s in [(10, UPLOAD_S), (35, 0.05)]:
            await first.peer.until(lambda round=round: first.peer.progress.position.round >= round)
            network.lines.seconds = dict.fromkeys(network.lines.seconds, upload_s)
        await finish(network.owners)
        check_mean(network)
        plans = {row["round"]: row.get("plan") for row in first.rows}
        assert [plans[round] for round in (*range(1, 11), *range(45, 61))] == [None] * 26
        assert all(plans[round]["bits"] for round in plans if 17 <= round < 35)


@pytest.mark.quick
async def test_a_fixed_plan_gives_the_same_bits_on_any_line(peers, tmp_path):
    models = []
    for upload_s in (0.05, UPLOAD_S):
        plan = {"bits": 2.0, "rounds": 3, "overlap": 25}
        network = Network(lines_of("abc", upload_s), rounds=12, plan=plan)
        async with peers() as start:
            await network.train(start)
            check_mean(network)
            first = network.owners[0]
            assert [row["round"] for row in first.rows] == [1, 4, 7, 10, 12]
            assert [plan["overlap"] for plan in first.plans] == [0, 25, 25, 19, 0]
            models.append(first.peer.model())
        for name in "abc":
            (tmp_path / name).rename(tmp_path / f"{name} {upload_s}")
    assert models[0].equal(models[1])


@pytest.mark.quick
async def test_each_round_of_a_long_turn_has_its_row_and_the_sums_are_right(peers):
    network = Network(
        lines_of("ab"), rounds=13, plan={"bits": 3.0, "rounds": 6}, training={"merge": "never"}
    )
    async with peers() as start:
        await network.train(start)
        peer = network.owners[0].peer
        whole = peer.progress.time_use.whole
        for rows in network.owners[0].all_rows, (await peer.call("metrics.get"))["history"]:
            assert [row["round"] for row in rows] == list(range(1, 14))
            assert [row["round"] for row in rows if row["mixed"]] == [1, 7, 13]
            assert sum(row["bytes_sent"] for row in rows) == whole.bytes_sent
            assert sum(row["round_s"] for row in rows) == pytest.approx(whole.total_s)
            assert sum(row["steps_s"] for row in rows) == pytest.approx(13 * STEPS * STEP_S)
        assert not peer.saw("train.warning")


async def test_a_stall_is_noticed_within_a_long_turn(peers):
    network = Network(lines_of("ab", 0.05), rounds=41, plan={"rounds": 20})
    first = network.owners[0]
    first.hangs[2] = 15.0
    async with peers() as start:
        await network.train(start)
        assert first.peer.saw("train.stalled")[0]["round"] == 1


@pytest.mark.parametrize("gossip", [{}, {"topology": "expander"}])
async def test_nine_owners_on_quick_lines_mix_with_all_unless_the_graph_is_named(peers, gossip):
    network = Network(lines_of("abcdefghi", 0.001), rounds=3, gossip=gossip)
    async with peers() as start:
        await network.train(start)
        mixed = {row["mixed"] for owner in network.owners for row in owner.rows}
        assert max(mixed) <= 6 if gossip else mixed == {8}
        shown = await network.owners[0].peer.call("job.show")
        assert shown["mixes_with_all"] == (not gossip)
        assert shown["template"]["training"]["local_steps"] == STEPS


async def test_the_others_go_on_without_a_line_below_the_stated_rate(peers):
    network = Network(lines_of("abc", 1.0), rounds=30)
    first, _, last = network.owners
    async with peers() as start:
        await begin(start, network.owners)
        await first.peer.until(lambda: first.peer.progress.position.round >= 2)
        network.lines.seconds[last.peer.id] = 400.0
        await finish(network.owners, 5000)
        assert have_one_model([owner.peer for owner in network.owners])
        assert sum(row["slow"] for row in first.rows) > len(first.rows) / 2
        # The two others may find that out in different rounds, also at each new try, and then lose
        # that exchange.
        assert [row["mixed"] for row in first.rows].count(0) <= 5


async def test_a_transfer_that_begins_slowly_leaves_no_owner_out(peers):
    network = Network(lines_of("abc"), rounds=8)
    first, _, last = network.owners
    async with peers() as start:
        await begin(start, network.owners)
        await first.peer.until(lambda: first.peer.progress.position.round >= 2)
        network.lines.seconds[last.peer.id] = 60.0
        await trio.sleep(8)
        network.lines.seconds[last.peer.id] = UPLOAD_S
        await finish(network.owners)
        assert {row["mixed"] for row in first.rows} == {2}


async def test_a_named_topology_keeps_its_neighbours_and_compresses(peers):
    network = Network(lines_of("abcde"), rounds=20, gossip={"topology": "ring"})
    async with peers() as start:
        await network.train(start)
        check_mean(network)
        for owner in network.owners:
            assert {row["mixed"] for row in owner.rows} == {2}
            assert all(plan["bits"] and plan["rounds"] == 1 for plan in owner.plans[:-1])
            senders = {other for me, other, stream in network.lines.fetched
                       if (me, stream) == (owner.peer.id, "round")}  # fmt: skip
            assert len(senders) == 2
            rows = owner.rows[2:-1]
            assert sum(row["steps_s"] for row in rows) > 0.6 * sum(row["round_s"] for row in rows)


@pytest.mark.quick
async def test_copies_are_mixed_beside_a_script_that_has_ended(peers):
    network = Network(
        lines_of("abcd", 0.05), rounds=6, gossip={"topology": "ring"}, plan={"bits": 2}
    )
    first, *_, last = network.owners
    last.steps_left = STEPS
    async with peers() as start:
        await network.train(start)
        assert [len(owner.peer.learners) for owner in network.owners] == [1] * 4
        assert [row["mixed"] for row in first.rows] == [2] * 6
        assert float(first.peer.model()[0]) > 0.7 * 6 * STEPS


async def test_a_blocked_member_gets_no_message(peers):
    network = Network(lines_of("abc"), rounds=16, training={"min_peers": 2})
    first, second, blocked = network.owners
    async with peers() as start:
        await begin(start, network.owners)
        await first.peer.until(lambda: first.peer.progress.position.round >= 3)
        await first.peer.job.block(blocked.peer.id, True)
        await first.peer.until(lambda: first.peer.progress.position.round >= 5)
        network.lines.fetched.clear()
        await finish(network.owners, 3000)
        pairs = {frozenset(fetched[:2]) for fetched in network.lines.fetched}
        assert {first.peer.id, blocked.peer.id} not in pairs
        assert [owner.rows[-2]["mixed"] for owner in (first, second, blocked)] == [1, 2, 1]


async def test_partners_know_each_others_round_when_a_history_ends_after_a_long_turn(peers):
    plan = {"bits": 3.0, "rounds": 3}
    network = Network(lines_of("abc"), rounds=21, plan=plan, training={"min_peers": 2})
    first, second, blocked = network.owners
    async with peers() as start:
        await begin(start, network.owners)
        await first.peer.until(lambda: first.peer.progress.position.round >= 4)
        await first.peer.job.block(blocked.peer.id, True)
        await finish(network.owners, 3000)
        assert all(row["mixed"] for row in second.rows)


@pytest.mark.quick
async def test_a_partner_that_plans_nothing_is_mixed_in_every_round(peers, monkeypatch):
    network = Network(lines_of("abc"), rounds=5)
    create = PlannedExchange.__init__

    def without_plan_at_c(exchange, setup):
        if setup.local.overlay.my_id == network.owners[2].peer.id:
            setup = dataclasses.replace(setup, has_plan=lambda: False)
        create(exchange, setup)

    monkeypatch.setattr(PlannedExchange, "__init__", without_plan_at_c)
    async with peers() as start:
        await network.train(start)
        for owner in network.owners:
            assert [(row["mixed"], row.get("plan")) for row in owner.rows] == [(2, None)] * 5


class PlannedWorld(World):
    """Events happen one after the other, at any moment of a turn or its exchange."""

    def __init__(self, start, seed):
        super().__init__(start, seed)
        gossip = {"topology": "ring"} if seed % 2 == 1 else {}
        upload_s = {name: self.draw.choice([1.0, UPLOAD_S, 8.0]) for name in "abcde"}
        self.network = Network(upload_s, rounds=90, training={"min_peers": 2}, gossip=gossip)
        self.owners = {owner.name: owner for owner in self.network.owners}

    async def start_peer(self, name, job):
        await self.owners[name].start(self.start)
        return self.owners[name].peer

    async def happen(self):
        draw = self.draw
        await trio.sleep(draw.uniform(2, 15))
        events = ["restart", "cut", "pause", "learner dies", "stall", "line"]
        absent = sorted(self.owners.keys() - self.peers.keys())
        events += ["join"] if absent else []
        events += ["crash"] if len(self.peers) > 3 else []
        event = draw.choice(events)
        name = absent[0] if event == "join" else draw.choice(sorted(self.peers)[1:])
        lasts_s = draw.choice([0.05, 2.0, 12.0])
        if event == "stall":
            self.log(f"stall, {name}, {lasts_s} s")
            self.owners[name].hangs[0] = lasts_s
        elif event == "line":
            self.log(f"line, {name}")
            self.network.lines.seconds[self.peers[name].id] = draw.choice([0.1, 1.0, 8.0])
        else:
            await self.befall(name, event, lasts_s)


@pytest.mark.parametrize("seed", seeds(2))
async def test_a_world_ends_with_one_model_and_applies_no_update_twice(peers, seed):
    async with peers() as start:
        world = PlannedWorld(start, seed)
        await begin(start, world.network.owners[:3])
        world.peers = {name: world.owners[name].peer for name in "abc"}
        first = world.owners["a"]
        for _ in range(4):
            if first.peer.progress.position.round < 45:
                await world.happen()
        owners = [world.owners[name] for name in world.peers]
        await finish(owners, 2000)
        await trio.sleep(30)

        assert have_one_model(world.peers.values())
        assert not [event for peer in world.peers.values() for event in peer.saw("peer.refused")]
        # All have found together again, and send changes.
        assert first.rows[-2]["mixed"] == first.rows[-2]["neighbours"] >= min(2, len(owners) - 1)
        assert first.plans[-2]["bits"]
        # A cut-off peer repeats rounds, and a returning one lacks some.
        most = max(len(owner.script.seen) for owner in owners)
        assert 0.9 * 90 * STEPS < float(first.peer.model()[0]) < most + 0.01


async def test_only_members_that_may_train_get_the_times(peers):
    network = Network(lines_of("ab"), rounds=4)
    async with peers() as start:
        await begin(start, network.owners)
        a, b = (owner.peer for owner in network.owners)
        onlooker = await start("onlooker", learner={"enabled": False})
        onlooker.overlay.describe_me(learner=False)
        await trio.sleep(1)
        listen(b)
        listen(onlooker)
        await finish(network.owners, 3000)
        assert onlooker.id in a.overlay.links
        assert heard(b, Conditions)
        assert heard(b, InHistory)
        assert heard(onlooker, TrainState)
        assert not heard(onlooker, Conditions)
        assert not heard(onlooker, InHistory)


@pytest.mark.quick
async def test_a_turn_of_several_rounds_is_counted_and_timed_by_rounds(peers, monkeypatch):
    network = Network(lines_of("ab"), rounds=17, plan={"bits": 4.0, "rounds": 3, "overlap": 12})
    reports = []
    monkeypatch.setattr(commands, "joined", lambda given: reports.extend(given) or joined(given))
    async with peers() as start:
        await begin(start, network.owners)
        await finish(network.owners)
        check_mean(network)
        assert max(plan["rounds"] for plan in network.owners[0].plans) == 3
        assert [report.steps_s for report in reports] == pytest.approx([STEPS * STEP_S] * 28)
        for owner in network.owners:
            assert owner.script.seen == [(step // STEPS + 1, step) for step in range(17 * STEPS)]


@pytest.mark.parametrize("topology", ["complete", "ring"])
async def test_beside_an_owner_without_numba_all_send_whole_models(peers, topology):
    sections = {"plan": {"bits": 3.0}, "gossip": {"topology": topology}}
    network = Network(lines_of("abc", 0.05), rounds=6, **sections)
    broken = network.owners[1]
    connect = broken.on_prepared

    def without_numba(peer):
        connect(peer)
        peer.faults[LoadKernels] = LearnerFailed("library", "no numba")

    broken.on_prepared = without_numba
    async with peers() as start:
        await network.train(start)
        for owner in network.owners:
            assert [(row["mixed"], row.get("plan")) for row in owner.rows[1:]] == [(2, None)] * 5
            status = await owner.peer.call("train.status")
            assert "numba, which cannot be loaded at b " in status["time"]["whole_models"]
            assert status["time"]["plan"] is None
