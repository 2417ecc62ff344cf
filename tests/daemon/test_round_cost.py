"""The work of the daemon in a round of a small model, counted instead of timed."""

import dataclasses
from collections import Counter

import pytest
import trio

from learner.job.settings import Partition, Training

SITES, ROUNDS = 4, 10
# Of one site in a round: a fifth more than they take. Streams in memory need more steps than
# sockets.
DAEMON_STEPS, ALL_STEPS = 22, 155


class Steps(trio.abc.Instrument):
    """Counts how often each task runs, by the name of its function."""

    def __init__(self):
        self.of = Counter()

    def before_task_step(self, task):
        self.of[task.name] += 1


@pytest.mark.usefixtures("seldom_heartbeats")
async def test_a_round_takes_few_task_steps_and_wakes_no_background_task(peers, small_job):
    training = Training(
        rounds=100, local_steps=1, min_peers=SITES, evaluate_every=100, checkpoint_every=100
    )
    job = dataclasses.replace(small_job, training=training, partition=Partition("iid", SITES))
    async with peers() as start:
        sites = [await start(name, work_s=0.01) for name in "abcd"]
        await sites[0].job.spreader.submit(job)
        await sites[0].until(lambda: sites[0].progress.position.round >= 2, within_s=60)
        steps = Steps()
        with sites[0].events.subscribe("train.round") as rounds:
            await anext(rounds)
            trio.lowlevel.add_instrument(steps)
            mixed = [(await anext(rounds)).data["mixed"] for _ in range(ROUNDS)]
            trio.lowlevel.remove_instrument(steps)
    assert mixed == [SITES - 1] * ROUNDS
    each = {name: count / SITES / ROUNDS for name, count in steps.of.most_common()}
    of_daemon = {name: count for name, count in each.items() if name.startswith("daemon.")}
    busy = {name.rpartition(".")[2] for name, count in of_daemon.items() if count >= 0.5}
    assert busy <= {"supervise", "_fetch", "keep_history"}, each
    assert sum(of_daemon.values()) <= DAEMON_STEPS, each
    assert sum(each.values()) <= ALL_STEPS, each
