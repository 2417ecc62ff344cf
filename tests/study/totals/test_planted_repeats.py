"""A closed study with a planted patient is repeated, amended, restored, set back and deleted."""

import itertools
import random
import re

import pytest
import trio

from daemon.advice.consent_summary import ADDED, summary, warnings
from gossipd_study.extension import study_run
from learner.job.reading import job_from_table
from tests.daemon.test_restored_peers import NEVER, restored, save
from tests.daemon.test_snapshots import restarted, take_snapshot
from tests.study.statistics import planted
from tests.study.totals.traces import traces_in_backup, traces_in_folder, traces_of

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")


async def answer_of(sites):
    run = sites[0].job.run
    for site in sites:
        await site.until(lambda site=site: site.job.run == run and study_run(site.job).answer)
    return await sites[0].call("job.results")


@pytest.mark.parametrize("seed", [0, 1, 3, 5, 6, 8, 13])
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
        await repeat_with(planted.patients(draw, 90, 45))
        answer = await answer_of(sites)
        assert not planted.leaks_between(before, planted.sums_of(answer, world))
        for reader in world.readers:
            assert not planted.leaks_in(answer, world, reader)

        traces = traces_of(home.config.data_dir)
        assert traces_in_folder(home.config.data_dir, traces)
        assert not traces_in_backup(home.config.data_dir, traces)
        await home.call("job.withdraw", delete=True)
        assert not traces_in_folder(home.config.data_dir, traces)


@pytest.mark.parametrize(("seed", "loss"), [(8, "snapshot"), (4, "deletion")])
async def test_no_lost_past_shows_the_patient_without_a_new_consent(peers, tmp_path, seed, loss):
    draw = random.Random(seed)
    world = planted.world_of(seed)
    home_name = planted.SITES[1]
    patient = world.tables[home_name].pop()
    sources = {name: {"source": f"csv:{world.write(name, tmp_path)}"} for name in world.tables}
    async with peers() as start:
        sites = [await start(name, data=sources[name], learner=NEVER) for name in world.tables]
        founder, home = sites
        await founder.job.submit(world.job)
        await answer_of(sites)
        take_snapshot(home)
        world.tables[home_name] += planted.patients(draw, 90, 45)
        world.write(home_name, tmp_path)
        await founder.call("job.repeat")
        before = planted.sums_of(await answer_of(sites), world)

        # Beside the snapshot's records, these look like harmless growth.
        world.tables[home_name].append(patient)
        world.write(home_name, tmp_path)
        traces = traces_of(home.config.data_dir)
        if loss == "deletion":
            await home.call("job.withdraw", delete=True)
            assert not traces_in_folder(home.config.data_dir, traces)
        home.vanish()
        await founder.job.submit(world.job)  # so it forgets the notices about the last totals
        sites[1] = home = await restarted(
            start, home, is_set_back=loss == "snapshot", data=sources[home_name], learner=NEVER
        )
        await trio.sleep(30)
        await home.call("job.approve", run=home.job.run, later=True, data_digest="")
        await trio.sleep(30)
        assert (await founder.call("job.results"))["records"] is None
        change = (await home.call("job.show"))["data_change"]
        assert change["needs_owner"]
        assert ("You have deleted" in change["text"]) == (loss == "deletion")

        await home.call("job.approve", run=home.job.run, data_digest=change["digest"])
        after = planted.sums_of(await answer_of(sites), world)
        assert planted.leaks_between(before, after), "the question was needed"
        assert not traces_in_backup(home.config.data_dir, traces | traces_of(home.config.data_dir))


FIRST_PLAN = {"outcome": "died", "compare": "", "weight": "weight", "sites": planted.SITES[:3]}
# Each pair of plans differs in the planted patient alone.
AMENDMENTS = {
    "outcome": ({}, {"outcome": "died_30d"}),
    "arm": ({"compare": "assigned"}, {"compare": "treated"}),
    "cut": ({"compare": "over 65"}, {"compare": "from 65"}),
    "column": ({}, {"weight": "weight, corrected"}),
}


def amendable_tables(draw):
    """Return the sites' rows. Of each pair of columns, only the planted patient has two values."""
    tables = {}
    for site in planted.SITES[:4]:
        tables[site] = planted.patients(draw, draw.randint(90, 120), draw.randint(35, 50))
        for row in tables[site]:
            row["died_30d"] = row["died"]
            row["weight, corrected"] = row["weight"]
            row["assigned"] = row["treated"] = draw.choice(["no", "yes"])
            row["over 65"] = row["from 65"] = draw.choice(["no", "yes"])
    pairs = {
        "died_30d": "no",
        "assigned": "no",
        "treated": "yes",
        "over 65": "no",
        "from 65": "yes",
    }
    pairs["weight, corrected"] = 2 * planted.PLANTED["weight"]
    tables[planted.SITES[1]].append(planted.planted_patient() | pairs)
    return tables


def job_of(plan):
    columns = {}
    for name in ("dose", plan["weight"]):
        columns[name] = {"typical": 50, "spread": 30}
    columns[plan["outcome"]] = {"kind": "yes/no", "predict": True}
    statistics = {"only": True, "table_one": True}
    if plan["compare"]:
        columns[plan["compare"]] = {"kind": "yes/no"}
        statistics["compare"] = plan["compare"]
    table = {
        "model": {"name": "table"},
        "data": {"source": "own", "columns": columns},
        "partition": {"kind": "none"},
        "study": {"sites": list(plan["sites"]), "closed": True},
        "statistics": statistics,
    }
    return job_from_table(table, source="the test")


def leaks_among(answers):
    """Subtract each group of each Table 1 from each of another; return the planted values."""
    sums = {"weight": [], "dose": []}
    for answer in answers:
        table = answer["table_one"]
        for column in table["columns"]:
            for count, figures in zip(table["records"], column["summaries"], strict=False):
                name = column["column"].removesuffix(", corrected")
                if figures and name in sums:
                    sums[name].append(count * figures["mean"])
    pairs = [pair for each in sums.values() for pair in itertools.combinations(each, 2)]
    return planted.planted_among([round(abs(first - second), 4) for first, second in pairs])


@pytest.mark.parametrize("seed", range(len(AMENDMENTS) + 1))
async def test_no_amendment_shows_the_patient_without_a_new_consent(peers, tmp_path, seed):
    draw = random.Random(seed)
    world = planted.World("", "none", amendable_tables(draw))
    sources = {name: {"source": f"csv:{world.write(name, tmp_path)}"} for name in world.tables}
    before, after = list(AMENDMENTS.values())[seed % len(AMENDMENTS)]
    plan = FIRST_PLAN | before
    restores = seed >= len(AMENDMENTS)
    async with peers() as start:
        sites = [await start(name, data=sources[name], learner=NEVER) for name in plan["sites"]]
        founder, home, _ = sites
        if restores:
            save(home)  # so the backup knows of no total
        await founder.job.submit(job_of(plan))
        answers = [await answer_of(sites)]

        # A further site is told what that shows of it. The planted patient stays hidden.
        plan["sites"] = planted.SITES[:4]
        await founder.job.submit(job_of(plan))
        added = await start(plan["sites"][-1], data=sources[plan["sites"][-1]])
        await added.until(lambda: added.job.run == founder.job.run)
        assert ADDED in warnings(await added.call("job.show"))
        assert not (await home.call("job.show"))["is_added"]
        await added.call("job.approve", run=added.job.run)
        sites.append(added)
        answers.append(await answer_of(sites))
        assert not leaks_among(answers)

        if restores:
            name = plan["sites"][1]
            sites[1] = home = await restored(start, home, data=sources[name], learner=NEVER)
        await founder.job.submit(job_of(plan | after))
        await added.until(lambda: added.job.run == founder.job.run)
        shown = await added.call("job.show")
        assert (shown["is_added"], shown["data_change"]) == (False, None)
        await added.call("job.approve", run=added.job.run)
        await trio.sleep(30)
        if restores:  # approving the job does not approve its totals
            await home.call("job.approve", run=home.job.run, data_digest="")
            await trio.sleep(30)
        assert (await founder.call("job.results"))["records"] is None
        shown = await home.call("job.show")
        change = shown["data_change"]
        assert change["needs_owner"]
        if not restores:
            assert change["records"] == 1
            assert re.search("patients' values of .*“weight", change["text"])
            assert any(f"“{name}”" in " ".join(summary(shown)) for name in after.values())

        # The question was needed.
        await home.call("job.approve", run=home.job.run, data_digest=change["digest"])
        answers.append(await answer_of(sites))
        assert "weight" in leaks_among(answers)
