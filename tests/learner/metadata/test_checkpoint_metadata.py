import json
import struct

import pytest
import torch

from learner.errors import LearnerError
from learner.metadata.checkpoint_metadata import (
    CheckpointMetadata,
    NoCheckpoint,
    checkpoint_files,
    parse_checkpoint_metadata,
    read_checkpoint_metadata,
)
from learner.model import checkpoint, model_file
from learner.model.checkpoint import Checkpoint

FACTS = CheckpointMetadata(3, '{"name":"é"}', "layout", 5)


@pytest.fixture
def saved(tmp_path):
    tensors = {"x": torch.arange(4.0)[None], "optimizer.momentum": torch.ones(4)}
    return checkpoint.save(tmp_path, Checkpoint(FACTS, tensors))


def test_a_checkpoints_facts_are_read_without_its_tensors(saved):
    assert read_checkpoint_metadata(saved) == FACTS
    assert checkpoint_files(saved.parent) == [saved]
    assert checkpoint_files(saved.parent / "none") == []


def test_in_the_first_version_trained_equals_round():
    text = json.dumps({"round": 3, "job": "0123456789abcdef", "layout": "l"})
    assert parse_checkpoint_metadata({"gossipd": text}) == CheckpointMetadata(
        3, "0123456789abcdef", "l", 3
    )


@pytest.mark.parametrize(
    "text",
    [
        "", "3", "{}", "[" * 100_000, '{"round": 1}', '{"round": "1", "job": "", "layout": ""}',
        '{"round": 1, "job": "", "layout": "", "trained": 4503599627370496}',
        '{"round": -1, "job": "", "layout": ""}', '{"round": 1, "job": "", "layout": 2}',
        '{"round": 1, "job": "", "layout": "", "more": 1}',
    ],
)  # fmt: skip
def test_invalid_metadata_raises_no_checkpoint(text):
    with pytest.raises(NoCheckpoint):
        parse_checkpoint_metadata({"gossipd": text})


@pytest.mark.parametrize("data", [b"", b"\xff" * 9, struct.pack("<Q", 2) + b"[]", b"\0" * 8])
def test_a_damaged_file_raises_no_checkpoint(tmp_path, data):
    (tmp_path / "file").write_bytes(data)
    with pytest.raises(NoCheckpoint):
        read_checkpoint_metadata(tmp_path / "file")


# Only the model is read from a checkpoint file, which is untrusted.


def load(path, layout="layout"):
    return model_file.load_checkpoint(path, {"x": torch.zeros(1, 4)}, layout=layout)


def test_a_checkpoints_model_is_read_from_its_file(saved):
    assert model_file.checkpoint_metadata(saved) == FACTS
    assert load(saved)["x"].equal(torch.arange(4.0)[None])


def test_another_models_checkpoint_is_refused(saved):
    with pytest.raises(LearnerError, match="a checkpoint of layout layout, the job's model has"):
        load(saved, layout="another")


def changed(path, change):
    """Write the file with its header changed."""
    data = path.read_bytes()
    size = int.from_bytes(data[:8], "little")
    header = json.loads(data[8 : 8 + size])
    change(header)
    text = json.dumps(header).encode()
    path.write_bytes(struct.pack("<Q", len(text)) + text + data[8 + size :])


@pytest.mark.parametrize(
    "offsets", [[0, 12], [-16, 0], [1 << 40, (1 << 40) + 16], [0.0, 16.0], ["0", "16"], 3, None]
)
def test_wrong_offsets_are_refused(saved, offsets):
    changed(saved, lambda header: header["x"].update(data_offsets=offsets))
    with pytest.raises(LearnerError, match=r"damaged checkpoint .*gossipctl model list"):
        load(saved)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda header: header.pop("x"), "x is missing"),
        (lambda header: header["x"].update(dtype="F64"), "x is F64"),
        (lambda header: header["x"].update(shape=[4]), r"x is F32 \[4\], here F32 \[1, 4\]"),
        (lambda header: header["__metadata__"].update(gossipd="{}"), "damaged checkpoint"),
    ],
)
def test_a_header_that_does_not_fit_is_refused(saved, change, reason):
    changed(saved, change)
    with pytest.raises(LearnerError, match=reason):
        load(saved)


def test_a_model_that_is_not_finite_is_refused(tmp_path):
    broken = {"x": torch.tensor([[1.0, float("nan"), 0, 0]])}
    path = checkpoint.save(tmp_path, Checkpoint(FACTS, broken))
    with pytest.raises(LearnerError, match="holds NaN"):
        load(path)
