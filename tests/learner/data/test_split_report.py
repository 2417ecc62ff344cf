import builtins
import json

import numpy
import pytest
import torch

from learner.data.dataset import Dataset
from learner.data.partition import report
from learner.data.split_report import SplitReport
from learner.errors import LearnerError
from learner.job.settings import Partition

LABELS = torch.tensor([0, 0, 0, 0, 1, 1, 2, 2])
PARTS = [torch.tensor([0, 1, 2]), torch.tensor([4, 5, 6])]


@pytest.fixture
def small():
    return SplitReport.of(LABELS, PARTS, classes=4, title="by hand")


def test_samples_are_counted_by_part_and_class(small):
    assert small.counts.tolist() == [[3, 0, 0, 0], [0, 2, 1, 0]]
    assert small.counts.dtype == numpy.int64
    assert small.sizes.tolist() == [3, 3]
    assert (small.unused, small.unused_by_class.tolist()) == (2, [1, 0, 1, 0])


def test_the_text_table(small):
    assert str(small).splitlines() == [
        "by hand: 8 samples of 4 classes in 2 parts",
        "samples a part 3; classes a part 1 … 2; label skew 0.50; 2 unused (25.0%)",
        "  part  samples  0  1  2  3",
        "   1/2        3  3  ·  ·  ·",
        "   2/2        3  ·  2  1  ·",
        "unused        2  1  ·  1  ·",
        "   all        8  4  2  2  ·",
    ]


def test_with_many_classes_only_the_largest_is_shown():
    labels = torch.arange(90) % 30
    parts = [labels.eq(7).nonzero().flatten(), labels.ne(7).nonzero().flatten()]
    names = tuple(f"kind of animal {i}" for i in range(30))
    lines = str(SplitReport.of(labels, parts, class_names=names)).splitlines()
    assert lines[2].split("  ") == ["part", "samples", "classes", "largest class", "its share"]
    assert lines[3].split() == ["1/2", "3", "1", "kind", "of", "…", "100%"]
    assert len(lines) == 5


def test_label_skew_is_0_for_equal_distributions_and_near_1_for_disjoint_classes():
    labels = torch.arange(100) % 10
    whole = SplitReport.of(labels, [torch.arange(50), torch.arange(50, 100)])
    apart = SplitReport.of(labels, [labels.eq(label).nonzero().flatten() for label in range(10)])
    assert (whole.label_skew, apart.label_skew) == pytest.approx((0, 0.9))


def test_as_dict_can_be_written_as_json(small):
    plain = json.loads(json.dumps(small.as_dict()))
    assert plain["counts"] == [[3, 0, 0, 0], [0, 2, 1, 0]]
    assert (plain["sizes"], plain["unused"], plain["title"]) == ([3, 3], 2, "by hand")


def test_the_report_of_a_data_set_has_the_kind_and_the_class_names():
    x, y = torch.zeros(40, 1), torch.arange(40) % 2
    dataset = Dataset(x, y, x, y, 3, ("cat", "dog", "a very long name"))
    lines = str(report(dataset, Partition("dirichlet", 2, 0.25), 7)).splitlines()
    assert lines[0] == "dirichlet, alpha 0.25, seed 7: 40 samples of 3 classes in 2 parts"
    assert lines[2].split() == ["part", "samples", "cat", "dog", "a", "very", "l…"]
    assert str(report(dataset, Partition("none"), 7)).splitlines()[3].split()[:2] == ["1/1", "40"]


@pytest.mark.parametrize(("classes", "parts"), [(3, 4), (12, 30), (30, 6)])
def test_a_figure_is_drawn_for_few_and_many_classes(tmp_path, classes, parts):
    labels = torch.arange(400) % classes
    chosen = [torch.arange(part, 360, parts) for part in range(parts)]
    names = tuple(f"_$class {label}" for label in range(classes))
    SplitReport.of(labels, chosen, class_names=names).plot(tmp_path / "split.png")
    assert (tmp_path / "split.png").read_bytes().startswith(b"\x89PNG")


def test_a_figure_that_cannot_be_written_is_reported(tmp_path, small):
    for name in ("missing/split.png", "split.nonsense"):
        with pytest.raises(LearnerError, match="cannot write") as caught:
            small.plot(tmp_path / name)
        assert caught.value.kind == "disk"


def test_missing_matplotlib_is_reported_with_what_to_install(monkeypatch, tmp_path, small):
    real = builtins.__import__

    def without(name, *rest, **options):
        if name.startswith("matplotlib"):
            raise ImportError(name)
        return real(name, *rest, **options)

    monkeypatch.setattr(builtins, "__import__", without)
    with pytest.raises(LearnerError, match=r"matplotlib: .* install "):
        small.plot(tmp_path / "split.png")
