"""The benchmark of pretrained bases names each bound that does not hold."""

from dataclasses import replace

import pytest

from benchmarks.pretrained.__main__ import CASES, Result, main

GOOD = Result(
    "a/base", [0.3, 0.6], pooled=0.8, joint=0.78, private=0.1, cpu_s=30.0, message_bytes=12_000
)


@pytest.mark.parametrize(
    ("changes", "misses"),
    [
        ({}, []),
        ({"joint": 0.77, "pooled": 0.77}, ["77.0% is below 78%"]),
        ({"pooled": 0.81}, ["78.0% is more than 2 points below the pooled 81.0%"]),
        ({"alone": [0.79]}, ["78.0% is no better than an owner's 79.0% alone"]),
        ({"base": ""}, ["init could not get a base"]),
    ],
)
def test_the_bounds(changes, misses):
    assert [*replace(GOOD, **changes).misses(CASES["photos"])] == misses


def test_missing_data_are_a_miss(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("benchmarks.pretrained.__main__.interrupt_on_sigterm", lambda: None)
    assert main(["--data", str(tmp_path), "photos"]) == 1
    assert "MISSED photos" in capsys.readouterr().out
