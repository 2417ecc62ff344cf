"""How an approval words the difference between two versions of a study."""

import re
from dataclasses import fields, is_dataclass, replace

import pytest

from daemon.api.job.posting import unposted
from daemon.config.settings import Config
from daemon.job.posting.job_changes import changes_between
from gossipd_study.api.steps.approval import view_of
from gossipd_study.changes import changes_in_words, columns_to_match, meanings_of
from learner.job.sections.study import Study
from learner.job.settings import Job


def test_a_lower_threshold_does_not_read_as_a_rise_from_zero():
    before = Job()
    now = replace(before, statistics=replace(before.statistics, least_records=1))
    (sentence,) = changes_in_words(before, now)
    assert "as each site has set → 1" in sentence
    assert "reveal a patient" in sentence


def other_value(value, choices):
    if choices and isinstance(value, str):
        return next(choice for choice in choices if choice != value)
    if isinstance(value, bool):
        return not value
    if isinstance(value, int | float):
        return value + 1
    if isinstance(value, dict):
        return {"size": {"kind": "number"}}
    return (*value, "x") if isinstance(value, tuple) else f"{value}x"


def amended_jobs(job):
    for section in fields(job):
        settings = getattr(job, section.name)
        for field in fields(settings) if is_dataclass(settings) else ():
            value = other_value(getattr(settings, field.name), field.metadata.get("choices"))
            amended = replace(job, **{section.name: replace(settings, **{field.name: value})})
            yield f"{section.name}.{field.name}", amended
    yield "name", replace(job, name="other")


def test_every_amendment_has_words_and_no_key():
    job = Job(study=Study(sites=("North", "South")))
    sections = "|".join(section.name for section in fields(job))
    for key, amended in amended_jobs(job):
        text = " ".join(changes_in_words(job, amended))
        assert bool(text) == (key not in ("training.start", "experiment.number")), key
        assert not re.search(rf"({sections})\.\w|_", text), key
        assert "Settings of the study" not in text, f"{key} may decide what leaves a site"


def test_an_approval_has_only_those_words():
    job = Job(study=Study(sites=("North", "South")))
    amended = replace(
        job,
        data=replace(job.data, target="survival"),
        training=replace(job.training, rounds=7),
        seed=1,
    )
    changes = changes_between(job, amended)
    answer = unposted(amended, Config()) | {
        "changes": list(changes.values()),
        "changed_keys": list(changes),
        "amendments": changes_in_words(job, amended),
    }
    text = str(view_of(answer, 1))
    assert "Kind of outcome: one of several classes → a time to an event." in text
    assert f"Settings of the training: rounds {job.training.rounds} → 7." in text
    assert not re.search(r"data\.target|training\.rounds|seed|same question", text)


@pytest.mark.parametrize(
    ("setting", "words"),
    [
        ({"terms": ("age",)}, "“age” → all inputs"),
        ({"curves_by": "sex"}, "“sex” → the compared groups"),
        ({"time_step": 30.0}, "30 → about a thousandth"),
    ],
)
def test_a_default_does_not_read_as_nothing(setting, words):
    before = Job(statistics=replace(Job().statistics, **setting))
    assert words in changes_in_words(before, Job())[0]


def test_a_swapped_column_has_no_line_about_its_reference():
    def comparing(name, reference):
        data = replace(Job().data, columns={name: {"kind": "category"}})
        return Job(data=data, statistics=replace(Job().statistics, references={name: reference}))

    before = comparing("therapy", "none")
    assert "Reference" not in " ".join(changes_in_words(before, comparing("treated", "none")))
    (sentence,) = changes_in_words(before, comparing("therapy", "drug"))
    assert sentence == "Reference value of “therapy”: “none” → “drug”."


def test_another_order_of_values_needs_no_new_matching():
    def with_values(*values):
        columns = {"grade": {"kind": "category", "values": list(values)}}
        return Job(data=replace(Job().data, columns=columns))

    before = with_values("high", "low")
    assert not columns_to_match(meanings_of(before), with_values("low", "high"))
    assert columns_to_match(meanings_of(before), with_values("low", "middle")) == ["grade"]
    (sentence,) = changes_in_words(before, with_values("low", "high"))
    assert "another order: “grade”" in sentence
