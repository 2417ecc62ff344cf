"""`partition.overlap`: parts of the kind ratios that share and repeat samples."""

import json
from dataclasses import replace

import pytest
import torch

from gossipd_study.results.comparison.tuning import folds_of
from learner.data.dataset import Dataset, load_job
from learner.data.partition import parts_of, report, split, take
from learner.errors import LearnerError
from learner.job.reading import job_from_json, job_from_table
from learner.job.settings import Job, Partition
from learner.lab import build
from learner.schema import SchemaError

LABELS = torch.tensor([0] * 60 + [1] * 40)
RATIOS = ((1, 1), (3, 1), (0, 1))
OVERLAPPING = Partition("ratios", 3, ratios=RATIOS, fractions=(1, 0.8, 0.3), overlap=True)
DIGITS = {"kind": "ratios", "parts": 3, "ratios": [[1] * 10] * 3, "fractions": [1, 0.8, 0.3]}


def job_with(partition, **more):
    table = {"model": {"name": "linear"}, "partition": {**DIGITS, **partition}, **more}
    return job_from_table(table, source="job.toml")


@pytest.fixture
def numbered():
    """Each record's input is its number."""
    x = torch.arange(100.0)[:, None]
    return Dataset(x, LABELS, x[:0], LABELS[:0], classes=2)


def test_sizes_and_ratios_are_as_written():
    counts = [LABELS[part].bincount().tolist() for part in split(LABELS, OVERLAPPING, 1)]
    assert counts == [[50, 50], [60, 20], [0, 30]]


def test_a_sample_is_repeated_only_after_all_others_of_its_class():
    first, *others = split(LABELS, OVERLAPPING, 1)
    times = first.bincount(minlength=100)
    assert (set(times[:60].tolist()), set(times[60:].tolist())) == ({0, 1}, {1, 2})
    assert all(len(part.unique()) == len(part) for part in others)


def test_each_part_is_its_own_draw_from_the_seed():
    equal = Partition("ratios", 2, ratios=((1, 1),) * 2, fractions=(0.6, 0.6), overlap=True)
    one, again, other = ([p.tolist() for p in split(LABELS, equal, seed)] for seed in (1, 1, 2))
    assert one == again != other
    assert one[0] != one[1]


def test_a_class_without_samples_cannot_be_requested():
    wider = Partition("ratios", 1, ratios=((1, 1, 1),), overlap=True)
    with pytest.raises(LearnerError, match="class 2, which has no training samples"):
        split(LABELS, wider, 1)
    assert len(split(LABELS, replace(wider, ratios=((1, 1, 0),)), 1)[0]) == 100


def test_groups_are_drawn_and_repeated_whole(numbered):
    pairs = replace(numbered, train_groups=torch.arange(100) // 2, grouped_by="patient")
    parts = parts_of(pairs, OVERLAPPING, 1)
    assert [len(part) for part in parts] == [100, 80, 30]
    for part in parts:
        times = part.bincount(minlength=100)
        assert torch.equal(times[::2], times[1::2])


def test_cross_validation_keeps_the_copies_of_a_record_in_one_fold(numbered):
    own = take(numbered, OVERLAPPING, 0, 1)
    numbers = own.x_train[:, 0]
    assert len(numbers.unique()) == 90
    for fold in folds_of(own.train_groups, 5, seed=1):
        assert not torch.isin(numbers[fold], numbers[~fold]).any()


def test_the_report_counts_each_sample_of_the_data_once(numbered):
    both = Partition("ratios", 2, ratios=((0, 1),) * 2, fractions=(0.5, 0.3), overlap=True)
    assert str(report(numbered, both, 1)).splitlines() == [
        "ratios, overlapping, seed 1: 100 samples of 2 classes in 2 parts",
        "samples a part 30 … 50; classes a part 1; label skew 0.60; 60 unused (60.0%)",
        "30 are in several parts; 10 repeats within parts",
        "  part  samples   0   1",
        "   1/2       50   ·  50",
        "   2/2       30   ·  30",
        "unused       60  60   ·",
        "   all      100  60  40",
    ]


def test_no_part_has_a_held_out_record():
    job = job_with({"overlap": True})
    whole = load_job(job)
    held_out = {row.numpy().tobytes() for row in whole.x_test}
    for part, fraction in enumerate(job.partition.fractions):
        own = take(whole, job.partition, part, job.seed)
        assert len(own.y_train) == int(fraction * len(whole.y_train))
        assert held_out.isdisjoint(row.numpy().tobytes() for row in own.x_train)
        assert torch.equal(own.x_test, whole.x_test)


@pytest.mark.parametrize("kind", ["gossip", "local", "federated", "centralized"])
def test_every_kind_of_run_trains_on_such_parts(kind):
    peers = build(job_with({"overlap": True}), kind=kind)
    before = peers.x.clone()
    peers.step()
    assert (peers.x != before).any(dim=1).all()


def test_the_errors_for_too_large_parts_name_the_setting():
    with pytest.raises(SchemaError, match=r"add up to 2\.1.*partition\.overlap = true"):
        job_with({})
    with pytest.raises(LearnerError, match=r"class 1 has 40 .*partition\.overlap = true"):
        split(LABELS, Partition("ratios", 1, ratios=((1, 1),)), 1)


@pytest.mark.parametrize(
    ("partition", "more", "words"),
    [
        ({"fractions": [1.5, 1, 1]}, {}, "above 0 and at most 1"),
        ({"kind": "iid", "ratios": [], "fractions": []}, {}, "overlap: counts for ratios only"),
        ({}, {"privacy": {"mechanism": "records"}}, "overlap: .*ε would not hold"),
    ],
)
def test_what_does_not_go_with_overlap_is_refused(partition, more, words):
    with pytest.raises(SchemaError, match=words):
        job_with({"overlap": True, **partition}, **more)


def test_only_jobs_that_use_it_have_it_in_their_text():
    assert "overlap" not in json.loads(Job().to_json())["partition"]
    job = job_with({"overlap": True})
    assert job_from_json(job.to_json(), source="a peer") == job
