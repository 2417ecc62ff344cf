"""What an owner is told when the data change during a run."""

import dataclasses

import numpy

from learner.job.settings import Data, Partition


async def test_a_change_is_shown_and_reported_once(peers, small_job, tmp_path):
    random, file = numpy.random.default_rng(0), tmp_path / "own.npz"
    x, y = random.normal(size=(120, 4)), random.integers(0, 2, 120)
    job = dataclasses.replace(small_job, data=Data(f"npz:{file}"), partition=Partition("none"))
    shown, reported = [], []
    for count in (100, 120, 120):
        numpy.savez(file, x=x[:count], y=y[:count])
        async with peers() as start:
            a = await start("a", job=None if shown else job)
            await a.until_state("finished")
            shown.append(a.progress.to_json())
            reported.append([about["round"] for about in a.saw("data.changed")])
    assert reported == [[], [job.training.rounds], []]
    assert [one["data_since"] for one in shown] == [0, job.training.rounds, job.training.rounds]
    assert "20 more" in shown[1]["data_changed"] == shown[2]["data_changed"]
