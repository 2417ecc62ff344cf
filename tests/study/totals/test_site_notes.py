"""Each site's recodings and doubts reach the other sites' results; peers in memory."""

import random

import pytest

from gossipd_study.commands.results import shown
from gossipd_study.report.sources import earlier_runs
from gossipd_study.statistics.site_notes import notes_on
from gossipd_study.statistics.site_table import SiteTable
from learner.job.columns import OwnTable
from learner.job.settings import Data, Job
from tests.study.totals.test_approved_records import (
    answered,
    first_run,
    study_job,
    write_ward,
)

pytestmark = pytest.mark.usefixtures("seldom_heartbeats")


@pytest.mark.parametrize("count", [3, 30])
async def test_cells_are_quoted_only_if_enough_patients_have_them(peers, tmp_path, count):
    draw = random.Random(0)
    lines = ["patient_id,v1,weight,died"]
    for row in range(120):
        age = 999 if row < count else round(draw.gauss(60, 10))
        weight = ">90" if row < count else round(draw.gauss(80, 10), 1)
        lines.append(f"p{row // 2},{age},{weight},{'K' if row % 2 or row >= 2 * count else 'G'}")
    (tmp_path / "south.csv").write_text("\n".join(lines))
    job = study_job()
    matching = {"names": {"age": "v1"}, "values": {"died": {"yes": "K", "no": "G"}}}
    data = {"source": f"csv:{tmp_path / 'south.csv'}", "matchings": {job.name: matching}}
    async with peers() as start:
        north = await start("North", job=job, data=write_ward(tmp_path / "north.csv", 60))
        south = await start("South", data=data, learner={"approve": "never"})
        await answered(north, south)
        results = await north.call("job.results")
        advice = (await south.call("node.status"))["headline"]["advice"]
    text = " ".join(shown(results).split())
    assert "Your matching of age, died may be a guess" in advice
    assert "In age (at South), died (at South), the matching may be a guess" in text
    assert "In patient_id (at South), patients have several rows" in text
    assert "In weight (at South), bounds" in text
    assert "In age (at South), possible codes" in text
    assert "South age read from “v1”" in text
    for cell in ("(999)", "(>90)", "“K” is yes"):
        assert (cell in text) == (count == 30)
    assert {note["site"] for note in results["site_notes"]} == {"South"}


async def test_the_report_lists_earlier_runs_and_what_has_changed(peers, tmp_path):
    async with peers() as start:
        north, _ = await first_run(start, tmp_path, study_job(), later=True)
        await north.until_state("finished")
        first = north.job.run
        statistics = {"only": True, "regression": "logistic", "terms": ["age"]}
        await north.job.submit(study_job(statistics=statistics))
        _, table = earlier_runs(await north.call("job.record"), 2)
    assert table.rows == [[first, "North, South", "on 120 records", "statistics.terms"]]


@pytest.mark.parametrize("is_answered", [False, True])
def test_an_open_question_about_cells_stays_with_the_result(tmp_path, is_answered):
    rows = [
        f"{300 if row < 12 else 40 + row % 45},{['M', 'Male'][row % 2]},no" for row in range(99)
    ]
    (tmp_path / "a.csv").write_text("\n".join(["age,sex,died", *rows]))
    columns = {
        "age": {"kind": "number", "typical": 60, "spread": 10},
        "sex": {"kind": "category", "values": ["Female", "Male"]},
        "died": {"kind": "yes/no", "predict": True},
    }
    own = OwnTable(values={"age": {"91": "300"}, "sex": {"Male": "M"}} if is_answered else {})
    table = SiteTable.read(Job(data=Data(columns=columns)), str(tmp_path / "a.csv"), own)
    doubted = [note.column for note in notes_on(table, 10) if note.is_doubt]
    assert doubted == ([] if is_answered else ["age", "sex"])


def test_a_cell_that_stands_for_itself_is_no_recoding(tmp_path):
    rows = [f"{40 + row % 45},{['w', 'male'][row % 2]},no" for row in range(99)]
    (tmp_path / "a.csv").write_text("\n".join(["age,sex,died", *rows]))
    columns = {
        "age": {"kind": "number", "typical": 60, "spread": 10},
        "sex": {"kind": "category", "values": ["female", "male"]},
        "died": {"kind": "yes/no", "predict": True},
    }
    own = OwnTable(values={"age": {"84": "84"}, "sex": {"female": "w", "male": "male"}})
    table = SiteTable.read(Job(data=Data(columns=columns)), str(tmp_path / "a.csv"), own)
    assert [note.text for note in notes_on(table, 10)] == ["“w” is female"]


@pytest.mark.parametrize("words", [{}, {"0.45 x kg": "lb"}])
def test_a_second_unit_stays_with_the_result(tmp_path, words):
    rows = [f"{60 + row % 45},{'kg' if row % 5 else 'lb'},no" for row in range(99)]
    (tmp_path / "a.csv").write_text("\n".join(["weight,unit,died", *rows]))
    columns = {
        "weight": {"kind": "number", "typical": 80, "spread": 20},
        "died": {"kind": "yes/no", "predict": True},
    }
    own = OwnTable(values={"unit": words})
    table = SiteTable.read(Job(data=Data(columns=columns)), str(tmp_path / "a.csv"), own)
    (note,) = notes_on(table, 10)
    assert (note.column, note.is_doubt) == ("weight", not words)
