"""Runs with secure aggregation, a base or a time to an event go on today as in their release."""

import numpy
import pytest
from PIL import Image

from tests.releases.programs import RELEASES, TODAY, observe, unexplained

pytestmark = pytest.mark.gate

COMMITS = [release.commit for release in RELEASES if release.protocol >= 18]


@pytest.mark.parametrize("commit", COMMITS)
def test_a_stored_secure_run_goes_on_with_its_approved_members(tmp_path, commit):
    then, now = (observe("secure_run", one, tmp_path, commit) for one in (commit, TODAY))
    assert not unexplained("secure run", commit, then, now)
    for found in now.values():
        assert found["run"][1:] == ["finished", [{"round": 2}]]
        assert (found["approved"], found["rounds"]) == (["a", "b", "c"], [1, 2, 3, 4, 5])
        assert found["export"] == now["a"]["export"]


@pytest.mark.parametrize("commit", COMMITS)
def test_bases_and_survival_models_train_resume_and_predict_the_same(tmp_path, commit):
    random = numpy.random.default_rng(0)
    x, has_event = random.normal(size=(120, 3)), random.random(120) < 0.7
    days = random.exponential(100 * numpy.exp(-x[:, 0])) + 1
    numpy.savez(tmp_path / "cohort.npz", x=x, y=numpy.stack([days, has_event], axis=1))
    for number in range(24):
        (place := tmp_path / "pictures" / "ab"[number % 2]).mkdir(parents=True, exist_ok=True)
        pixels = random.integers(0, 128 << number % 2, (20, 24, 3), numpy.uint8)
        Image.fromarray(pixels).save(place / f"{number}.png")
    then = observe("models", commit, tmp_path, commit)
    now = observe("models", TODAY, tmp_path, commit)
    assert len(then) == 6
    assert "c_index" in then["survival"]["figures"]
    assert not unexplained("models", commit, then, now)
