"""No run begins on rows that are known to be misread, whichever preparation its job names."""

from dataclasses import replace

import pytest

from gossipd.inputs.preparation import CHECKED, REDUCED
from learner.data.dataset import load_job
from learner.errors import LearnerError
from learner.job.reading import job_from_toml

JOB = """
model.name = "linear"
partition.kind = "none"
training = {{ rounds = 2, local_steps = 1 }}
[data]
source = "csv:{path}"
[data.columns]
pulse = {{ kind = "number", typical = 70, spread = 20 }}
weight = {{ kind = "number", unit = "kg", typical = 70, spread = 20 }}
ill = {{ kind = "yes/no", predict = true }}
"""
HEADER = "pulse,weight,weight_unit,ill"
RECORDS = [f"{50 + n % 41},{55 + n % 31},kg,{('yes', 'no')[n % 2]}" for n in range(120)]
# The lines that follow the clean records, and what the owner is told.
MISREAD = {
    "another order": (["weight,pulse,weight_unit,ill", "80,60,kg,no"], "another order (line 122)"),
    "other names": (["Gewicht,Puls,Einheit,krank", "80,60,kg,no"], "numbers (line 122)"),
    "another unit": (["60,150,lb,no"], "numbers in the unit lb, which count as kg"),
    "an amount in words": (["over 200,80,kg,no"], "over 200 (1 row) may mean an amount"),
    "two scales": (["60 %,80,kg,no"] * 9 + ["0.6,80,kg,no"] * 121, "0.6 beside 60 %"),
}


@pytest.fixture
def table(tmp_path):
    return tmp_path / "ward.csv"


def job_for(table, further_lines, preparation):
    table.write_text("\n".join([HEADER, *RECORDS, *further_lines]))
    return job_from_toml(JOB.format(path=table), source="the job").prepared_by(preparation)


def with_own_data(job):
    return {"data": {"source": job.data.source}, "learner": {"approve": "never"}}


@pytest.mark.parametrize("kind", MISREAD)
def test_the_newest_preparation_refuses_the_table_wherever_it_is_loaded(table, kind):
    lines, finding = MISREAD[kind]
    with pytest.raises(LearnerError) as refusal:
        load_job(job_for(table, lines, CHECKED))
    assert str(refusal.value).count(finding) == 1


@pytest.mark.parametrize("preparation", [0, REDUCED])
@pytest.mark.parametrize("kind", [kind for kind in MISREAD if kind != "two scales"])
async def test_a_new_run_is_refused_until_the_table_is_mended(peers, table, kind, preparation):
    lines, finding = MISREAD[kind]
    job = job_for(table, lines, preparation)
    async with peers() as start:
        a = await start("a", job=job, **with_own_data(job))
        await a.until_state("failed")
        assert finding in str(a.progress.reason)
        assert a.progress.position.round == 0
        job_for(table, [], preparation)
        await a.job.load_again()
        await a.until_state("finished")


async def test_a_run_does_not_go_on_with_such_rows_appended(peers, table):
    job = job_for(table, [], REDUCED)
    job = replace(job, training=replace(job.training, rounds=10_000))
    lines, finding = MISREAD["another order"]
    async with peers() as start:
        a = await start("a", job=job, **with_own_data(job))
        await a.until(lambda: a.progress.position.round > 2)
        job_for(table, lines, REDUCED)
        await a.job.load_again()
        await a.until_state("failed")
        assert finding in str(a.progress.reason)
