"""A regression that is too large does not stop its study, and owners are told so."""

import random

import pytest
import tomlkit

from cli import gossipd
from cli.local.daemons import local_peer, wait_until
from daemon.advice.consent_summary import warnings
from gossipd_study.extension import study_run
from learner.job.analysis import MAX_TERMS, why_too_many_terms
from learner.job.reading import job_from_table
from learner.metadata.totals import revealed

REASON = f"has {MAX_TERMS + 1} terms, and the limit is {MAX_TERMS}"


def table_with(count, **statistics):
    """Return a job whose number and category have `count` coefficients."""
    columns = {
        "died": {"kind": "yes/no", "predict": True},
        "age": {"kind": "number"},
        "ward": {"kind": "category", "values": [f"w{number}" for number in range(count)]},
    }
    return {
        "name": "wards",
        "model": {"name": "table"},
        "data": {"source": "own", "columns": columns},
        "partition": {"kind": "none"},
        "study": {"sites": ["north", "south"]},
        "statistics": {"only": True, "table_one": True, "regression": "logistic", **statistics},
    }


@pytest.mark.parametrize(
    "table",
    [table_with(MAX_TERMS), table_with(300, terms=["age"]), table_with(300, regression="none")],
)
def test_only_the_coefficients_of_the_regression_count(table):
    assert not why_too_many_terms(job_from_table(table, source="job"))


def test_the_terms_of_the_approval_have_the_warning():
    job = job_from_table(table_with(MAX_TERMS + 1), source="job")
    assert REASON in " ".join(revealed(job))


@pytest.fixture
def job_file(tmp_path):
    file = tmp_path / "job.toml"
    file.write_text(tomlkit.dumps(table_with(MAX_TERMS + 1)))
    return file


@pytest.fixture
def records(tmp_path):
    """A table with enough patients of each outcome in every ward."""
    rows = ["died,age,ward"]
    for number in range(20 * (MAX_TERMS + 1)):
        rows.append(f"{('no', 'yes')[number % 2]},{number % 7 / 7:.2f},w{number // 20}")
    file = tmp_path / "wards.csv"
    file.write_text("\n".join(rows))
    return file


def test_a_check_warns_and_goes_on(job_file, records, tmp_path, capsys):
    flags = ["--job", str(job_file), "--data-dir", str(tmp_path / "data")]
    assert gossipd.main(["data", "check", str(records), *flags]) == 0
    assert REASON in capsys.readouterr().err


def test_a_start_warns_and_posts_the_job(job_file, tmp_path_factory):
    flags = ["--no-learner", "--job", str(job_file)]
    with local_peer("north", tmp_path_factory.mktemp("t"), flags) as north:
        wait_until(lambda: north.call("job.show")["job"], 60, "the job is posted")
        assert REASON in north.log


async def test_every_way_to_post_the_job_warns(peers):
    table = table_with(MAX_TERMS + 1)
    async with peers() as start:
        north = await start("north")
        assert REASON in (await north.call("job.submit", job=table))["warning"]
        assert REASON in (await north.call("job.repeat"))["warning"]
        assert REASON in (await north.call("job.add", job=table | {"name": "other"}))["warning"]


async def test_a_partner_is_warned_and_the_answer_has_all_but_the_regression(peers, records):
    job = job_from_table(table_with(MAX_TERMS + 1), source="job")
    data = {"source": f"csv:{records}"}
    async with peers() as start:
        await start("north", job=job, data=data)
        south = await start("south", data=data)
        await south.until(lambda: south.job.run)
        for method in ("node.doctor", "node.status", "job.show"):
            assert REASON in str(await south.call(method))
        assert REASON in " ".join(warnings(await south.call("job.show")))
        await south.call("job.approve", run=south.job.run)
        await south.until(lambda: study_run(south.job).answer)
        answer = await south.call("job.results")
        assert answer["table_one"]["records"][0] == 40 * (MAX_TERMS + 1)
        assert f"{MAX_TERMS + 1} terms" in answer["regression_fit"]["failure"]
        assert "There is no regression" in str(answer["in_short"])
        assert REASON not in str(await south.call("node.status"))
        assert str(await south.call("node.status")).count("There is no regression") == 1


async def test_the_status_of_a_finished_model_says_that_there_is_no_regression(peers, records):
    table = table_with(MAX_TERMS + 1, only=False) | {"training": {"rounds": 1}}
    table["study"]["evaluation"] = "held-out"
    data = {"source": f"csv:{records}"}
    async with peers() as start:
        north = await start("north", job=job_from_table(table, source="job"), data=data)
        await start("south", data=data, learner={"approve": "never"})
        await north.until(lambda: study_run(north.job).answer)
        assert "There is no regression" in (await north.call("node.status"))["headline"]["advice"]


def test_a_draft_says_how_many_columns_were_named(tmp_path, monkeypatch, capsys):
    names = [f"g{number}" for number in range(MAX_TERMS + 10)]
    draw = random.Random(0)
    rows = [[*names, "died"]]
    for number in range(60):
        rows.append([*(f"{draw.gauss(0, 1):.2f}" for _ in names), ("no", "yes")[number % 2]])
    (tmp_path / "genes.csv").write_text("\n".join(map(",".join, rows)))
    monkeypatch.chdir(tmp_path)
    flags = ["--data", "genes.csv", "--predict", "died", "--sites", "north,south"]
    flags += ["--statistics", "--no-model", *(f"--adjust={name}" for name in names)]
    assert gossipd.main(["init", *flags]) != 0
    expected = f"named {len(names)} columns for the regression, but the limit is {MAX_TERMS}"
    assert expected in " ".join(capsys.readouterr().err.split())
