"""The short approval is true, short, and the same in a terminal and on the page."""

import random
from dataclasses import replace

import pytest

from cli.control.approval import in_short
from daemon.advice.invitation import mail
from daemon.advice.secure_sums import promises
from daemon.api.job.posting import disclosed
from gossipd_study.api.steps.approval import view_of
from gossipd_study.drafts.drafted_job import draft_job
from learner.job.columns import OwnTable
from learner.job.reading import job_from_toml
from learner.job.settings import Privacy
from learner.metadata.totals import revealed
from learner.schema import as_table

SITES = ("Cleveland", "Budapest", "Zurich")
MAX_WORDS = 200  # about a minute of reading
MAX_LISTED_WORDS = 70  # in the list of what can leave, which follows


def drafted(folder):
    draw = random.Random(1)
    lines = [",".join([*(f"marker{n}" for n in range(12)), "died"])]
    for row in range(300):
        cells = [f"{draw.gauss(50, 9):.1f}" for _ in range(12)]
        lines.append(",".join([*cells, ("no", "yes")[row % 2]]))
    (folder / "ward.csv").write_text("\n".join(lines))
    text = draft_job(f"csv:{folder}/ward.csv", ["died"], "", OwnTable(), 3, sites=SITES)
    job = job_from_toml(text, source="the draft")
    purpose = "Find out whether one model serves all our hospitals."
    return replace(job, study=replace(job.study, title="Deaths", purpose=purpose, closed=True))


def typical_studies(job):
    statistics = replace(job.statistics, table_one=True, regression="logistic")
    with_statistics = replace(job, statistics=statistics)
    return {
        "plain": job,
        "statistics": with_statistics,
        "two sites": replace(with_statistics, study=replace(job.study, sites=SITES[:2])),
        "secure": replace(with_statistics, privacy=Privacy(secure_aggregation=True)),
    }


def shown(job, **more):
    """An answer of job.show."""
    sums = {
        "smallest": 3,
        "sentences": promises(job, {}, "", repeats_among=None),
        "question": f"These members will count: {', '.join(SITES)}.",
    }
    return {
        "job": as_table(job),
        "author": "a" * 52,
        "author_name": SITES[0],
        "private_data": "ward.csv",
        "totals": revealed(job),
        "sends": disclosed(job),
        "sums": sums if job.privacy.secure_aggregation else None,
        **more,
    }


@pytest.fixture(scope="module")
def job(tmp_path_factory):
    return drafted(tmp_path_factory.mktemp("study"))


def test_typical_approvals_are_short_and_the_same_in_both_places(job):
    for name, study in typical_studies(job).items():
        terminal = in_short(shown(study))
        page = view_of(shown(study), 2)
        sentences, listed = terminal.split("What can leave this machine:")
        assert len(sentences.split()) <= MAX_WORDS, name
        assert len(listed.split()) <= MAX_LISTED_WORDS, name
        assert page["sends"] == listed.split("\n- ")[1:]
        assert all(sentence in terminal for sentence in page["warnings"] + page["summary"])
        assert "never" not in terminal
        assert "never sends" not in str(page)
        assert ("not masked" in terminal) == (name == "two sites")


def test_the_recipients_come_first(job):
    late = replace(job, study=replace(job.study, without=SITES[2:]))
    first = view_of(shown(late), 2)["summary"][0]
    assert first.startswith("Only these sites")
    assert ", ".join(SITES) in first
    opened = replace(job, study=replace(job.study, closed=False))
    assert "any member" in view_of(shown(opened), 2)["summary"][0]


def test_changed_data_come_before_all_other_warnings(job):
    answer = shown(job, data_change={"records": 1, "text": "One record differs."})
    assert "free text" not in in_short(answer)
    answer["job"]["data"]["columns"] = {"notes": {"kind": "text"}}
    changed, words = view_of(answer, 2)["warnings"]
    assert in_short(answer).startswith(f"ATTENTION: {changed}")
    assert changed == "One record differs."
    assert "free text (notes)" in words


def test_many_changes_do_not_hide_one_of_privacy(job):
    keys = [*(f"data.columns.marker{n}.typical" for n in range(12)), "privacy.epsilon"]
    text = in_short(shown(job, changed_keys=keys, changes=[f"{key}: 1 → 8" for key in keys]))
    assert "last approval: privacy.epsilon: 1 → 8;" in text
    assert "and 8 more" in text


def test_privacy_that_is_turned_off_does_not_read_as_another_epsilon(job):
    keys = ["name", "privacy.epsilon", "privacy.mechanism"]
    answer = shown(job, changed_keys=keys, changes=[f"{key}: 1 → 3" for key in keys])
    expected = "differential privacy is turned off; name: 1 → 3"
    assert f"last approval: {expected}." in in_short(answer)
    assert f"you approved: {expected}'" in str(view_of(answer, 2))


def test_an_invitation_names_the_extras_of_its_job(job):
    ticket = {"uses": 1, "addresses": [], "ticket": "T", "expires_at": 0}
    table = as_table(job)
    assert "any.whl --extra" in mail(ticket, table)
    table["model"]["base"] = "resnet18"
    table["privacy"]["mechanism"] = "records"
    assert "any.whl[pretrained,privacy]' --extra" in mail(ticket, table)
