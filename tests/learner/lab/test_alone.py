import dataclasses
import json

import pytest

from learner.job.settings import ALGORITHMS, Algorithm, Training
from learner.lab import alone


@pytest.fixture
def job_file(tmp_path, small_job):
    job = dataclasses.replace(small_job, training=Training(rounds=5, local_steps=4))
    path = tmp_path / "job.json"
    path.write_text(job.to_json())
    return path


def test_each_part_is_trained_separately_and_reported_as_json(job_file, capsys):
    assert alone.main(["--job", str(job_file), "--parts", "0,2"]) == 0
    report = json.loads(capsys.readouterr().out)
    assert set(report["accuracy"]) == {"0", "2"}
    assert report["mean"] == pytest.approx(sum(report["accuracy"].values()) / 2)
    assert report["mean"] > 0.5
    assert report["seconds"] > 0


@pytest.mark.parametrize(
    ("parts", "text", "message"),
    [("7", None, "from 0 to 2"), ("0", "{", "not valid JSON")],
)
def test_a_mistake_is_reported_on_standard_error(job_file, capsys, parts, text, message):
    if text:
        job_file.write_text(text)
    assert alone.main(["--job", str(job_file), "--parts", parts]) == 1
    assert message in capsys.readouterr().err


@pytest.mark.parametrize("name", sorted(set(ALGORITHMS) - {"consensus"}))
def test_every_algorithm_trains_without_neighbours(small_job, name):
    training = Training(rounds=40, local_steps=2)
    algorithm = Algorithm(name, outer_momentum=0.5)
    job = dataclasses.replace(small_job, algorithm=algorithm, training=training)
    report = alone.report(job, [1], "")
    assert report["mean"] > 0.5
