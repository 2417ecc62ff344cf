"""The properties of a graph, computed directly and in a separate process."""

import pytest

from daemon.advice.graph_report import describe
from daemon.api.overlay import run_graph_report

RING = {"a": {"b": None, "c": None}, "b": {"a": None, "c": None}, "c": {"a": None, "b": None}}
ONE_WAY = [{"a": {"b": 0.5}, "b": {"a": 0.25}}, {"a": {}, "b": {"a": 0.5}}]


def test_a_triangle_averages_in_one_round_with_equal_weights():
    report = describe([RING], 0, "metropolis", "a")
    third = pytest.approx(1 / 3)
    assert report["weights"] == {"b": third, "c": third}
    assert report["self_weight"] == third
    assert report["spectral_gap"] == pytest.approx(1.0)
    assert [(u, v) for u, v, _ in report["edges_list"]] == [("a", "b"), ("a", "c"), ("b", "c")]
    assert (report["directed"], report["period"], report["period_gap"]) == (False, 1, None)


def test_the_topologys_own_weights_are_returned_and_the_gap_of_the_whole_period():
    report = describe(ONE_WAY, 1, "metropolis", "b")
    assert (report["weights_by"], report["directed"], report["period"]) == ("explicit", True, 2)
    assert report["weights"] == {"a": 0.5}
    assert report["edges_list"] == [("a", "b", 0.5)]
    assert 0 < report["period_gap"] <= 1


def test_a_peer_outside_the_graph_has_no_weights():
    report = describe([RING], 0, "uniform", "other")
    assert (report["weights"], report["self_weight"]) == ({}, None)


async def test_the_separate_process_returns_the_same(tmp_path, monkeypatch):
    (tmp_path / "daemon.py").write_text("raise RuntimeError('code of the folder that it is in')")
    monkeypatch.chdir(tmp_path)
    for rounds, me in (([RING], "a"), (ONE_WAY, "b")):
        report = describe(rounds, 0, "metropolis", me)
        edges = [list(edge) for edge in report["edges_list"]]
        assert await run_graph_report(rounds, 0, "metropolis", me) == report | {"edges_list": edges}
