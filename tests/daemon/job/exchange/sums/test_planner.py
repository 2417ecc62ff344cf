"""Longer turns between secure sums: real scripts in threads, on slow lines, in virtual time."""

import dataclasses
import time

import numpy as np
import pytest
import trio

import gossipd
from daemon.job.exchange.measurements.line_rates import PROBE
from daemon.job.exchange.sums.exchange import SumExchange
from learner.job.plans import max_span
from learner.job.reading import job_from_table
from learner.protocol.messages import LocalDone, RunLocal, Working
from learner.protocol.sums import Mask
from tests.daemon import unreliable_peers
from tests.daemon.test_slow_lines import Lines
from tests.daemon.unreliable_peers import begin, finish
from tests.daemon.worlds import have_one_model

pytestmark = [pytest.mark.gate, pytest.mark.usefixtures("seldom_heartbeats")]
ROUND_S = 1.0
STEPS = 10  # of a round
ROUNDS = 100
VALUES = 10_000
UPLOAD_S = 10.0  # of one model; so slow that a plan chooses its longest turns


class Script(unreliable_peers.Script):
    """Each step adds 1 to `count`, and noise and its owner's number to `w`."""

    def run(self):
        weights = {"count": np.zeros(1, np.float32), "w": np.zeros(VALUES, np.float32)}
        self.seen = []  # `round` and `steps_done` before each step
        rng = np.random.default_rng([self.owner.number, len(self.owner.peer.learners)])
        while not (self.folder / "control.script").exists() and not self.is_killed:
            time.sleep(0.002)
        try:
            self.peer = gossipd.attach(weights, data_dir=self.folder, **self.owner.options)
        except (gossipd.NotRunning, gossipd.Refused):
            assert self.is_killed
            return
        while not (self.peer.finished or self.is_killed) and len(self.seen) < self.owner.steps_left:
            self.seen.append((self.peer.round, self.peer.steps_done))
            weights["count"] += 1
            weights["w"] += self.owner.number + 20 * rng.random(VALUES, np.float32) - 10
            self.peer.step()
        if not self.is_killed:
            self.peer.wait()
        self.peer.close()


class Owner(unreliable_peers.Owner):
    """Its rounds take ROUND_S of virtual time, and its line carries a model in `upload_s`."""

    def __init__(self, name, job, lines, upload_s):
        super().__init__(name, job)
        self.lines = lines
        self.upload_s = upload_s
        self.options = {}  # for `attach`

    def _prepare(self, peer):
        super()._prepare(peer)
        self.lines.seconds[peer.id] = self.upload_s
        peer.overlay.fetch = self.lines._slowly(peer.id, peer.overlay.fetch)

    def _take_over(self, learner):
        super()._take_over(learner)
        inner_call = learner.call

        async def call(command, answer, payload=(), between=None):
            if isinstance(command, RunLocal):
                self._span = command.turn.span
            reply, data = await inner_call(command, answer, payload, between)
            if isinstance(reply, LocalDone):
                seconds = self._span * ROUND_S
                reply = dataclasses.replace(reply, seconds=seconds, steps_s=seconds)
            return reply, data

        learner.call = call

    async def _start_script(self, between):
        if self.script is None or self.script.is_killed:
            self.script = Script(self)

    async def _work(self, round, work_s, between):
        if not self.has_ended:
            await trio.sleep(self._span * ROUND_S)
            await between(Working(round, STEPS, STEPS))

    @property
    def sums(self):
        return [row for row in self.peer.saw("train.round") if "exchange_round" not in row]

    @property
    def spans(self):
        return [row["plan"]["rounds"] if row.get("plan") else 1 for row in self.sums]

    async def reach(self, round):
        await self.peer.until(lambda: self.peer.progress.position.round >= round, 3000)


def owners_of(upload_s, *, rounds=ROUNDS, training=(), **sections):
    # An inquiry of the guard would repeat steps.
    training = {"rounds": rounds, "min_peers": 3, "guard": False, **dict(training)}
    table = {"model": {"name": "script"}, "privacy": {"secure_aggregation": True}}
    job = job_from_table(table | {"training": training} | sections, source="test")
    lines = Lines({}, whole_bytes=4 * VALUES)
    return [Owner(name, job, lines, own_s) for name, own_s in zip("abcd", upload_s, strict=False)]


async def end_with_one_model(owners):
    """Every round's steps have counted once."""
    await finish(owners, 3000)
    assert have_one_model([owner.peer for owner in owners])
    steps = owners[0].job.training.rounds * STEPS
    assert float(owners[0].peer.model()[0]) == pytest.approx(steps, rel=1e-3)


async def test_slow_lines_get_longer_turns_of_whole_masked_updates(peers):
    owners = owners_of([UPLOAD_S, UPLOAD_S, 3 * UPLOAD_S], rounds=ROUNDS + 1)
    first, _, slow = owners
    async with peers() as start:
        await begin(start, owners)
        await end_with_one_model(owners)
        assert first.spans[:2] == [1, 1]
        assert len(set(first.spans[2:-1])) == 1
        assert first.spans[2] == max_span(first.job) > 1
        for owner in owners:
            assert owner.spans == first.spans
            assert not owner.peer.progress.sums.discarded
            assert all(row["bytes_received"] > 4 * VALUES for row in owner.sums)
            steps = range((ROUNDS + 1) * STEPS)
            assert owner.script.seen == [(step // STEPS + 1, step) for step in steps]
        assert float(first.peer.model()[1:].mean()) == pytest.approx(len(steps), rel=0.01)
        assert not [stream for *_, stream in first.lines.fetched if stream.startswith(PROBE)]
        assert first.sums[-2]["plan"]["slowest"] == slow.peer.id
        time_use = (await first.peer.call("train.status"))["time"]
        assert (time_use["limit"], time_use["whole_models"]) == ("the line of c", "")
        assert "A faster line helps" in time_use["advice"]


@pytest.mark.parametrize(
    ("upload_s", "sections", "is_longer", "tells_times"),
    [
        (0.05, {}, False, True),
        (UPLOAD_S, {"plan": {"auto": False}}, False, False),
        (UPLOAD_S, {"training": {"local_steps": STEPS}}, True, True),
        (UPLOAD_S, {"gossip": {"wire": "bf16"}, "plan": {"auto": True}}, True, True),
    ],
)
async def test_only_slow_lines_with_a_plan_get_longer_turns(
    peers, monkeypatch, upload_s, sections, is_longer, tells_times
):
    told = set()
    on_note = SumExchange.on_note

    def listen(exchange, peer, note):
        if ready := getattr(note, "ready", None):
            told.update((ready.steps_s, ready.sum_s))
        on_note(exchange, peer, note)

    monkeypatch.setattr(SumExchange, "on_note", listen)
    owners = owners_of([upload_s] * 3, **sections)
    async with peers() as start:
        await begin(start, owners)
        await owners[0].reach(6)
        assert (max(owners[0].spans) > 1) == is_longer
        assert any(told) == tells_times


async def test_a_plan_does_not_make_updates_repeat(peers):
    """Three rounds would draw 300 of one owner's 350 records."""
    owners = owners_of([UPLOAD_S] * 3)
    owners[1].options = {"samples": 350, "batch_size": 10}
    async with peers() as start:
        await begin(start, owners)
        await owners[0].reach(8)
        assert owners[0].spans[:5] == [1, 1, 2, 2, 2]
        assert not any(owner.peer.progress.sums.repeats for owner in owners)


@pytest.mark.parametrize(("options", "lost"), [({}, 0), ({"samples": 350, "batch_size": 10}, 1)])
async def test_a_joiner_takes_the_turn_of_the_others_or_shortens_it(peers, options, lost):
    *owners, late = owners_of([UPLOAD_S] * 4)
    late.options = options
    first = owners[0]
    async with peers() as start:
        await begin(start, owners)
        await first.reach(10)
        await late.start(start)
        await first.peer.until(lambda: first.sums[-1]["mixed"] == 3, 3000)
        await first.reach(first.peer.progress.position.round + 1)
        assert first.spans[-2:] == [2 if lost else max_span(first.job)] * 2
        sums = first.peer.progress.sums
        assert sums.discarded == lost
        assert sums.last_failure == ("d took a shorter turn" if lost else "")
        assert not first.peer.saw("sum.failed")
        assert not late.peer.progress.sums.repeats
        assert float(first.peer.model()[0]) >= first.peer.progress.position.round * STEPS - 0.1


async def test_a_failed_sum_and_a_script_that_ends_keep_the_turn(peers):
    owners = owners_of([UPLOAD_S] * 4)
    first, second, _, last = owners
    second.steps_left = 615
    async with peers() as start:
        await begin(start, owners)
        await first.reach(10)
        commands = last.peer.learner.commands
        masked = sum(isinstance(command, Mask) for command in commands)
        await last.peer.until(lambda: sum(isinstance(one, Mask) for one in commands) > masked, 100)
        last.peer.learner.die()
        await finish(owners, 3000)
        assert have_one_model([owner.peer for owner in owners])
        assert first.peer.progress.sums.discarded == len(first.peer.saw("sum.failed")) == 1
        assert set(first.spans[2:-1]) == {max_span(first.job)}
        assert sum(first.spans) == ROUNDS
        assert first.sums[-1]["mixed"] == 3
