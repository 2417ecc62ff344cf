"""A private script trains on its loader's records, or is refused."""

import numpy as np
import pytest
import torch
from torch.utils import data

import gossipd
import gossipd.private

opacus = pytest.importorskip("opacus")

RECORDS = data.TensorDataset(torch.arange(60))
ODD = list(range(1, 60, 2))


def attached(loader):
    model = torch.nn.Linear(1, 1)
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    return gossipd.private.attach(model, optimizer, loader, alone=True)


def loader_with(sampler):
    return data.DataLoader(RECORDS, 10, sampler=sampler)


@pytest.mark.parametrize(
    ("loader", "records"),
    [
        (data.DataLoader(RECORDS, 10), range(60)),
        (data.DataLoader(RECORDS, 10, shuffle=True), range(60)),
        (data.DataLoader(data.Subset(RECORDS, ODD), 10), ODD),
        (loader_with(data.SubsetRandomSampler(ODD)), ODD),
        (loader_with(data.SubsetRandomSampler(torch.tensor(ODD))), ODD),
        (loader_with(np.array(ODD) - 60), ODD),
        (loader_with(data.RandomSampler(range(20))), range(20)),
        (loader_with(data.RandomSampler(RECORDS, replacement=True, num_samples=20)), range(60)),
        (data.DataLoader(RECORDS, batch_sampler=data.BatchSampler(ODD, 10, False)), ODD),
        (opacus.data_loader.DPDataLoader(RECORDS, sample_rate=1 / 6), range(60)),
    ],
)
def test_batches_have_the_loaders_records_and_its_size(monkeypatch, loader, records):
    monkeypatch.setattr(gossipd.secret_noise.os, "urandom", bytes)
    _, _, optimizer, private_loader = attached(loader)
    batches = [batch.tolist() for _ in range(30) for (batch,) in private_loader]
    assert {record for batch in batches for record in batch} == set(records)
    assert np.mean([len(batch) for batch in batches]) == pytest.approx(10, abs=1)
    assert (optimizer.expected_batch_size, len(private_loader)) == (10, len(records) / 10)


class EveryOther(data.SequentialSampler):
    def __iter__(self):
        return iter(ODD)


@pytest.mark.parametrize(
    ("loader", "reason"),
    [
        (loader_with(data.WeightedRandomSampler([1, 0] * 30, 60)), "WeightedRandomSampler.*Subset"),
        (loader_with(data.DistributedSampler(RECORDS, 2, 0)), "DistributedSampler"),
        (loader_with(EveryOther(RECORDS)), "EveryOther"),
        (loader_with(data.SubsetRandomSampler([1, 59, -1])), "names a record twice"),
        (data.DataLoader(RECORDS, batch_sampler=[[0, 1], [2]]), "Give the loader a batch_size"),
        (data.DataLoader(RECORDS, batch_size=None), "without batches"),
        (data.DataLoader(RECORDS, 100, drop_last=True), "fewer than one batch"),
    ],
)
def test_a_sampler_that_private_batches_would_ignore_is_refused(loader, reason):
    with pytest.raises(gossipd.Refused, match=reason):
        attached(loader)


def test_opacus_does_not_call_the_noise_insecure(recwarn):
    attached(data.DataLoader(RECORDS, 10))
    assert [str(warning.message) for warning in recwarn] == []
