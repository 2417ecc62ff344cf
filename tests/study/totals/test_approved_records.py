"""An approval of totals is for the records of its day; peers in memory."""

import random
import re
import shutil
from dataclasses import replace

import numpy as np
import pytest
import trio

from cli.control.runs import repeated
from daemon.advice.job_checks import data_cautions
from daemon.catalogue import Terms
from daemon.control.errors import RpcError
from daemon.job.training.data_use import CHANGED
from daemon.storage import audit
from gossipd_study.commands.results import shown
from gossipd_study.extension import study_run
from gossipd_study.totals import record_states
from gossipd_study.totals.record_states import FOLDER, RecordStates
from learner.job.reading import job_from_table

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")

COLUMNS = {
    "age": {"kind": "number", "typical": 60, "spread": 10},
    "weight": {"kind": "number", "typical": 80, "spread": 10},
    "died": {"kind": "category", "values": ["no", "yes"], "predict": True},
}


def study_job(*, closed=True, **sections):
    table = {
        "model": {"name": "table"},
        "data": {"source": "own", "columns": COLUMNS},
        "partition": {"kind": "none"},
        "training": {"rounds": 1},
        "study": {"sites": ["North", "South"], "closed": closed},
        "statistics": {"only": True, "regression": "logistic"},
    }
    return job_from_table(table | sections, source="the test")


def evaluated_job(*, closed=True):
    """A study that trains, so that its learner is configured before it compares the records."""
    job = study_job(closed=closed, statistics={})
    return replace(job, study=replace(job.study, evaluation="held-out"))


def write_ward(path, count):
    draw = random.Random(path.stem)
    rows = [
        f"{draw.gauss(60, 10):.0f},{draw.gauss(80, 10):.1f},{('no', 'yes')[number % 2]}"
        for number in range(count)
    ]
    path.write_text("\n".join(["age,weight,died", *rows]))
    return {"source": f"csv:{path}"}


async def answered(*peers):
    run = peers[0].job.run
    for peer in peers:
        await peer.until(lambda peer=peer: peer.job.run == run and study_run(peer.job).answer)
    return study_run(peers[0].job).answer


async def first_run(start, folder, job, *, later=False):
    north = await start("North", job=job, data=write_ward(folder / "north.csv", 60))
    south = await start("South", data=write_ward(folder / "south.csv", 60))
    await south.until(lambda: south.job.run)
    assert (await south.call("job.show"))["data_change"] is None
    await south.call("job.approve", run=south.job.run, later=later)
    await answered(north, south)
    return north, south


async def question(peer):
    """What the owner is asked, once nothing happens any more."""
    await trio.sleep(20)
    shown = await peer.call("job.show")
    assert shown["unapproved"]
    assert not study_run(peer.job).group.keys
    return shown["data_change"]


async def test_one_new_record_waits_for_its_owner_also_after_a_restart(peers, tmp_path):
    job = study_job(closed=False)
    async with peers() as start:
        north, south = await first_run(start, tmp_path, job)
        await north.job.submit(job)
        assert (await answered(north, south))["records"] == 120, "equal data need no approval"
        data = write_ward(tmp_path / "south.csv", 61)
        await north.job.submit(job)
        assert "read single patients' values" in (await question(south))["text"]
        assert north.progress.start.roster[1].state == "has not approved"
        south.vanish()
        await trio.sleep(1)
        south = await start("South", data=data)
        change = await question(south)
        assert change["records"] == 1
        await south.call("job.approve", run=south.job.run, data_digest="")
        assert await question(south) == change, "this approval was given without reading it"
        await south.call("job.approve", run=south.job.run, data_digest=change["digest"])
        assert (await answered(north, south))["records"] == 121
    entries, _ = audit.read(south.config.data_dir)
    held, approved = [e["details"]["change"] for e in entries if e["action"] == CHANGED]
    assert "waits for the owner" in held
    assert "The owner has approved" in approved


async def test_a_repeat_asks_once_for_the_job_and_the_data(peers, tmp_path):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job())
        write_ward(tmp_path / "south.csv", 90)
        await north.call("job.repeat")
        change = await question(south)
        assert (change["records"], change["needs_owner"]) == (30, False)
        await south.call("job.approve", run=south.job.run, data_digest=change["digest"])
        assert (await answered(north, south))["records"] == 150


async def test_the_founder_is_asked_too_and_may_restore_its_data(peers, tmp_path):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job(), later=True)
        write_ward(tmp_path / "north.csv", 58)
        output = repeated(await north.call("job.repeat"))
        assert "waits for your own approval. Your data differ by 2 records" in output
        assert output.endswith("gossipctl job approve")
        assert (await question(north))["records"] == 2
        write_ward(tmp_path / "north.csv", 60)
        await north.call("train.start")
        assert (await answered(north, south))["records"] == 120


@pytest.mark.parametrize("closed", [False, True])
async def test_the_founders_repeat_approves_its_own_new_records(peers, tmp_path, closed):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job(closed=closed), later=True)
        write_ward(tmp_path / "north.csv", 85)
        assert "approval" not in await north.call("job.repeat")
        assert (await answered(north, south))["records"] == 145
        (event,) = north.saw("totals.data_changed")
        assert "order to repeat the study has covered" in event["reason"]

        write_ward(tmp_path / "north.csv", 88)
        assert "differ by 3 records" in (await north.call("job.repeat"))["approval"]
        await north.call("job.approve", run=north.job.run)
        assert (await answered(north, south))["records"] == 148

        write_ward(tmp_path / "north.csv", 120)
        await north.job.submit(study_job(closed=closed))
        assert (await question(north))["records"] == 32, "a repeat approves only its own run"


@pytest.mark.parametrize("count", [60, 122])
async def test_a_repeat_reads_the_records_again_while_a_question_waits(peers, tmp_path, count):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job(), later=True)
        write_ward(tmp_path / "north.csv", 62)
        for _ in range(2):
            assert "differ by 2 records" in (await north.call("job.repeat"))["approval"]
            assert (await question(north))["records"] == 2
        assert "gossipctl train start" in (await north.call("node.status"))["headline"]["advice"]
        with pytest.raises(RpcError, match="gossipctl train start"):
            await north.call("job.begin")
        write_ward(tmp_path / "north.csv", count)
        assert "approval" not in await north.call("job.repeat")
        assert (await answered(north, south))["records"] == 60 + count


async def test_an_uncounted_change_does_not_hide_one_new_record_from_a_repeat(peers, tmp_path):
    async with peers() as start:
        north, _ = await first_run(start, tmp_path, study_job(closed=False), later=True)
        RecordStates(north.config.data_dir, "ab").add("cd", b"hashes that cannot be read", b"")
        write_ward(tmp_path / "north.csv", 61)
        assert "differ by 1 record" in (await north.call("job.repeat"))["approval"]
        assert (await question(north))["records"] == 1


@pytest.mark.parametrize("ordered", [60, 85])
@pytest.mark.parametrize("begins_without", [False, True])
async def test_a_repeat_covers_no_later_records(peers, tmp_path, ordered, begins_without):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job(closed=False), later=True)
        write_ward(tmp_path / "north.csv", ordered)
        assert "approval" not in await north.call("job.repeat", add=["West"])
        data = write_ward(tmp_path / "north.csv", 130)
        if begins_without:
            await north.call("job.begin", without=["West"])
        else:
            north.vanish()
            await trio.sleep(1)
            north = await start("North", by=south, data=data)
        assert (await question(north))["records"] == 130 - ordered


async def test_a_repeat_stays_an_approval_if_it_begins_without_a_site(peers, tmp_path):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, evaluated_job(closed=False), later=True)
        write_ward(tmp_path / "north.csv", 85)
        north.configure_s = 100  # so the repeat's own run compares nothing
        assert "not compared" in (await north.call("job.repeat", add=["West"]))["approval"]
        north.configure_s = 0
        begun = await north.call("job.begin", without=["West"])
        await south.until(lambda: south.job.run == begun["run"])
        await south.call("job.approve", run=begun["run"])
        await answered(north, south)
        (event,) = north.saw("totals.data_changed")
        assert (event["run"], event["records"]) == (begun["run"], 25)
        assert "order to repeat the study has covered" in event["reason"]


async def test_a_repeat_says_if_the_records_are_not_compared_yet(peers, tmp_path):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, evaluated_job(), later=True)
        north.configure_s = 100
        assert "not compared" in (await north.call("job.repeat"))["approval"]
        north.vanish()
        await trio.sleep(1)
        north = await start("North", by=south, data=write_ward(tmp_path / "north.csv", 200))
        await answered(north, south)
        assert north.saw("totals.data_changed"), "the order has outlived the restart"


@pytest.mark.parametrize("closed", [False, True])
async def test_a_repeat_covers_an_uncounted_change_only_in_an_open_study(peers, tmp_path, closed):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job(closed=closed), later=True)
        shutil.rmtree(north.config.data_dir / FOLDER)  # as after totals of release 0.3.0
        answer = await north.call("job.repeat")
        if closed:
            assert "cannot tell" in answer["approval"]
            await north.call("job.approve", run=north.job.run)
        await answered(north, south)
        assert bool(north.saw("totals.data_changed")) != closed


@pytest.mark.parametrize(("closed", "added"), [(False, 1), (True, 20)])
async def test_a_standing_approval_warns(peers, tmp_path, closed, added):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job(closed=closed), later=True)
        write_ward(tmp_path / "south.csv", 60 + added)
        await north.call("job.repeat")
        assert (await answered(north, south))["records"] == 120 + added
        assert [event["records"] for event in south.saw("totals.data_changed")] == [added]
        assert "standing approval" in (await south.call("node.status"))["headline"]["advice"]


async def test_a_closed_study_asks_about_a_small_difference_to_any_earlier_run(peers, tmp_path):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job(), later=True)
        for count, difference in [(100, None), (69, 9), (130, None)]:
            write_ward(tmp_path / "south.csv", count)
            await north.call("job.repeat")
            if difference:
                assert (await question(south))["records"] == difference
                await south.call("job.approve", run=south.job.run)
            assert (await answered(north, south))["records"] == 60 + count


async def test_many_new_records_do_not_hide_the_only_new_death(peers, tmp_path):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job(), later=True)
        with (tmp_path / "south.csv").open("a") as table:
            table.write("\n47,103.6,yes" + "\n61,79.5,no" * 20)
        await north.call("job.repeat")
        text = (await question(south))["text"]
        assert "Your data differ by 21 records" in text
        assert "with “died” = “yes” differ from the earlier ones by only 1 record" in text
        assert "values of “age”, “died”, “weight”" in text


@pytest.mark.parametrize("closed", [False, True])
async def test_an_open_studys_repeat_covers_a_few_deaths_among_many_records(
    peers, tmp_path, closed
):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job(closed=closed), later=True)
        write_ward(tmp_path / "north.csv", 70)
        if "approval" in await north.call("job.repeat"):
            assert closed
            assert "by only 5 records" in (await question(north))["text"]
        else:
            assert not closed
            await answered(north, south)
            assert "by only 5 records" in north.saw("totals.data_changed")[0]["reason"]


async def test_another_job_with_other_columns_shows_the_change(peers, tmp_path):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job())
        write_ward(tmp_path / "south.csv", 61)
        columns = {name: COLUMNS[name] for name in ("age", "died")}
        other = study_job(name="other", data={"source": "own", "columns": columns})
        await north.catalogue.add(other, Terms())
        await south.until(lambda: len(south.catalogue.shown()) == 2)
        joined = await south.catalogue.join(south.catalogue.shown()[1], Terms(joined=True))
        await trio.sleep(1)
        assert (await south.call("job.show", about=joined))["data_change"]["records"] == 1


@pytest.mark.parametrize("loss", ["written by an earlier release", "damaged"])
async def test_the_owner_is_asked_if_the_earlier_records_are_not_known(peers, tmp_path, loss):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job())
        folder = south.config.data_dir / FOLDER
        if loss == "damaged":
            next(folder.iterdir()).write_bytes(b"PK")
        else:
            shutil.rmtree(folder)
        write_ward(tmp_path / "south.csv", 61)
        await north.job.submit(study_job())
        assert "cannot tell" in (await question(south))["text"]
        await south.call("job.approve", run=south.job.run, data_digest="")
        south.vanish()
        await trio.sleep(1)
        south = await start("South", data=write_ward(tmp_path / "south.csv", 61))
        assert await question(south), "approving the run has not approved its data"
        await south.call("job.approve", run=south.job.run)
        assert (await answered(north, south))["records"] == 121


@pytest.mark.parametrize("closed", [False, True])
async def test_a_scripts_second_totals_warn_or_wait(peers, closed):
    statistics = {"only": True, "script": True}
    job = study_job(
        closed=closed, model={"name": "script"}, data={"source": "none"}, statistics=statistics
    )
    async with peers() as start:
        north = await start("North", job=job)
        south = await start("South")
        await south.until(lambda: south.job.run)
        async with trio.open_nursery() as nursery:
            for peer in (north, south):
                nursery.start_soon(study_run(peer.job).total_for_script, 0, bytes(8), "")
        await north.job.submit(job)
        await trio.sleep(5)
        assert bool(south.job.obstacle) == closed
        assert bool(south.saw("totals.data_changed")) != closed
        await south.call("job.approve", run=south.job.run)
        assert not south.job.obstacle


async def test_an_evaluation_of_arrays_asks_before_it_trains(peers, tmp_path):
    def write(name, count):
        x = np.random.default_rng(ord(name[0])).normal(size=(count, 4))
        np.savez(tmp_path / name, x=x, y=np.arange(count) % 2)
        return {"source": f"npz:{tmp_path / name}.npz"}

    job = study_job(model={"name": "linear"}, data={"source": "own"}, statistics={})
    job = replace(job, study=replace(job.study, evaluation="held-out"))
    async with peers() as start:
        north = await start("North", job=job, data=write("north", 200))
        south = await start("South", data=write("south", 200), learner={"approve": "never"})
        await answered(north, south)
        write("south", 203)
        await north.call("job.repeat")
        assert (await question(south))["records"] == 3
        assert south.progress.position.round == 0


def test_old_states_go_but_each_job_keeps_its_newest(tmp_path, monkeypatch):
    monkeypatch.setattr(record_states, "MAX_STATES", 2)
    RecordStates(tmp_path, "ab").add("0", b"", b"")
    states = RecordStates(tmp_path, "")
    for digest in "1233":
        states.add(digest, b"", b"")
    assert [state.digest for state in states.newest_first()] == ["3", "2", "0"]
    assert len(list((tmp_path / FOLDER).iterdir())) == 2 * 3


def test_a_state_from_a_backup_of_release_0_5_gets_its_cells_again(tmp_path):
    states = RecordStates(tmp_path, "")
    states.add("0", b"rows", b"cells")
    states.newest_first()[0].cells_path.unlink()
    assert [state.read() for state in states.newest_first()] == [(b"rows", b"")]
    states.add("0", b"rows", b"cells")
    assert [state.read() for state in states.newest_first()] == [(b"rows", b"cells")]


async def test_a_rewritten_column_does_not_hide_one_death(peers, tmp_path):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job(), later=True)
        table = tmp_path / "south.csv"
        a_year_later = re.sub(r"\n(\d+)", lambda age: f"\n{int(age[1]) + 1}", table.read_text())
        table.write_text(a_year_later.replace(",no", ",yes", 1))
        await north.call("job.repeat")
        assert (await question(south))["needs_owner"]


async def test_a_new_missing_code_is_a_change_and_an_earlier_total_is_none(peers, tmp_path):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job(), later=True)
        south.vanish()
        await trio.sleep(1)
        data = write_ward(tmp_path / "south.csv", 60)
        weight = (tmp_path / "south.csv").read_text().split(",")[-2]
        south = await start("South", data=data | {"missing": {"weight": [weight]}})
        await north.call("job.repeat")
        assert (await question(south))["needs_owner"]
        await south.call("job.approve", run=south.job.run)
        await answered(north, south)
        statistics = {"only": True, "regression": "logistic", "terms": ["age"]}
        await north.job.submit(study_job(statistics=statistics))
        assert await question(south) is None, "the first run has summed these ages"


async def test_a_change_that_was_taken_back_is_not_approved_for_later(peers, tmp_path):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job(), later=True)
        for _ in range(2):
            write_ward(tmp_path / "south.csv", 61)
            await north.call("job.repeat")
            assert await question(south)
            write_ward(tmp_path / "south.csv", 60)
            await south.call("job.approve", run=south.job.run)
            assert (await answered(north, south))["records"] == 120


@pytest.mark.parametrize("is_added", [False, True], ids=["withdraws", "is added"])
@pytest.mark.parametrize("survivors", [4, 40])
async def test_a_sites_only_death_is_not_the_difference_of_two_tables(
    peers, tmp_path, is_added, survivors
):
    rosters = [["North", "South", "West"], ["North", "South"]]
    west = write_ward(tmp_path / "west.csv", survivors)
    table = tmp_path / "west.csv"
    table.write_text(table.read_text().replace("yes", "no") + "\n47,103.6,yes")
    sources = {name: write_ward(tmp_path / f"{name}.csv", 60) for name in rosters[1]}
    async with peers() as start:
        north, _, west = [
            await start(name, data=data, learner={"approve": "never"})
            for name, data in (sources | {"West": west}).items()
        ]
        tables = []
        for sites in reversed(rosters) if is_added else rosters:
            study = {"sites": sites, "closed": True}
            statistics = {"only": True, "table_one": True}
            await north.job.submit(study_job(study=study, statistics=statistics))
            tables.append((await answered(north))["table_one"])
        findings = [str(finding) for finding in data_cautions(west.job)]
        assert any("your own counts and sums" in text for text in findings) == is_added
        assert not list(data_cautions(north.job))
        assert "an earlier run with other sites" in shown(await north.call("job.results")).replace(
            "\n", " "
        )
    assert len(tables[0]["groups"]) == 3
    assert (tables[1] and len(tables[1]["groups"])) == (1 if survivors == 40 else None)


async def test_a_site_counts_as_added_until_it_has_an_answer(peers, tmp_path):
    async with peers() as start:
        north, south = await first_run(start, tmp_path, study_job(), later=True)
        await north.call("job.repeat", add=["West"])
        west = await start("West", data=write_ward(tmp_path / "west.csv", 60))
        for has_answered in (False, False, True):
            await west.until(lambda: west.job.run == north.job.run)
            assert (await west.call("job.show"))["is_added"]
            assert not (await south.call("job.show"))["is_added"]
            if has_answered:
                for peer in (south, west):
                    await peer.call("job.approve", run=north.job.run)
                await answered(north, south, west)
            await north.job.submit(north.job.posted.job)
        await west.until(lambda: west.job.run == north.job.run)
        assert not (await west.call("job.show"))["is_added"]


async def test_a_founder_reads_at_once_that_its_amendment_waits(peers, tmp_path):
    async with peers() as start:
        north, _ = await first_run(start, tmp_path, study_job())
        job = (await north.call("job.show"))["job"]
        assert "approval" not in await north.call("job.submit", job=job)
        write_ward(tmp_path / "north.csv", 61)
        assert "by only 1 record" in (await north.call("job.submit", job=job))["approval"]
