"""Finds the records that a private script's data loader trains on (`gossipd.private`).

The privacy budget holds only if each record is in a batch with the same probability, whatever the
other records are. So a sampler can only say which records there are. One that does more is refused,
because private batches would silently ignore it.
"""

from __future__ import annotations

import operator
from collections.abc import Sequence
from typing import Any

import numpy as np
import torch
from torch.utils import data

from gossipd.script.protocol import Refused

OWN_RULES = (
    "private training draws each record with the same probability, so it cannot follow {}. Give the"
    " loader a batch_size and no sampler, and choose its records with torch.utils.data.Subset. To"
    " stress rare classes, weight the loss"
)
NO_RECORDS = "the data loader of a private script has no records, or fewer than one batch"


def records_of(loader: data.DataLoader[Any]) -> Sequence[int]:
    """Return the indices of the data set from which a loader draws, each once. Raises Refused."""
    from opacus.utils.uniform_sampler import UniformWithReplacementSampler

    # Classes are compared exactly, because a subclass may draw in any way.
    batches: Any = loader.batch_sampler
    if type(batches) is UniformWithReplacementSampler:
        return range(batches.num_samples)
    if type(batches) is not data.BatchSampler:
        what = "a loader without batches" if batches is None else _name_of(batches)
        raise Refused(OWN_RULES.format(what))
    sampler: Any = batches.sampler
    if type(sampler) in (data.SequentialSampler, data.RandomSampler):
        return range(len(sampler.data_source))
    indices = sampler.indices if type(sampler) is data.SubsetRandomSampler else sampler
    if not isinstance(indices, list | tuple | range | np.ndarray | torch.Tensor):
        raise Refused(OWN_RULES.format(_name_of(sampler)))
    dataset: Any = loader.dataset
    size = len(dataset)
    records = [index + size if index < 0 else index for index in map(operator.index, indices)]
    if len(set(records)) < len(records):
        raise Refused(OWN_RULES.format("a sampler that names a record twice"))
    return records


def batches_per_pass(loader: data.DataLoader[Any], records: int) -> int:
    """Count the loader's batches in one pass over so many records. Its length may differ, if its
    sampler draws another number of them. Raises Refused if there is no batch."""
    batches = loader.batch_sampler
    count = len(loader)
    if isinstance(batches, data.BatchSampler):
        count = len(data.BatchSampler(range(records), batches.batch_size, batches.drop_last))
    if not count:
        raise Refused(NO_RECORDS)
    return count


def _name_of(sampler: object) -> str:
    return f"the sampler {type(sampler).__name__}"
