import errno
import json
import os

import pytest
import safetensors.torch
import torch
from torch import nn

from learner.errors import LearnerError
from learner.metadata.checkpoint_metadata import CheckpointMetadata
from learner.model import checkpoint
from learner.model.checkpoint import Checkpoint


def make(round=1):
    tensors = {
        "weights": torch.full((3, 2), float(round)),
        "scalar": torch.tensor(2.5),
        "empty": torch.empty(0, dtype=torch.int64),
        "half": torch.ones(3, dtype=torch.bfloat16),
        "random.torch": torch.get_rng_state(),
    }
    return Checkpoint(CheckpointMetadata(round, "{}", "layout", round + 2), tensors)


def newest(directory):
    return checkpoint.load_newest(directory)


def test_a_checkpoint_is_read_back_whole(tmp_path):
    saved = make(4)
    checkpoint.save(tmp_path / "new" / "folder", saved)
    found, warnings = newest(tmp_path / "new" / "folder")
    assert warnings == []
    assert found.metadata == CheckpointMetadata(4, "{}", "layout", 6)
    assert found.tensors.keys() == saved.tensors.keys()
    assert all(torch.equal(found.tensors[name], saved.tensors[name]) for name in saved.tensors)


def test_a_large_tensor_is_read_into_memory_that_is_there(tmp_path):
    saved = make()
    checkpoint.save(tmp_path, saved)
    into = {name: torch.zeros_like(tensor) for name, tensor in saved.tensors.items()}
    into["other"] = torch.ones(2)
    found, _ = checkpoint.load_newest(tmp_path, into)
    assert found.tensors.keys() == saved.tensors.keys()
    for name, tensor in saved.tensors.items():
        assert found.tensors[name] is into[name]
        assert torch.equal(into[name], tensor)


def test_the_two_newest_are_kept_by_the_order_of_writing(tmp_path):
    for round in (9, 3, 5):
        last = checkpoint.save(tmp_path, make(round))
    assert len(list(tmp_path.iterdir())) == 2
    assert newest(tmp_path)[0].metadata.round == 5
    last.unlink()
    assert newest(tmp_path)[0].metadata.round == 3


def test_stale_temporaries_are_removed(tmp_path):
    for stale in (".checkpoint-00000009.safetensors.123.tmp", ".tmpOfSafetensors"):
        (tmp_path / stale).write_bytes(b"half")
    path = checkpoint.save(tmp_path, make())
    assert list(tmp_path.iterdir()) == [path]


@pytest.mark.parametrize("damage", ["empty", "truncated", "header", "flipped"])
def test_a_damaged_newest_falls_back_to_the_one_before_and_says_so(tmp_path, damage):
    checkpoint.save(tmp_path, make(1))
    path = checkpoint.save(tmp_path, make(2))
    data = bytearray(path.read_bytes())
    flipped = bytes([*data[:-1], data[-1] ^ 1])
    broken = {"empty": b"", "truncated": data[:-9], "header": b"\xff" + data[1:]}
    path.write_bytes(broken.get(damage, flipped))
    found, warnings = newest(tmp_path)
    assert found.metadata.round == 1
    assert len(warnings) == 1
    assert "damaged" in warnings[0]


def test_a_safetensors_file_that_is_no_checkpoint_is_passed_over(tmp_path):
    safetensors.torch.save_file({"a": torch.ones(2)}, tmp_path / "checkpoint-00000001.safetensors")
    found, warnings = newest(tmp_path)
    assert (found, len(warnings)) == (None, 1)


@pytest.mark.parametrize("name", ["none", "."])
def test_no_checkpoint_is_none(tmp_path, name):
    assert newest(tmp_path / name) == (None, [])


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EFBIG])
def test_a_full_disk_keeps_the_last_checkpoint_and_leaves_nothing_behind(
    tmp_path, monkeypatch, number
):
    path = checkpoint.save(tmp_path, make(1))

    def full(*arguments):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(LearnerError, match=r"no space left .*training goes on") as caught:
        checkpoint.save(tmp_path, make(2))
    monkeypatch.undo()
    assert caught.value.kind == "disk"
    assert list(tmp_path.iterdir()) == [path]
    assert newest(tmp_path)[0].metadata.round == 1


def test_an_error_tells_why_a_file_cannot_be_written(tmp_path):
    resource = pytest.importorskip("resource")
    large = Checkpoint(CheckpointMetadata(1, "{}", "layout", 1), {"weights": torch.zeros(50_000)})
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (10_000, hard))
    try:
        with pytest.raises(LearnerError, match=r"no space left \(File too large\)"):
            checkpoint.save(tmp_path, large)
        with pytest.raises(LearnerError, match=r"no space left \(File too large\)"):
            checkpoint.export_tensors(tmp_path / "model", large.tensors, None)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
    assert list(tmp_path.iterdir()) == []


@pytest.mark.posix("it reads /proc")
def test_a_file_is_on_disk_before_it_has_its_name(tmp_path, monkeypatch):
    synced, sync = [], os.fsync

    def watch(descriptor):
        synced.append((os.readlink(f"/proc/self/fd/{descriptor}"), *checkpoint_names()))
        sync(descriptor)

    def checkpoint_names():
        return [file.name for file in tmp_path.glob("checkpoint-*")]

    monkeypatch.setattr(os, "fsync", watch)
    path = checkpoint.save(tmp_path, make())
    (first, *before), last = synced
    assert first.endswith(".tmp")
    assert before == []
    assert last == (str(tmp_path), path.name)


@pytest.mark.posix("Windows has no umask")
def test_a_checkpoint_is_private_and_an_export_as_the_umask_says(tmp_path):
    before = os.umask(0o027)
    try:
        checkpoint.export(tmp_path / "model", nn.Linear(1, 1))
    finally:
        os.umask(before)
    assert (tmp_path / "model").stat().st_mode & 0o777 == 0o640
    assert checkpoint.save(tmp_path, make()).stat().st_mode & 0o777 == 0o600


def test_a_directory_that_cannot_be_made_is_explained(tmp_path):
    (tmp_path / "file").write_text("")
    with pytest.raises(LearnerError, match="training goes on"):
        checkpoint.save(tmp_path / "file" / "folder", make())


def test_an_export_is_plain_safetensors_of_the_state_dict(tmp_path):
    model = nn.Sequential(nn.Linear(2, 2), nn.BatchNorm1d(2))
    size = checkpoint.export(tmp_path / "model.safetensors", model)
    assert size == (tmp_path / "model.safetensors").stat().st_size
    read = safetensors.torch.load_file(tmp_path / "model.safetensors")
    assert read.keys() == model.state_dict().keys()
    assert all(torch.equal(read[name], value) for name, value in model.state_dict().items())


def test_an_export_into_a_missing_folder_is_explained(tmp_path):
    with pytest.raises(LearnerError, match="No such file") as caught:
        checkpoint.export(tmp_path / "none" / "model", nn.Linear(1, 1))
    assert caught.value.kind == "disk"
    with pytest.raises(LearnerError, match="directory"):
        checkpoint.export(tmp_path, nn.Linear(1, 1))


def test_equal_models_give_equal_files(tmp_path):
    model, facts = nn.Linear(2, 1), {"classes": ["é", "\n"], "b": 1}
    for number in range(8):
        checkpoint.export(tmp_path / f"{number}", model, facts)
    assert len({(tmp_path / f"{number}").read_bytes() for number in range(8)}) == 1
    with safetensors.safe_open(tmp_path / "0", framework="pt") as file:
        assert json.loads(file.metadata()["gossipd.inputs"]) == facts


def test_an_export_copies_only_the_parts_of_a_vector_that_overlap(tmp_path):
    x = torch.arange(9.0)
    state = {"a": x[:4], "tied": x[:4], "inner": x[1:2], "empty": x[4:4], "b": x[4:]}
    written = checkpoint._without_overlaps(state)
    assert [name for name in state if written[name] is state[name]] == ["a", "b"]
    checkpoint.export_tensors(tmp_path / "model", state, None)
    torch.testing.assert_close(safetensors.torch.load_file(tmp_path / "model"), state)
