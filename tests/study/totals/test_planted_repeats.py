"""A planted patient joins a closed study between two runs; peers in memory."""

import random

import pytest
import trio

from gossipd_study.extension import study_run
from tests.study.statistics import planted

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("seldom_heartbeats")]


async def answer_of(sites):
    run = sites[0].job.run
    for site in sites:
        await site.until(lambda site=site: site.job.run == run and study_run(site.job).answer)
    return await sites[0].call("job.results")


@pytest.mark.parametrize("seed", [0, 1, 3, 5, 6, 8, 10, 13])
async def test_no_repeat_shows_the_patient_without_a_new_consent(peers, tmp_path, seed):
    draw = random.Random(seed)
    world = planted.world_of(seed)
    home_name = planted.SITES[1]
    patient = world.tables[home_name].pop()
    async with peers() as start:
        sites = []
        for name in world.tables:
            data = {"source": f"csv:{world.write(name, tmp_path)}"}
            sites.append(await start(name, job=None if sites else world.job, data=data))
        founder, home, *_ = sites
        for site in sites[1:]:
            await site.until(lambda site=site: site.job.run)
            await site.call("job.approve", run=site.job.run, later=True)
        before = planted.sums_of(await answer_of(sites), world)

        async def repeat_with(rows):
            world.tables[home_name] += rows
            world.write(home_name, tmp_path)
            if draw.random() < 0.5:
                await founder.call("job.repeat")
            else:
                await founder.job.submit(world.job)

        # The standing approval covers neither one more patient, nor many with a single death.
        for rows in ([patient], planted.patients(draw, 20, 0)):
            await repeat_with(rows)
            await trio.sleep(30)
            for site in sites:
                assert (await site.call("job.results"))["records"] is None
            assert (await home.call("job.show"))["data_change"]["needs_owner"]

        # It covers many of each outcome, among whom the patient must stay hidden.
        await repeat_with(planted.patients(draw, 30, 15))
        answer = await answer_of(sites)
        assert not planted.leaks_between(before, planted.sums_of(answer, world))
        for reader in world.readers:
            assert not planted.leaks_in(answer, world, reader)
