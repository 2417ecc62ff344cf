"""The section [study] of a job."""

import dataclasses

import pytest

from learner.job.reading import job_from_json, job_from_table
from learner.job.settings import Job, Study
from learner.schema import SchemaError


def test_a_job_without_a_study_has_the_text_of_earlier_releases():
    assert "study" not in Job().to_json()


def test_a_study_crosses_the_network_and_continues_the_training():
    job = dataclasses.replace(Job(), study=Study("t", "two\nlines", "c", ("A", "Zürich"), ("A",)))
    assert job_from_json(job.to_json(), source="job") == job
    assert job.study.expected == ("Zürich",)
    assert job.is_same_training(Job())


@pytest.mark.parametrize(
    ("study", "said"),
    [
        ({"title": "a\nb"}, "must be printable"),
        ({"purpose": "\x1b[2J"}, "must be printable"),
        ({"contact": "x" * 201}, "more than 200 characters"),
        ({"sites": ["A", "a"]}, "named twice"),
        ({"sites": ["A,B"]}, "no name of a site"),
        ({"sites": ["A "]}, "write 'A'"),
        ({"sites": [str(n) for n in range(65)]}, "at most 64 sites"),
        ({"sites": ["Zurich", "B"], "without": ["Zurch"]}, "did you mean 'Zurich'"),
        ({"sites": ["A"], "without": ["A"]}, "names all sites"),
    ],
)
def test_mistakes_are_named(study, said):
    with pytest.raises(SchemaError, match=said):
        job_from_table({"study": study}, source="job")
