from fractions import Fraction

import numpy
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st

from gossipd.splits import MINIMUM_SAMPLES
from learner.data.class_ratios import allocate
from learner.data.partition import split
from learner.errors import LearnerError
from learner.job.checks import check_partition, class_numbers
from learner.job.reading import job_from_json
from learner.job.settings import Job, Partition

# Ten classes of 12, in an order that is neither sorted nor blocked.
LABELS = torch.arange(120) * 7 % 10


def counted(partition, labels=LABELS, seed=1):
    """How many of each class each part has."""
    width = int(labels.max()) + 1
    return [
        torch.bincount(labels[p], minlength=width).tolist() for p in split(labels, partition, seed)
    ]


def held(partition, labels=LABELS, seed=1):
    """The classes of each part."""
    return [set(labels[part].tolist()) for part in split(labels, partition, seed)]


def refused(partition, labels=LABELS, kind="data"):
    with pytest.raises(LearnerError) as caught:
        split(labels, partition, 1)
    assert caught.value.kind == kind
    return str(caught.value)


def test_contiguous_parts_are_blocks_as_the_samples_lie():
    parts = split(LABELS[:11], Partition("contiguous", 4), 1)
    assert [p.tolist() for p in parts] == [[0, 1, 2], [3, 4, 5], [6, 7, 8], [9, 10]]


def test_extreme_parts_are_blocks_of_the_samples_sorted_by_label():
    labels = torch.tensor([1, 0, 2, 0, 1, 2, 0])
    parts = split(labels, Partition("extreme", 3), 1)
    assert [p.tolist() for p in parts] == [[1, 3, 6], [0, 4], [2, 5]]


def test_gamma_similarity_ranges_from_extreme_to_iid():
    extreme = split(LABELS, Partition("extreme", 5), 1)
    nothing_alike = split(LABELS, Partition("gamma-similarity", 5, gamma=0.0), 1)
    all_alike = split(LABELS, Partition("gamma-similarity", 5, gamma=1.0), 1)
    assert all(map(torch.equal, nothing_alike, extreme))
    assert all(map(torch.equal, all_alike, split(LABELS, Partition("iid", 5), 1)))


def test_half_similar_parts_are_half_sorted():
    table = counted(Partition("gamma-similarity", 5, gamma=0.5), torch.arange(5000) * 7 % 10)
    own = [row[2 * part] + row[2 * part + 1] for part, row in enumerate(table)]
    # Half of the 1000 samples are sorted by label; a fifth of the other half has the same two
    # classes by chance. The random draw shifts the blocks a little.
    assert own == pytest.approx([600] * 5, rel=0.1)


@settings(max_examples=40)
@given(st.integers(1, 120), st.integers(1, 40), st.floats(0, 1))
def test_gamma_similarity_sizes_differ_by_at_most_one(samples, parts, gamma):
    parts = min(parts, samples)
    found = split(LABELS[:samples], Partition("gamma-similarity", parts, gamma=gamma), 1)
    assert {len(part) for part in found} <= {samples // parts, -(-samples // parts)}


def test_shards_are_runs_of_the_samples_sorted_by_label():
    labels = torch.arange(1000) // 100
    parts = split(labels, Partition("shards", 10, shards=2), 1)
    runs = [p.reshape(2, 50) for p in parts]
    assert all(torch.equal(run - run[:, :1], torch.arange(50).expand(2, 50)) for run in runs)
    assert all(1 <= len(classes) <= 2 for classes in held(Partition("shards", 10), labels))


def test_too_many_shards_are_refused_with_the_possible_number():
    assert "at most 24" in refused(Partition("shards", 5, shards=25))


def test_quantity_skews_sizes_and_not_labels():
    labels = torch.arange(10_000) % 10
    table = numpy.array(counted(Partition("quantity", 5, alpha=0.3), labels))
    sizes = table.sum(1)
    assert sizes.max() > 3 * sizes.min() >= 3 * MINIMUM_SAMPLES
    big = table[sizes > 500] / sizes[sizes > 500, None]
    assert abs(big - 0.1).max() < 0.05


@pytest.mark.parametrize(
    ("classes", "parts", "expected"),
    [
        (10, 4, [{0, 1, 2}, {3, 4, 5}, {6, 7}, {8, 9}]),  # NVFlare's MNIST
        (10, 5, [{0, 1}, {2, 3}, {4, 5}, {6, 7}, {8, 9}]),
        (10, 10, [{label} for label in range(10)]),
        (3, 2, [{0, 1}, {2}]),
        (2, 1, [{0, 1}]),
    ],
)
def test_separated_labels_are_assigned_in_order(classes, parts, expected):
    labels = torch.arange(60) % classes
    assert held(Partition("label-separated", parts), labels) == expected


def test_separated_labels_skip_classes_without_samples():
    assert held(Partition("label-separated", 2), torch.tensor([0, 5, 5, 9])) == [{0, 5}, {9}]


def test_more_parts_than_classes_cannot_be_separated():
    assert "at most 10" in refused(Partition("label-separated", 11))


def test_each_part_gets_its_listed_classes():
    partition = Partition("classes", 4, classes=("0,1,2", "3, 4,5", "6,7", "9,8"))
    assert held(partition) == [{0, 1, 2}, {3, 4, 5}, {6, 7}, {8, 9}]
    assert [sum(row) for row in counted(partition)] == [36, 36, 24, 24]


def test_a_class_listed_for_several_parts_is_split_evenly():
    labels = torch.tensor([0] * 11 + [1] * 5)
    table = counted(Partition("classes", 3, classes=("0", "0,1", "0")), labels)
    assert table == [[4, 0], [4, 5], [3, 0]]


def test_an_unlisted_class_is_left_out_only_with_drop_rest():
    partition = Partition("classes", 2, classes=("0,1", "2,3"))
    message = refused(partition)
    assert "4, 5, 6, 7, 8, 9" in message
    assert "(72 samples)" in message
    assert "drop_rest = true" in message
    table = counted(Partition("classes", 2, classes=("0,1", "2,3"), drop_rest=True))
    assert [row[:4] for row in table] == [[12, 12, 0, 0], [0, 0, 12, 12]]
    assert sum(map(sum, table)) == 48


def test_an_unknown_class_is_refused_with_the_known_ones():
    message = refused(Partition("classes", 2, classes=("0,1", "10"), drop_rest=True))
    assert "partition.classes[1] lists the class 10" in message
    assert "0, 1, 2, 3, 4, 5, 6, 7, 8, 9" in message


def test_an_empty_part_is_refused():
    labels = torch.tensor([0, 1, 1, 1])
    message = refused(Partition("classes", 3, classes=("0", "0", "1")), labels)
    assert "1 of 3 parts" in message
    assert "(2/3)" in message


def test_ratios_are_met_exactly():
    rows = ((1,) * 10, (0.5, 0.25, 0.25, 0, 0, 0, 0, 0, 0, 0))
    table = counted(Partition("ratios", 2, ratios=rows, fractions=(0.5, 0.1)))
    assert table == [[6] * 10, [6, 3, 3, 0, 0, 0, 0, 0, 0, 0]]


def test_ratios_equal_to_the_datas_use_all_samples():
    for parts in (1, 3, 7, 50):
        table = numpy.array(counted(Partition("ratios", parts, ratios=((1,) * 10,) * parts)))
        assert table.sum(0).tolist() == [12] * 10
        assert set(table.sum(1)) <= {120 // parts, 120 // parts + 1}


@pytest.mark.parametrize(
    ("available", "ratios", "fractions", "expected"),
    [
        ([10, 10], [[1, 1]], [0.5], [[5, 5]]),
        ([10, 10], [[3, 1]], [0.5], [[8, 2]]),  # 7.5 and 2.5: the first of equal remainders
        ([10, 10], [[1, 2]], [0.5], [[3, 7]]),
        ([3, 1], [[3, 1], [3, 1]], [0.5, 0.5], [[1, 1], [2, 0]]),  # both would round class 1 up
        ([10, 10, 0], [[1, 0, 0], [0, 1, 0]], [0.3, 0.25], [[6, 0, 0], [0, 5, 0]]),
        ([100], [[1], [1], [1]], [1 / 3, 1 / 3, 1 / 3], [[34], [33], [33]]),
        ([100], [[1], [1], [1]], [], [[34], [33], [33]]),
        # No integer sizes with the sum 11 are possible, although the unrounded numbers are.
        ([6, 5], [[1, 0], [1, 10]], [0.5, 0.5], [[5, 0], [0, 5]]),
    ],
)
def test_allocated_counts(available, ratios, fractions, expected):
    assert allocate(available, ratios, fractions).tolist() == expected


def test_too_few_samples_of_a_class_are_refused_with_fractions_that_work():
    rows = ((1,) + (0,) * 9, (1,) * 10)
    message = refused(Partition("ratios", 2, ratios=rows, fractions=(0.2, 0.5)))
    assert "class 0 has 12 samples, but 30 are requested" in message
    assert "partition.fractions = [0.08, 0.2]" in message
    table = counted(Partition("ratios", 2, ratios=rows, fractions=(0.08, 0.2)))
    assert [sum(row) for row in table] == [9, 24]


def test_for_many_parts_the_advice_is_one_factor():
    rows = ((1,) + (0,) * 9,) * 20
    assert "the fractions by at most 0.1" in refused(Partition("ratios", 20, ratios=rows))


def test_a_ratio_for_a_class_without_samples_is_refused():
    message = refused(Partition("ratios", 1, ratios=((1,) * 11,)))
    assert "class 10 has 0 samples" in message
    assert "give class 10 the ratio 0" in message
    assert "one per class" in refused(Partition("ratios", 1, ratios=((1,) * 9,)))


requests = st.integers(1, 6).flatmap(
    lambda classes: st.tuples(
        st.lists(st.integers(0, 40), min_size=classes, max_size=classes).filter(any),
        st.lists(
            st.lists(
                st.sampled_from([0, 0.1, 0.25, 1, 1 / 3, 7]), min_size=classes, max_size=classes
            ).filter(any),
            min_size=1,
            max_size=8,
        ),
        st.floats(0.01, 1),
    )
)


@settings(max_examples=60)
@given(requests)
def test_allocated_counts_are_the_requested_ones_rounded(request):
    available, ratios, scale = request
    fractions = [scale / len(ratios)] * len(ratios)
    try:
        counts = allocate(available, ratios, fractions)
    except LearnerError:
        wanted = [[f * Fraction(r) / sum(map(Fraction, row)) for r in row] for f, row in zip(
            map(Fraction, fractions), ratios, strict=True)]  # fmt: skip
        drawn = [sum(column) * sum(available) for column in zip(*wanted, strict=True)]
        assert any(wish > there for wish, there in zip(drawn, available, strict=True))
        return
    assert (counts >= 0).all()
    assert (counts.sum(0) <= available).all()
    for row, ratio in zip(counts, ratios, strict=True):
        total = sum(map(Fraction, ratio))
        wanted = numpy.array([float(row.sum() * Fraction(r) / total) for r in ratio])
        assert (abs(row - wanted) < 1 + 1e-9).all()
        assert abs(row.sum() - fractions[0] * sum(available)) < 1 + 1e-6


@settings(max_examples=60)
@given(requests)
def test_the_fractions_in_the_advice_work(request):
    available, ratios, scale = request
    fractions = [scale / len(ratios)] * len(ratios)
    message = ""
    try:
        allocate(available, ratios, fractions)
    except LearnerError as error:
        message = str(error)
    if "partition.fractions = [" in message:
        named = message.partition("partition.fractions = [")[2].split("]")[0]
        counts = allocate(available, ratios, [float(word) for word in named.split(", ")])
        assert (counts.sum(0) <= available).all()


@pytest.mark.parametrize(
    ("partition", "wrong"),
    [
        (
            Partition("classes", 2),
            ["partition.classes: must have one item per part: 0 for 2 parts"],
        ),
        (
            Partition("classes", 2, classes=("0,x", "1,1", "")),
            [
                "set partition.parts = 3",
                "'0,x' must be class numbers",
                "names a class twice",
                "'' ",
            ],
        ),
        (Partition("iid", 2, classes=("0", "1")), ["counts for classes only"]),
        (Partition("iid", 2, drop_rest=True), ["partition.drop_rest: counts for classes only"]),
        (Partition("iid", 1, ratios=((1.0,),), fractions=(1.0,)), ["ratios only", "ratios only"]),
        (
            Partition("ratios", 2, ratios=((1, 1), (1,))),
            ["has 1 classes where the first part has 2"],
        ),
        (Partition("ratios", 1, ratios=((0, 0),)), ["ratios[0]: must be numbers ≥ 0"]),
        (Partition("ratios", 1, ratios=((1, -1),)), ["ratios[0]: must be numbers ≥ 0"]),
        (Partition("ratios", 1, ratios=((1, float("nan")),)), ["must be numbers ≥ 0"]),
        (Partition("ratios", 1, ratios=((float("inf"), 1),)), ["must be numbers ≥ 0"]),
        (Partition("ratios", 1, ratios=((1, 1),), fractions=(0.5, 0.5)), ["2 for 1 parts"]),
        (Partition("ratios", 1, ratios=((1, 1),), fractions=(0.0,)), ["above 0 and at most 1"]),
        (Partition("ratios", 2, ratios=((1,), (1,)), fractions=(0.7, 0.7)), ["add up to 1.4"]),
    ],
)
def test_all_contradictions_in_a_partition_are_reported(partition, wrong):
    problems = check_partition(partition, "job.toml")
    assert len(problems) == len(wrong)
    for problem, words in zip(problems, wrong, strict=True):
        assert words in str(problem)
    assert all(str(problem) in refused(partition, kind="job") for problem in check_partition(
        partition, "job"))  # fmt: skip


def test_kind_none_ignores_the_settings_of_other_kinds():
    assert check_partition(Partition("none", 3, classes=("0",), drop_rest=True), "job") == []


def test_class_numbers_may_contain_spaces():
    assert class_numbers(" 3, 4 ,10") == (3, 4, 10)


def test_a_partition_is_read_back_from_json():
    partition = Partition("ratios", 2, ratios=((1.0, 0.1), (1 / 3, 0.0)), fractions=(0.2, 1 / 3))
    assert job_from_json(Job(partition=partition).to_json(), source="x").partition == partition
