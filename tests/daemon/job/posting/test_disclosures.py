"""One table has all kinds of message. `tests.daemon.sent_kinds` checks it in all other tests."""

import re
from pathlib import Path

import pytest

from cli.control.approval import consent, in_short
from cli.control.privacy import sent
from daemon.api.job.posting import unposted
from daemon.config.settings import Config
from daemon.job.posting.disclosures import (
    DISCLOSURES,
    GRADIENT_CARRIERS,
    MEANINGS,
    beyond,
    disclosures_of,
)
from daemon.job.round.modes import exchange_of
from daemon.job.state.gate import ANY_JOB
from daemon.job.state.topics import TOPICS
from learner.job.reading import job_from_table

ROOT = Path(__file__).parents[4]
SCRIPT = {"model": {"name": "script"}}
SECURE = {"privacy": {"secure_aggregation": True}}
JOBS = [
    {},
    {"training": {"mode": "async"}},
    {"algorithm": "gt"},
    {"algorithm": "scaffold", "plan": {"auto": True}},
    SECURE,
    SCRIPT,
    SCRIPT | SECURE,
    SCRIPT | {"privacy": {"mechanism": "records"}},
]


def read(table):
    return job_from_table(table, source="test")


def kinds_of(job):
    return {kind for row in disclosures_of(job) for kind in row.kinds}


def test_each_kind_and_each_name_stands_once():
    kinds = [kind for row in DISCLOSURES for kind in row.kinds]
    names = [row.name for row in DISCLOSURES]
    assert len(kinds) == len(set(kinds))
    assert len(names) == len(set(names))
    assert {name for row in DISCLOSURES for name in row.covers} <= set(names)
    assert set(GRADIENT_CARRIERS) <= set(kinds)


@pytest.mark.parametrize("table", JOBS, ids=str)
def test_each_stream_that_a_job_may_serve_is_announced(table):
    job = read(table)
    exchange = exchange_of(job)
    streams = set((ANY_JOB + exchange.allowed_messages).streams)
    if exchange.is_all_or_nothing:  # its model is logged as the joint one
        streams = streams - {"model"} | {"joint"}
    assert streams - kinds_of(job) == set()


def test_each_topic_with_metrics_has_a_row():
    assert {name for name, topic in TOPICS.items() if topic.reveals_metrics} <= MEANINGS.keys()


def test_the_manual_names_each_kind():
    page = (ROOT / "docs/protection/privacy.md").read_text("utf-8")
    assert MEANINGS.keys() - set(re.findall("`([a-z -]+)`", page)) == set()


def test_a_row_is_new_unless_it_is_covered_or_the_owners_choice():
    def new(before, now):
        return [row.name for row in beyond(before, now)]

    assert new(["model"], ["masked updates", "joint models", "averages"]) == []
    assert new(["masked updates"], ["model", "joint models"]) == ["model"]


@pytest.mark.parametrize("table", JOBS, ids=str)
def test_the_approval_and_the_record_name_the_same_kinds(table):
    job = read(table)
    answer = unposted(job, Config())
    short = in_short(answer)
    full = consent(answer, {"neighbours": []})
    assert all(f"- {row.text}" in short for row in disclosures_of(job))
    assert ("validation scores" in short) == job.trains_script
    for kind in kinds_of(job):
        assert re.search(rf"[( ]{kind}[,)]", full), kind
        row = {"hour": 1, "name": "bob", "run": "", "what": kind, "messages": 1, "bytes": 9}
        assert f"\n{kind}: " in sent({"sent": [row]})
    assert not re.search(r"(?m)  (none|own|script)\b", full.partition("\n")[2])
