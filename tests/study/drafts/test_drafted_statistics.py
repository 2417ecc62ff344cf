"""What a draft says of a study's statistics, and the job's check of it."""

import tomllib

import pytest

from gossipd_study.drafts.drafted_job import draft_job
from learner.job.columns import OwnTable
from learner.job.reading import job_from_table, job_from_toml
from learner.metadata.totals import revealed_by_statistics
from learner.schema import SchemaError
from tests.study.statistics.site_tables import cohort


def drafted(folder, outcome="ill", **flags):
    data = cohort()
    lines = [data, *zip(*data.values(), strict=True)]
    (path := folder / "ward.csv").write_text("\n".join(",".join(map(str, one)) for one in lines))
    flags = {"sites": ["A", "B"], "statistics": True} | flags
    return draft_job(f"csv:{path}", [outcome], "", OwnTable(), 2, **flags)


@pytest.mark.parametrize(
    ("outcome", "time", "kind"),
    [
        ("ill", "", "logistic"),
        ("ill", "days", "cox"),
        ("age", "", "linear"),
        ("days", "", "linear"),
        ("ward", "", "none"),
    ],
)
def test_the_regression_suits_the_outcome(tmp_path, outcome, time, kind):
    job = job_from_toml(drafted(tmp_path, outcome, time=time), source="job")
    assert (job.statistics.regression, job.statistics.curves) == (kind, bool(time))
    assert job.study.evaluation == "cross-validation"
    assert job.model.site_intercepts == (() if time else ("A", "B"))
    assert ("time of every event" in " ".join(revealed_by_statistics(job))) == bool(time)


def test_a_private_draft_leaves_the_totals_out_and_says_so(tmp_path):
    pytest.importorskip("dp_accounting")
    said = []
    job = job_from_toml(drafted(tmp_path, epsilon=3.0, say=said.append), source="job")
    assert (job.has_statistics, job.study.evaluation) == (False, "none")
    assert "no joint evaluation and no statistics" in " ".join(said)


def test_a_job_without_a_model_says_nothing_of_training(tmp_path):
    text = drafted(tmp_path, trains=False)
    assert tomllib.loads(text).keys() == {"name", "study", "statistics", "data"}
    assert not job_from_toml(text, source="job").trains


@pytest.mark.parametrize(
    ("section", "settings", "said"),
    [
        ("statistics", {"terms": ["agee"]}, "did you mean 'age'"),
        ("statistics", {"regression": "cox"}, "take logistic"),
        ("statistics", {"references": {"ward": 3}}, "no value of ward"),
        ("statistics", {"curves": True}, "need a time"),
        ("statistics", {"outcome": "age"}, "is not predicted"),
        ("study", {"sites": []}, "need a roster"),
        ("privacy", {"mechanism": "dp-sgd"}, "ε would not cover"),
    ],
)
def test_mistakes_are_named(tmp_path, section, settings, said):
    table = tomllib.loads(drafted(tmp_path))
    table.setdefault(section, {}).update(settings)
    with pytest.raises(SchemaError, match=said):
        job_from_table(table, source="job")
