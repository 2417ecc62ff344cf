"""Checkpoints, exports and candidates that are written while a streamed model goes on changing."""

import hashlib
import json
import threading
from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file
from torch import nn

import gossipd
from learner.model import piecewise_file
from learner.model.new_file import NewFile
from learner.protocol.candidates import CHOSEN, FOLDER
from learner.protocol.messages import (
    CheckFile,
    ChooseCandidate,
    Export,
    Failed,
    KeepCandidate,
    SaveCheckpoint,
)
from learner.session import background_files
from tests.gossipd.test_streamed_turns import FRAGMENTS, stream

WIDTH = 64


def train():
    torch.manual_seed(0)
    model = nn.Sequential(nn.Linear(WIDTH, WIDTH), nn.BatchNorm1d(WIDTH))
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    peer = gossipd.attach(model, optimizer)
    while not peer.finished:
        optimizer.zero_grad()
        (model(torch.randn(4, WIDTH)) - 1).square().mean().backward()
        optimizer.step()


@pytest.fixture
def disk(monkeypatch):
    """An event. Until it is set, the background thread writes nothing."""
    is_free = threading.Event()
    complete = NewFile.complete

    def complete_later(file):
        is_free.wait()
        complete(file)

    monkeypatch.setattr(NewFile, "complete", complete_later)
    monkeypatch.setattr(piecewise_file, "PIECE_VALUES", 16)
    monkeypatch.setattr(background_files, "MIN_BACKGROUND_BYTES", 0)
    is_free.set()
    yield is_free
    is_free.set()


def reply_to(learner, command):
    return learner.ask_bytes(command, b"")[0]


def outcome(learner, disk, reply):
    """Let the threads write, and return the last answer to CheckFile about a reply's file."""
    disk.set()
    while True:
        checked = reply_to(learner, CheckFile(reply.pending))
        if isinstance(checked, Failed) or checked.is_complete:
            return checked


@pytest.mark.parametrize("fragments", [(4, 4, 4, 4), (4, 4, 8, 3), (4, 4, 1, 4), (4, 1, 1, 4)])
def test_it_has_the_state_of_its_beginning(learner, training, disk, fragments):
    script = training(train)
    turns = stream(learner, fragments)
    next(turns)
    next(turns)
    first = reply_to(learner, SaveCheckpoint())
    expected = load_file(first.path)
    expected_export = Path(reply_to(learner, Export(f"{first.path}.first")).path).read_bytes()
    disk.clear()
    # The checkpoint clears its folder of temporary files, but not of this export's.
    exported = reply_to(learner, Export(f"{first.path}.second", in_background=True))
    saved = reply_to(learner, SaveCheckpoint(in_background=True))
    list(turns)
    script.ended()
    assert not reply_to(learner, CheckFile(saved.pending)).is_complete
    assert (saved.round, outcome(learner, disk, saved).is_complete) == (2, True)
    assert outcome(learner, disk, exported).is_complete
    assert Path(exported.path).read_bytes() == expected_export
    torch.testing.assert_close(load_file(saved.path), expected, rtol=0, atol=0)


def test_an_entry_waits_only_for_its_fragment(learner, training, disk, monkeypatch):
    written = []  # for each command that had to write: how many values
    write = piecewise_file.PiecewiseFile._write
    write_values = piecewise_file.PiecewiseFile.write_values

    def count(file, piece, target):
        written[-1] += piece.stop - piece.start
        write(file, piece, target)

    def begin_count(file, ranges=None):
        written.append(0)
        write_values(file, ranges)

    monkeypatch.setattr(piecewise_file.PiecewiseFile, "_write", count)
    monkeypatch.setattr(piecewise_file.PiecewiseFile, "write_values", begin_count)
    script = training(train)
    turns = stream(learner)
    next(turns)
    next(turns)
    disk.clear()
    reply_to(learner, SaveCheckpoint(in_background=True))
    next(turns)
    assert sum(written) > 5 * WIDTH**2  # the weights, and four vectors of the algorithm
    assert max(written) < 1.5 * sum(written) / FRAGMENTS
    list(turns)
    script.ended()


def test_an_export_is_written_fragment_by_fragment(learner, training, disk, folder):
    script = training(train)
    turns = stream(learner)
    next(turns)
    next(turns)
    disk.clear()
    exported = reply_to(learner, Export(str(folder / "model"), in_background=True))
    checked = reply_to(learner, CheckFile(exported.pending))
    assert checked.size_bytes == exported.size_bytes
    assert checked.size_bytes - checked.written_bytes == 4 * (WIDTH**2 + 5 * WIDTH)
    list(turns)
    script.ended()
    assert outcome(learner, disk, exported).written_bytes == (folder / "model").stat().st_size


@pytest.mark.parametrize("is_damaged", [False, True])
def test_a_candidate_and_the_best_model_have_the_weights_of_their_round(
    learner, training, disk, folder, is_damaged
):
    script = training(train)
    turns = stream(learner)
    next(turns)
    next(turns)
    expected = load_file(reply_to(learner, Export(str(folder / "expected"))).path)
    candidates = Path(reply_to(learner, SaveCheckpoint()).path).with_name(FOLDER)
    disk.clear()
    kept = reply_to(learner, KeepCandidate("2", (), in_background=True))
    next(turns)
    assert not (candidates / kept.sha256).exists()
    assert outcome(learner, disk, kept).is_complete
    data = (candidates / kept.sha256).read_bytes()
    assert hashlib.sha256(data).hexdigest() == kept.sha256
    if is_damaged:
        (candidates / kept.sha256).write_bytes(data[::-1])
    disk.clear()
    path = folder / "best"
    choice = ChooseCandidate("2", kept.sha256, str(path), 2, "loss", 1.0, (), in_background=True)
    chosen = reply_to(learner, choice)
    list(turns)
    script.ended()
    result = outcome(learner, disk, chosen)
    if is_damaged:
        assert (type(result), result.kind) == (Failed, "checkpoint")
        assert (path.exists(), (candidates / CHOSEN).exists()) == (False, False)
    else:
        torch.testing.assert_close(load_file(path), expected, rtol=0, atol=0)
        assert json.loads((candidates / CHOSEN).read_bytes())["sha256"] == kept.sha256
