"""Processes that read a Dataset: what their owner learns when they fail."""

import os

import pytest
import torch

from learner.data.disk.processes import InProcesses
from learner.errors import LearnerError


class Failing(torch.utils.data.Dataset):
    def __len__(self):
        return 4

    def __getitem__(self, index):
        if index == 3:
            os._exit(1)
        return torch.full((300_000,), 1 / (1 - index)), 0


def test_a_bad_sample_and_a_dead_process_are_errors_in_words():
    reader = InProcesses(f"{__name__}:Failing", {}, 0, seed=1, workers=1, shape=(4, 300_000))
    with pytest.raises(LearnerError, match="sample 1 raised ZeroDivisionError"):
        reader.read(torch.tensor([1]), 0)
    assert reader.read(torch.tensor([2, 0]), 0).mean(1).tolist() == [-1, 1]
    with pytest.raises(LearnerError, match="a process that reads the data has ended"):
        reader.read(torch.tensor([3]), 0)
