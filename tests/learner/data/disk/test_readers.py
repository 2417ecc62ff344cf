import random

import numpy as np
import pytest
import torch
from torch.utils.data import Dataset, TensorDataset

from learner.data import dataset as data
from learner.data.disk import readers
from learner.data.disk.readers import FromDataset, Mapped, Selected, select
from learner.errors import LearnerError
from learner.job.settings import Data
from learner.learner import Learner
from learner.protocol import messages

MADE = {}


def made():
    """A data source that returns `MADE['value']`, which a test sets."""
    return MADE["value"]


@pytest.fixture
def source(monkeypatch):
    """source(value): a code reference to a factory that returns it."""

    def make(value):
        monkeypatch.setitem(MADE, "value", value)
        return f"{__name__}:made"

    return make


@pytest.fixture
def small_memory(monkeypatch):
    """Data sets of more than 1,000 values are not in memory."""
    monkeypatch.setattr(readers, "IN_MEMORY_BYTES", 4000)


class Noisy(Dataset):
    """A data set with random transforms, as torchvision has them."""

    def __len__(self):
        return 20

    def __getitem__(self, index):
        noise = [torch.rand(()), random.random(), np.random.random()]
        return torch.tensor([index, *noise]), index % 2


def noisy(workers):
    """A data source that is read by so many processes."""
    dataset = Noisy()
    dataset.workers = workers
    return dataset


def every(x):
    return x if isinstance(x, torch.Tensor) else x.read(torch.arange(x.shape[0]), 0)


def test_a_selection_of_a_selection():
    mapped = Mapped(np.arange(10.0)[:, None], "a")
    some = select(select(mapped, torch.tensor([9, 7, 5, 3])), torch.tensor([2, 0]))
    assert isinstance(some, Selected)
    assert (some.shape, every(some).tolist()) == ((2, 1), [[5.0], [9.0]])


@pytest.mark.parametrize("order", ["C", "F"])
@pytest.mark.parametrize("kind", [">f8", "u1", "f4"])
def test_a_large_npz_array_is_mapped_and_gives_the_same_samples(tmp_path, monkeypatch, kind, order):
    x = np.asarray(np.random.default_rng(1).integers(0, 255, (50, 4, 6)), kind, order=order)
    np.savez(tmp_path / "a.npz", y=np.arange(50) % 5, x=x)
    in_memory = data.load(Data(), f"npz:{tmp_path}/a.npz", "", 1)
    monkeypatch.setattr(readers, "IN_MEMORY_BYTES", 4000)
    mapped = data.load(Data(), f"npz:{tmp_path}/a.npz", "", 1)
    assert isinstance(mapped.x_train, Selected)
    assert mapped.input_shape == in_memory.input_shape == (1, 4, 6)
    assert torch.equal(every(mapped.x_train), in_memory.x_train)
    assert torch.equal(every(mapped.x_test), in_memory.x_test)
    assert torch.equal(mapped.y_train, in_memory.y_train)


def test_a_compressed_npz_array_is_loaded(tmp_path, small_memory):
    np.savez_compressed(tmp_path / "a.npz", x=np.zeros((50, 40)), y=np.arange(50) % 2)
    assert isinstance(data.load(Data(), f"npz:{tmp_path}/a.npz", "", 1).x_train, torch.Tensor)


def test_unusable_samples_on_disk_are_refused_when_they_are_read():
    mapped = Mapped(np.array([[0.0], [np.nan]]), "a.npz")
    with pytest.raises(LearnerError, match=r"a.npz: 1 of 1 samples hold NaN"):
        mapped.read(torch.tensor([1]), 1)


def test_a_torch_data_set_is_read_sample_by_sample(source):
    x, y = torch.arange(40.0).view(20, 2), torch.arange(20) % 2
    both = data.load(Data(), source(TensorDataset(x, y)), "", 1)
    assert (both.input_shape, both.classes, both.x_test.shape) == ((2,), 2, (4, 2))
    rows = torch.cat([every(both.x_train), every(both.x_test)])
    assert sorted(rows[:, 0].tolist()) == x[:, 0].tolist()


def test_few_samples_on_disk_are_held_out(source, monkeypatch):
    monkeypatch.setattr("learner.data.loading.HELD_OUT_ON_DISK", 6)
    both = data.load(Data(), source(TensorDataset(torch.zeros(50, 3), torch.arange(50) % 2)), "", 1)
    assert (len(both.y_train), torch.bincount(both.y_test).tolist()) == (44, [3, 3])


def test_two_torch_data_sets_are_for_training_and_tests(source):
    train, test = (TensorDataset(torch.zeros(n, 3), torch.arange(n) % 2) for n in (6, 4))
    both = data.load(Data(), source((train, test)), "", 1)
    assert (len(both.y_train), len(both.y_test)) == (6, 4)


def test_the_targets_of_a_data_set_are_taken_if_it_has_them():
    dataset = Noisy()
    assert FromDataset(dataset, "a", 1).targets().tolist() == [0, 1] * 10
    dataset.targets = [5, 6]
    assert FromDataset(dataset, "a", 1).targets() == [5, 6]


def test_random_transforms_depend_on_seed_epoch_and_sample_only():
    reader = FromDataset(Noisy(), "a", 1)
    chosen = torch.tensor([3, 4])
    states = torch.get_rng_state(), random.getstate()
    first = reader.read(chosen, 1)
    assert torch.equal(torch.get_rng_state(), states[0])
    assert random.getstate() == states[1]
    torch.rand(3), random.random()
    assert torch.equal(reader.read(chosen.flip(0), 1).flip(0), first)
    assert not (reader.read(chosen, 2)[:, 1:] == first[:, 1:]).any()
    assert not (FromDataset(Noisy(), "a", 2).read(chosen, 1)[:, 1:] == first[:, 1:]).any()


def test_processes_read_the_same_samples():
    here, there = (
        data.load(Data(options={"workers": workers}), f"{__name__}:noisy", "", 1).x_train
        for workers in (0, 2)
    )
    assert (here.thread_safe, there.thread_safe) == (False, True)
    chosen = torch.arange(10)
    assert torch.equal(here.read(chosen, 1), there.read(chosen, 1))


@pytest.mark.parametrize(
    ("samples", "message"),
    [
        ([torch.zeros(2)] * 3, "sample 0 is not a pair"),
        ([("a", 1)] * 3, "x of sample 0 is not a tensor"),
        ([], "sample 0 raised IndexError"),
    ],
)
def test_mistakes_in_a_data_set_name_the_sample(samples, message):
    with pytest.raises(LearnerError, match=message):
        FromDataset(samples, "a", 1)


def test_training_from_disk_gives_the_same_model_and_continues(
    tmp_path, small_job, configure, monkeypatch
):
    """Rounds in memory, from disk, and from disk with a checkpoint in the middle of an epoch."""
    x = np.random.default_rng(1).random((90, 12), np.float32)
    np.savez(tmp_path / "a.npz", x=x, y=np.arange(90) % 3)

    def train(learner, numbers):
        for number in numbers:
            learner.answer(messages.RunLocal(number), bytearray())
            done, _ = learner.answer(messages.Mix.of_whole(number, 1.0, ()), bytearray())
            assert isinstance(done, messages.Mixed), done
        seen, _ = learner.answer(messages.Evaluate(), bytearray())
        return seen.test_loss, bytes(learner.answer(messages.Snapshot(), bytearray())[1])

    def begin(**changes):
        learner = Learner()
        command = configure(small_job, source=f"npz:{tmp_path}/a.npz", **changes)
        assert isinstance(learner.answer(command, bytearray())[0], messages.Configured)
        return learner

    expected = train(begin(), (1, 2, 3))
    monkeypatch.setattr(readers, "IN_MEMORY_BYTES", 4000)
    assert train(begin(), (1, 2, 3)) == expected
    first = begin()
    train(first, (1,))
    first.answer(messages.SaveCheckpoint(), bytearray())
    assert train(begin(resume=True), (2, 3)) == expected
