import dataclasses
import hashlib

import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st

from gossipd.splits import MINIMUM_SAMPLES
from learner.data.dataset import Dataset
from learner.data.partition import RULES, split, take
from learner.errors import LearnerError
from learner.job.settings import Partition

label_lists = st.lists(st.integers(0, 6), min_size=1, max_size=200).map(torch.tensor)
kinds = st.sampled_from(["iid", "dirichlet", "quantity"])


def asked(kind, parts, labels, data):
    """A partition of this kind that is possible with these labels."""
    present = labels.unique().tolist()
    match kind:
        case "label-separated":
            return Partition(kind, min(parts, len(present)))
        case "shards":
            return Partition(kind, parts, shards=data.draw(st.integers(1, len(labels) // parts)))
        case "gamma-similarity":
            return Partition(kind, parts, gamma=data.draw(st.floats(0, 1)))
        case "classes":
            sharers = min(parts, int(torch.bincount(labels)[present].min()))
            named = ",".join(map(str, present))
            return Partition(kind, sharers, classes=(named,) * sharers)
        case "ratios":
            row = tuple(map(float, torch.bincount(labels).tolist()))
            return Partition(kind, parts, ratios=(row,) * parts)
        case _:
            return Partition(kind, parts, data.draw(st.sampled_from([0.001, 0.1, 1, 1e6])))


@pytest.mark.parametrize("kind", RULES)
@settings(max_examples=25)
@given(label_lists, st.integers(1, 30), st.integers(0, 2**31 - 1), st.data())
def test_each_sample_is_in_exactly_one_part(kind, labels, parts, seed, data):
    partition = asked(kind, min(parts, len(labels)), labels, data)
    shares = split(labels, partition, seed)
    assert len(shares) == partition.parts
    assert torch.cat(shares).sort().values.tolist() == list(range(len(labels)))
    assert min(map(len, shares)) >= 1
    assert all(torch.equal(share, share.sort().values) for share in shares)
    again = split(labels, partition, seed)
    assert all(torch.equal(a, b) for a, b in zip(shares, again, strict=True))


@settings(max_examples=40)
@given(label_lists, kinds, st.integers(1, 30), st.sampled_from([0.001, 0.1, 1, 1e6]))
def test_every_drawn_part_has_the_minimum(labels, kind, parts, alpha):
    parts = min(parts, len(labels))
    shares = split(labels, Partition(kind, parts, alpha), 1)
    assert min(map(len, shares)) >= min(MINIMUM_SAMPLES, len(labels) // parts)


@pytest.mark.parametrize(
    ("kind", "digest"),
    [
        ("iid", "e55aecf6a806"),
        ("dirichlet", "03356492e6a9"),
        ("gamma-similarity", "eab06e0d77de"),
        ("shards", "f4015899ff3a"),
        ("quantity", "6b4c41a643e0"),
    ],
)
def test_partitions_are_equal_on_every_machine(kind, digest):
    parts = split(torch.arange(1000) * 7 % 10, Partition(kind, 5), 1)
    text = str([part.tolist() for part in parts])
    assert hashlib.blake2b(text.encode(), digest_size=6).hexdigest() == digest


@given(label_lists, st.integers(1, 30))
def test_iid_sizes_differ_by_at_most_one(labels, parts):
    parts = min(parts, len(labels))
    sizes = [len(part) for part in split(labels, Partition("iid", parts), 1)]
    assert max(sizes) - min(sizes) <= 1


def skew(alpha):
    """The mean fraction of a part's largest class, for ten equal classes in ten parts."""
    labels = torch.arange(5000) % 10
    parts = split(labels, Partition("dirichlet", 10, alpha), 3)
    return sum(float(torch.bincount(labels[p]).max()) / len(p) for p in parts) / len(parts)


def test_a_smaller_alpha_is_more_skewed():
    assert skew(0.05) > skew(0.5) + 0.1 > skew(1000) + 0.2
    assert skew(1e6) < 0.12


def test_different_seeds_give_different_parts():
    labels = torch.arange(100) % 4
    for kind in ("iid", "dirichlet", "gamma-similarity", "shards", "quantity"):
        first, second = (split(labels, Partition(kind, 4), seed)[0] for seed in (1, 2))
        assert first.tolist() != second.tolist()


def test_every_kind_has_a_function():
    field = next(field for field in dataclasses.fields(Partition) if field.name == "kind")
    assert set(field.metadata["choices"]) == {*RULES, "none"}


def test_none_is_one_part_with_everything():
    assert split(torch.zeros(5).long(), Partition("none", 9), 1)[0].tolist() == [0, 1, 2, 3, 4]


@pytest.mark.parametrize("kind", sorted(RULES.keys() - {"classes", "ratios"}))
def test_more_parts_than_samples_are_refused_with_the_possible_number(kind):
    with pytest.raises(LearnerError, match="at most 5") as caught:
        split(torch.zeros(5).long(), Partition(kind, 6), 1)
    assert caught.value.kind == "data"


@pytest.fixture
def dataset():
    x, y = torch.arange(20.0)[:, None], torch.arange(20) % 2
    return Dataset(x, y, x, y, 2)


def test_a_part_keeps_all_test_samples(dataset):
    mine = take(dataset, Partition("iid", 4), 3, 1)
    assert (len(mine.y_train), len(mine.y_test)) == (5, 20)
    assert torch.equal(mine.x_train[:, 0].long() % 2, mine.y_train)


def test_with_kind_none_every_part_has_all_samples(dataset):
    assert take(dataset, Partition("none", 2), 7, 1) is dataset


@pytest.mark.parametrize(("kind", "part"), [("iid", 4), ("iid", -1), ("none", -1)])
def test_an_unknown_part_is_refused_with_the_known_ones(dataset, kind, part):
    with pytest.raises(LearnerError, match="from 0 to 3"):
        take(dataset, Partition(kind, 4), part, 1)
