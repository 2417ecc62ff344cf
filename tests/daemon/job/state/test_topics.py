"""The values of notices have the texts that releases send, and malformed texts have no value."""

import pytest

from daemon.job.posting.participation import JOBS, JobEntry
from daemon.job.state import topics
from daemon.job.state.notice_values import ABSTAINS, MERGING, FinalHashes, Program, ReadyFlags
from daemon.job.training.defaults import DEFAULTS, Choice
from learner.job.pace import Pace

A = "a" * 64
B = "b" * 64
NO_CHOICE = (
    '{"keys": [], "reason": "", "script": {"uncorrected": "", "has_samples": false},'
    ' "plans": false}'
)


@pytest.mark.parametrize(
    ("topic", "value", "text"),
    [
        (topics.FIGURES, {"age": [60, 9.5]}, '{"age": [60, 9.5]}'),
        (topics.END, 17, "17"),
        (topics.RECORDS, 500, "500"),
        (topics.FINAL, MERGING, "merging"),
        (topics.FINAL, FinalHashes(A, B, 30), f"{A} {B} 30"),
        (topics.UNMIXED, 0, "0"),
        (topics.STEPS_SHARE, 0.875, "0.875"),
        (topics.PACE, Pace(4, 12, 9), "4 12 9"),
        (topics.REASON, "paused", "paused"),
        (topics.DEPUTIES, {"a": "c2VhbGVk"}, '{"a": "c2VhbGVk"}'),
        (topics.AVERAGES, True, "yes"),
        (topics.READY, ReadyFlags(is_ready=True), "ready"),
        (topics.READY, ReadyFlags(True, True, True), "ready members begun"),
        (topics.SITES, {"Zürich": 0, "Bern": 9}, '{"Bern": 9, "Zürich": 0}'),
        (topics.PROGRAM, Program("0.3.0", 7), "0.3.0 7"),
        (JOBS, {"b": JobEntry(), "a": JobEntry(2, 1)}, '{"a": [2, 1], "b": [-1, 0]}'),
        (DEFAULTS, Choice(max_owners=16), NO_CHOICE),
    ],
)
def test_a_value_has_its_released_text(topic, value, text):
    assert topic.text_of(value) == text
    assert topic.value_of(text) == value


@pytest.mark.parametrize("text", ["-1", "9" * 5000, "[" * 5000, '{"name": null}'], ids=range(4))
def test_a_malformed_text_has_no_value(text):
    checked = (topics.FIGURES, topics.RECORDS, topics.STATEMENT, topics.PACE, topics.DEPUTIES)
    for topic in (
        *checked,
        topics.SCORES,
        topics.STEPS_SHARE,
        topics.UNMIXED,
        topics.SITES,
        topics.PROGRAM,
        JOBS,
        DEFAULTS,
    ):
        assert topic.value_of(text) is None
    assert topics.END.value_of(text) in (None, ABSTAINS)
    assert topics.READY.value_of(text) == ReadyFlags()
