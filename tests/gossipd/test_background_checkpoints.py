"""A checkpoint that is written while a streamed model goes on changing."""

import threading

import pytest
import torch
from safetensors.torch import load_file
from torch import nn

import gossipd
from learner.model import checkpoint, piecewise_file
from learner.protocol.messages import CheckCheckpoint, SaveCheckpoint
from learner.session import files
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
    complete = checkpoint.NewCheckpoint.complete

    def complete_later(file):
        is_free.wait()
        complete(file)

    monkeypatch.setattr(checkpoint.NewCheckpoint, "complete", complete_later)
    monkeypatch.setattr(piecewise_file, "PIECE_VALUES", 16)
    monkeypatch.setattr(files, "MIN_BACKGROUND_BYTES", 0)
    is_free.set()
    yield is_free
    is_free.set()


def reply_to(learner, command):
    return learner.ask_bytes(command, b"")[0]


@pytest.mark.parametrize("fragments", [(4, 4, 4, 4), (4, 4, 8, 3), (4, 4, 1, 4), (4, 1, 1, 4)])
def test_it_has_the_state_of_its_beginning(learner, training, disk, fragments):
    script = training(train)
    turns = stream(learner, fragments)
    next(turns)
    next(turns)
    expected = load_file(reply_to(learner, SaveCheckpoint()).path)
    disk.clear()
    assert reply_to(learner, SaveCheckpoint(in_background=True)).is_pending
    list(turns)
    script.ended()
    assert reply_to(learner, CheckCheckpoint()).is_pending
    disk.set()
    saved = reply_to(learner, CheckCheckpoint(waits=True))
    assert (saved.round, saved.is_pending) == (2, False)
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
