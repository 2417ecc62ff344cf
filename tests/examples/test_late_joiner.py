"""The example of a newcomer."""

import pytest

from examples.late_joiner import compare
from learner.job.reading import job_from_table


@pytest.fixture
def small():
    table = {
        "model": {"name": "linear"},
        "algorithm": "dpsgd",
        "partition": {"parts": 8},
        "training": {"rounds": compare.ENTRY, "local_steps": 1},
        "gossip": {"topology": "ring"},
    }
    return job_from_table(table, source="test")


@pytest.mark.parametrize("name", ["dpsgd", "qg-dsgdm", "gossip-learning", "sgp by samples"])
def test_every_algorithm_makes_a_job(name):
    job = compare.job_of(name, "ring", 3)
    assert (job.seed, job.gossip.topology, job.partition.parts) == (3, "ring", 8)
    assert job.training.rounds > compare.ENTRY + compare.WATCHED


def test_a_newcomer_starts_from_the_average_of_its_neighbours_plain_or_not_at_all(small):
    average, plain, nobody = (compare.course(small, start) for start in compare.STARTS)
    assert average.started_at > 0.8
    assert plain.started_at < 0.3
    assert nobody.started_at is None
    assert average.others[0] == plain.others[0] == nobody.others[0]  # until the entry
    assert min(average.others[1]) > min(plain.others[1])


def test_rounds_and_drops_are_counted_from_the_entry():
    others = [[0.9, 0.9], [0.9, 0.7], [0.9, 0.8], [0.9, 0.9]]
    course = compare.Course(0.1, [0.5, 0.84, 0.9], others)
    assert course.rounds_to_others == 2
    assert course.drop == pytest.approx(0.2)
