"""A closed study that has only grown repeats unattended, unless a smaller group's sums show."""

from pathlib import Path

import pytest
import trio

from gossipd_study.statistics.repeats.near_totals import differences
from gossipd_study.statistics.repeats.record_hashes import SiteRecords
from gossipd_study.statistics.rows import read_rows
from gossipd_study.statistics.site_table import SiteTable
from gossipd_study.totals.changes_of_records import most_revealing
from gossipd_study.totals.record_states import State
from learner.job.columns import OwnTable
from learner.protocol.records import RecordsCompared
from tests.study.api.page_sites import open_study_fixture, ward  # noqa: F401
from tests.study.totals.test_approved_records import COLUMNS, answered, question, study_job

LIMIT = 10
FURTHER_COLUMNS = {
    "ward": {"kind": "category", "values": ["a", "b"]},
    "dose": {"kind": "number", "typical": 0, "spread": 1, "levels": [0, 1]},
}


def job_with(regression):
    data = {"source": "own", "columns": COLUMNS | FURTHER_COLUMNS}
    statistics = {"only": True, "table_one": True, "regression": regression}
    return study_job(data=data, statistics=statistics)


def rows_from(first, count, *, in_b=20, deaths=30, doses=()):
    """The first rows are in ward b, the last ones have the doses, and every second one dies."""
    rows = []
    for place in range(count):
        number = first + place
        died = "yes" if place % 2 and place < 2 * deaths else "no"
        ward_name = "b" if place < in_b else "a"
        dose = doses[count - 1 - place] if count - place <= len(doses) else 0
        rows.append(f"{30 + number % 53},{50 + number / 3},{died},{ward_name},{dose}")
    return rows


def write(path, rows):
    path.write_text("\n".join(["age,weight,died,ward,dose", *rows]))
    return {"source": f"csv:{path}"}


FIRST = rows_from(0, 60, doses=[1] * 20)


@pytest.mark.parametrize(
    ("rows", "regression", "is_growth"),
    [
        (FIRST + rows_from(60, 60, in_b=4), "logistic", True),
        (FIRST + rows_from(60, 60, in_b=1), "none", True),
        (FIRST + rows_from(60, 60, doses=[1] * 4), "logistic", True),
        (FIRST + rows_from(60, 60, in_b=2), "logistic", False),  # it sums their ages and weights
        (FIRST + rows_from(60, 60, doses=[41.8]), "none", False),  # the sum is that patient's dose
        (FIRST + rows_from(60, 60, in_b=4, deaths=9), "none", False),
        (FIRST + rows_from(60, 9), "none", False),
        (FIRST[1:] + rows_from(60, 60, in_b=4), "none", False),
        ([FIRST[0].replace("30,", "31,"), *FIRST[1:], *rows_from(60, 60, in_b=4)], "none", False),
    ],
)
def test_growth_has_small_counts_but_no_small_sums(tmp_path, rows, regression, is_growth):
    def read(rows):
        job = job_with(regression)
        write(path := tmp_path / "ward.csv", rows)
        table = SiteTable.read(job, str(path), OwnTable())
        return SiteRecords.of_table(job, table, read_rows(job, str(path), OwnTable()), LIMIT)

    before = read(FIRST)
    reply = RecordsCompared("new", tuple(differences(read(rows), [before.hashes], LIMIT)), 0)
    change = most_revealing([State(Path(), 0.0, "", "old", True)], reply, LIMIT)
    assert (change.is_small, change.is_growth) == (True, is_growth)
    assert ("can show a new patient's category" in change.text) == is_growth
    if is_growth:
        assert "counts and sums" not in change.text
        assert "single patients' values" not in change.text


@pytest.mark.usefixtures("seldom_heartbeats")
async def test_only_a_new_standing_approval_covers_growth(peers, tmp_path):
    def grow(times):
        rows = list(FIRST)
        for step in range(times):
            rows += rows_from(60 * (step + 1), 60, in_b=4)
        return [write(tmp_path / f"{name}.csv", rows) for name in ("north", "south")]

    async with peers() as start:
        of_north, of_south = grow(0)
        north = await start("North", job=job_with("none"), data=of_north)
        south = await start("South", data=of_south)
        await south.until(lambda: south.job.run)
        await south.call("job.approve", run=south.job.run, later=True)
        await answered(north, south)
        south.store.delete("job_approved_growth")  # as release 0.5.0 has stored it
        south.vanish()
        await trio.sleep(1)
        south = await start("South", data=of_south)

        for times, later in ((1, False), (2, True)):
            grow(times)
            assert "approval" not in await north.call("job.repeat")
            assert (await question(south))["needs_owner"]
            await south.call("job.approve", run=south.job.run, later=later)
            await answered(north, south)
        grow(3)
        await north.call("job.repeat")
        assert (await answered(north, south))["records"] == 480
        assert "in the count of" in south.saw("totals.data_changed")[-1]["reason"]


async def test_an_amendment_asks_the_founder_once_and_partners_about_new_columns(open_study):
    async with open_study() as study:
        north = await study.add("North")
        await north.choose(ward("North") + "\n50,80.0,,yes")
        plan = {"outcome": "disease", "title": "Hearts", "sites": ["North", "South"]}
        plan |= {"statistics": True, "pretrained": False, "kinds": {"smoker": "left out"}}
        await north.call("steps.draft", form=plan)
        assert "data_digest" not in await north.call("steps.review")
        await north.call("steps.submit")
        await trio.sleep(1)
        south = await study.join("South")
        await study.finish()

        await north.call("steps.amend", form={"kinds": {}})
        review = await north.call("steps.review")
        assert "by only 1 record" in review["warnings"][0]
        await north.call("steps.submit", data_digest=review["data_digest"])
        await trio.sleep(10)
        assert (await north.status())["step"] == "wait"
        columns = (await south.call("steps.rematch"))["match"]["columns"]
        assert [column["name"] for column in columns if not column["is_settled"]] == ["smoker"]
