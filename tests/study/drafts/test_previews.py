"""The page quotes columns as they are called, and names no flag or setting."""

import json
import re

import pytest

from gossipd_study.drafts.proposals.previews import show_data, show_draft
from gossipd_study.questions import DraftJob, ShowData, ShowDraft
from learner.errors import LearnerError
from learner.job.reading import job_from_toml
from tests.study.drafts.tables import AGES, write_table

TERMINAL_WORDS = re.compile(r"--[a-z]|\[data|data\.[a-z]|\bjob|\bpeer|toml|kind =|gossip")
ILL = ["yes", "no", "no"]
DATES = [f"2021-{month:02}-15" for month in range(1, 12)]
pytestmark = pytest.mark.parametrize(
    "name", ["years in the job", "a; b", "--time", "age: left out"]
)


def draft_of(source, outcome="ill", **options):
    return show_draft(ShowDraft(DraftJob(source, [outcome], "", 2, "none", **options)))


def terminal_words(shown, name):
    return TERMINAL_WORDS.findall(json.dumps(shown).replace(name, ""))


@pytest.mark.parametrize(
    ("founders", "partners"),
    [
        (AGES, [1000 * age for age in AGES]),
        (AGES, [999, *AGES[:12]]),
        (AGES, ["low", "high"]),
        (AGES, [""]),
        (["yes", "no"], [1, 2]),
        (["yes", "no"], [0, 3, 5]),
        ([0, 1, 2, 3], [1, 2, 3, 7, 99]),
        (["red", "blue"], ["x", "y", "z"]),
        ([""], AGES),
        (AGES, ["01/02/2020", "03/04/2020"]),
    ],
)
def test_a_finding_stands_beside_its_column(tmp_path, name, founders, partners):
    others = {"age": AGES, "ill": ILL}
    text, _ = draft_of(write_table(tmp_path / "a.csv", {name: founders, **others}))
    job = job_from_toml(text, source="the draft").to_json()
    match = show_data(
        ShowData(write_table(tmp_path / "b.csv", {name: partners, **others}), job, {})
    ).match
    assert [
        column["name"] for column in match["columns"] if column["problems"] or column["notes"]
    ] == [name]
    assert not terminal_words(match, name)


@pytest.mark.parametrize(
    ("cells", "options", "field"),
    [
        ([0, 5, 20], {}, "kind"),
        (["mild", "severe", "-"], {}, "classes"),
        (["same"], {}, "classes"),
        ([1, 2], {"time": "age"}, "events"),
        (ILL, {"time": "seen"}, "since"),
        (ILL, {"time": "died after"}, "censored_at"),
    ],
)
def test_a_refused_draft_names_the_input_that_helps(tmp_path, name, cells, options, field):
    columns = {name: cells, "age": AGES, "seen": DATES, "died after": [30, "", "", 70, "", ""]}
    with pytest.raises(LearnerError) as caught:
        draft_of(write_table(tmp_path / "a.csv", columns), name, **options)
    message = caught.value.message.for_page()
    assert message.field == field
    assert message.advice
    assert not terminal_words(str(message).replace(str(tmp_path), ""), name)


def test_a_draft_quotes_the_outcome(tmp_path, name):
    columns = {
        name: [*ILL, ""],
        "copy": [*ILL, "no"],
        "seen": DATES,
        "age": [999, *AGES[:12]],
        "sex": [*"FfM"],
        "blank": [""],
    }
    _, view = draft_of(
        write_table(tmp_path / "a.csv", columns), name, epsilon=1.0, sites=["A", "B"]
    )
    warnings = {column["name"]: column["why"] for column in view["columns"] if column["is_warning"]}
    assert warnings.keys() == {"age"}
    (copy,) = [column for column in view["columns"] if column["name"] == "copy"]
    assert (copy["kind"], copy["why"]) == ("left out", f"it alone nearly tells {name}")
    assert f"rows not used: 30 – no value in “{name}”" in view["account"]
    assert not terminal_words(view, name)
