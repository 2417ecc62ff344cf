"""`gossipd.part` and `gossipd.split`."""

import numpy
import pytest
import torch

import gossipd
from gossipd.splits import RULES
from learner.data import partition
from learner.job.settings import Job, Partition

LABELS = torch.arange(200) % 5


def test_without_a_trial_an_owner_has_all_records(monkeypatch):
    monkeypatch.delenv("GOSSIPD_DATA_PART", raising=False)
    assert gossipd.part() == (0, 1)
    assert gossipd.split(LABELS, "dirichlet") == list(range(200))


@pytest.mark.parametrize("text", ["0/3", "4/3", "2", "a/b"])
def test_a_wrong_part_is_not_taken_for_all_records(monkeypatch, text):
    monkeypatch.setenv("GOSSIPD_DATA_PART", text)
    with pytest.raises(ValueError, match="write it as 2/8"):
        gossipd.part()


@pytest.mark.parametrize("kind", RULES)
def test_a_split_gives_the_parts_of_a_job(monkeypatch, kind):
    parts = partition.split(LABELS, Partition(kind=kind, parts=3, alpha=0.2), Job().seed)
    for index, part in enumerate(parts):
        monkeypatch.setenv("GOSSIPD_DATA_PART", f"{index + 1}/3")
        assert gossipd.split(LABELS, kind, alpha=0.2) == part.tolist()


def test_labels_may_be_texts_or_a_column(monkeypatch):
    monkeypatch.setenv("GOSSIPD_DATA_PART", "2/3")
    expected = gossipd.split(LABELS, "shards")
    assert gossipd.split(["abcde"[label] for label in LABELS], "shards") == expected
    assert gossipd.split(LABELS.numpy()[:, None] - 1.0, "shards") == expected
    monkeypatch.setenv("GOSSIPD_SEED", "7")
    assert gossipd.split(LABELS, "shards") == gossipd.split(LABELS, "shards", seed=7) != expected


@pytest.mark.parametrize(
    ("labels", "kind", "reason"),
    [
        (numpy.linspace(0, 1, 50), "dirichlet", "one class for each record"),
        ([0, 1, None, 1], "dirichlet", "none missing"),
        (torch.utils.data.TensorDataset(LABELS, LABELS), "dirichlet", "not the data set. Pass"),
        (torch.utils.data.TensorDataset(LABELS), LABELS.numpy(), "is no kind of split"),
        ([0, 1], "iid", "too few for 3 owners"),
        ([0, 1] * 9, "label-separated", "set the owners to at most 2"),
        ([0, 1] * 9, "Dirichlet", "known: iid, dirichlet"),
    ],
)
def test_an_impossible_split_says_why(monkeypatch, labels, kind, reason):
    monkeypatch.setenv("GOSSIPD_DATA_PART", "1/3")
    with pytest.raises(ValueError, match=reason):
        gossipd.split(labels, kind)
