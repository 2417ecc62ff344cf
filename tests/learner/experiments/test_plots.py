"""Figures of experiments."""

import struct
import sys

import pytest

from learner.errors import LearnerError
from learner.experiments.report.curves import plot
from learner.lab.experiment import Spec
from learner.lab.run import Figures, Outcome

pytest.importorskip("matplotlib")


@pytest.fixture
def made(make_job):
    """Outcomes for a number of settings: made(settings, distance=…, accuracy=…)."""

    def make(settings, *, distance=0.1, accuracy=(0.5, 0.75)):
        job = make_job()
        runs = []
        for number in range(settings):
            spec = Spec({"lr": number}, "gossip", job, None, None, None, "")
            figures = [
                Figures(at, [0, 1], list(accuracy), list(accuracy), [1, 1], distance)
                for at in (1, 2, 3)
            ]
            runs += [(spec, Outcome(job, "gossip", figures))] * 2  # two seeds
        return runs

    return make


def size_of(path):
    """Width and height of a PNG in pixels."""
    head = path.read_bytes()[:24]
    assert head[:8] == b"\x89PNG\r\n\x1a\n"
    return struct.unpack(">II", head[16:24])


@pytest.mark.parametrize(
    ("settings", "how"),
    [
        (1, {}),
        (14, {}),  # more than there are colours
        (2, {"accuracy": ()}),
        (1, {"distance": 0.0}),
    ],
    ids=["one line", "many lines", "no accuracy", "agreement"],
)
def test_a_figure_of_the_right_size_is_written_without_pyplot(
    tmp_path, made, settings, how, monkeypatch
):
    monkeypatch.setitem(sys.modules, "matplotlib.pyplot", None)  # where it would be set
    path = tmp_path / "plot.png"
    plot(path, "an experiment of $5", made(settings, **how))
    assert size_of(path) == (1430, 585)
    assert 5_000 < path.stat().st_size < 500_000


def test_the_suffix_determines_the_format(tmp_path, made):
    path = tmp_path / "plot.svg"
    plot(path, "an experiment", made(2))
    assert "<svg" in path.read_text()


def test_a_run_without_rounds_is_skipped(tmp_path, made):
    runs = made(2)
    runs[0][1].rounds[:] = []
    plot(tmp_path / "plot.png", "an experiment", runs)
    assert size_of(tmp_path / "plot.png") == (1430, 585)


def test_missing_matplotlib_is_reported_with_what_to_install(tmp_path, made, monkeypatch):
    monkeypatch.setitem(sys.modules, "matplotlib.figure", None)
    with pytest.raises(LearnerError, match=r"needs matplotlib: .*pip.* install"):
        plot(tmp_path / "plot.png", "an experiment", made(1))
