"""A real learner outlives a run that no script has attached to."""

from types import SimpleNamespace

import numpy as np
import pytest
import trio

import gossipd
from daemon.job.processes.kept_learner import LearnerKeeper
from daemon.job.processes.learner_process import open_learner
from learner.job.reading import job_from_table
from learner.protocol.messages import Configure, Configured, ScriptTold, TellScript
from learner.protocol.shared_memory import Pool

pytestmark = pytest.mark.gate


def job_of(rounds):
    table = {"model": {"name": "script"}, "training": {"rounds": rounds, "min_peers": 1}}
    return job_from_table(table, source="test")


async def test_runs_that_are_replaced_while_it_starts_or_waits_share_one_learner(tmp_path_factory):
    folder = tmp_path_factory.mktemp("k")
    board = SimpleNamespace(posted=SimpleNamespace(run="3", job=job_of(3)))
    pids = set()

    def configure(run):
        return Configure(
            job=job_of(run).to_json(),
            source="",
            data_dir=str(folder),
            part=0,
            checkpoint_dir=str(folder / str(run)),
            resume=False,
            threads=1,
            script_socket=str(folder / "control.script"),
        )

    def start_learner(run, reach):
        return open_learner(folder / "learner.log", Pool(), nice=0)

    def script():
        peer = gossipd.attach({"w": np.ones(2, np.float32)}, data_dir=folder)
        peer.close()

    async def cancel(working):
        if working.no_script:
            scope.cancel()

    async def let_script_start(working):
        if working.no_script:
            is_listening.set()

    async def run_script():
        await is_listening.wait()
        await trio.to_thread.run_sync(script)

    is_listening = trio.Event()
    async with trio.open_nursery() as nursery:
        keeper = LearnerKeeper(start_learner, nursery, board)
        for run, limit_s in (1, 0.01), (2, 300):
            async with keeper.lend(str(run), job_of(run), None) as learner:
                pids.add(learner.pid)
                with trio.move_on_after(limit_s) as scope:
                    await learner.call(configure(run), Configured, between=cancel)
        async with keeper.lend("3", job_of(3), None) as learner, trio.open_nursery() as scripts:
            scripts.start_soon(run_script)
            ready, _ = await learner.call(configure(3), Configured, between=let_script_start)
            await learner.call(TellScript("finish", "done"), ScriptTold)
        assert (pids, ready.dimension) == ({learner.pid}, 2)
        assert not keeper.has_learner
