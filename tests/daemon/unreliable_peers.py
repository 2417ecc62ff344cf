"""Peers in memory whose training hangs, ends early or crashes in virtual time.

Scripts are real ones in threads. Their steps take no time; `Owner` lets it pass before each turn.
"""

import math
import threading
import time

import numpy as np
import trio

import gossipd
from learner.job.reading import job_from_table
from learner.protocol.messages import AwaitScript, Configure, RunLocal, Working

STEPS = 2  # of a round
PAUSE_S = 0.5  # between two pauses of a learner whose script hangs
VALUES = 8


class Script(threading.Thread):
    """Adds 1 to its owner's weight in each step."""

    def __init__(self, owner):
        super().__init__(daemon=True)
        self.owner = owner
        self.folder = owner.peer.config.data_dir
        self.weights = {"w": np.zeros(VALUES, np.float32)}
        self.is_killed = False
        self.peer = None
        self.start()

    def run(self):
        owner = self.owner
        while not (self.folder / "control.script").exists() and not self.is_killed:
            time.sleep(0.002)
        try:
            self.peer = gossipd.attach(self.weights, data_dir=self.folder)
        except (gossipd.NotRunning, gossipd.Refused):
            assert self.is_killed
            return
        while not (self.peer.finished or self.is_killed) and owner.steps_left > 0:
            self.weights["w"][owner.number] += 1
            owner.steps_left -= 1
            self.peer.step()
        if not self.is_killed:
            self.peer.wait()
        self.peer.close()

    def kill(self):
        """End at the next step, and attach to no later learner."""
        self.is_killed = True
        if self.peer is not None and (training := self.peer._training) is not None:
            training.connection.attach = _no_daemon


def _no_daemon():
    raise gossipd.NotRunning("killed")


class Owner:
    """One machine over the restarts of its daemon, and the truth about its training."""

    def __init__(self, name, job, *, work_s=0.5, steps=math.inf):
        self.name = name
        self.number = ord(name) - ord("a")
        self.job = job
        self.work_s = work_s
        self.steps_left = steps
        self.peer = None
        self.script = None
        self.is_up = False
        self.is_in_turn = False
        self.has_ended = False
        self.hangs = {}  # seconds, by the round from which the next turn hangs
        self.hung_at = None
        self.woke_at = -math.inf
        self._script_returns_at = 0.0

    async def start(self, start):
        await start(self.name, work_s=self.work_s, prepare=self._prepare)
        self.is_up = True

    def crash(self):
        self.is_up = False
        self.peer.vanish()

    def crash_script(self, lasts_s):
        if self.script is not None and self.steps_left > STEPS:
            self.script.kill()
            self._script_returns_at = trio.current_time() + lasts_s

    @property
    def hung_s(self):
        return 0.0 if self.hung_at is None else trio.current_time() - self.hung_at

    @property
    def is_finished(self):
        return self.peer.progress.state.is_finished

    async def headline(self):
        headline = (await self.peer.call("node.status"))["headline"]
        return f"{headline['sentence']} {headline['advice']}"

    def last_reason(self):
        """What the script reads after `peer.wait()`."""
        self.script.join(60)
        return self.script.peer.reason

    def _prepare(self, peer):
        self.peer = peer
        peer.on_started = self._take_over

    def _take_over(self, learner):
        assert len(self.peer.learners) < 5, "the learner starts again and again"
        inline_call = learner.call
        inline_die = learner.die

        async def call(command, answer, payload=(), between=None):
            if isinstance(command, (Configure, AwaitScript)) and self.job.trains_script:
                await self._start_script(between)
            reply, data = await inline_call(command, answer, payload, between)
            if isinstance(command, RunLocal):
                self.has_ended = reply.ended
            return reply, data

        def die(how="killed by SIGKILL"):
            if self.script is not None:
                self.script.kill()
            inline_die(how)

        learner.call = call
        learner.die = die
        learner._work = self._work

    async def _start_script(self, between):
        while trio.current_time() < self._script_returns_at:
            await between(Working(0, 0, 0, "no training script is attached to this peer"))
            await trio.sleep(PAUSE_S)
        if self.script is None or self.script.is_killed:
            self.script = Script(self)

    async def _work(self, round, work_s, between):
        if self.has_ended and self.job.training.mode == "sync":
            await trio.sleep(0.001)
            return
        self.is_in_turn = True
        try:
            if not self.has_ended and min(self.hangs, default=math.inf) <= round:
                await self._hang(self.hangs.pop(min(self.hangs)), round, between)
            for done in range(1, STEPS + 1):
                await trio.sleep(work_s / STEPS)
                await between(Working(round, done, STEPS))
        finally:
            self.is_in_turn = False

    async def _hang(self, lasts_s, round, between):
        self.hung_at = trio.current_time()
        try:
            while self.hung_s < lasts_s:
                await trio.sleep(PAUSE_S)
                if self.job.trains_script:  # a built-in trainer hangs with its learner
                    await between(Working(round, 0, STEPS))
        finally:
            self.hung_at = None
            self.woke_at = trio.current_time() + self.work_s / STEPS


def owners_of(names, sections=(), **training):
    table = {"algorithm": "dpsgd", "model": {"name": "script"}, "plan": {"auto": False}}
    table |= dict(sections)
    table["training"] = {"local_steps": STEPS, "min_peers": 1, **training}
    job = job_from_table(table, source="test")
    return [Owner(name, job) for name in names]


async def finish(owners, within_s=300.0):
    await owners[0].peer.until(lambda: all(owner.is_finished for owner in owners), within_s)


async def begin(start, owners):
    """Start the daemons, and submit the job when all know each other."""
    for owner in owners:
        await owner.start(start)
    first = owners[0]
    await first.peer.until(
        lambda: all(owner.peer.overlay.members.live_count == len(owners) for owner in owners)
    )
    await trio.sleep(1)
    await first.peer.job.submit(first.job)
