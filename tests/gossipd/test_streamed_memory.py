"""What an owner holds while its model is streamed."""

import os
import sys
from types import SimpleNamespace

import pytest
import torch
from torch import nn

import gossipd
from gossipd.script.guard.recovery import Recovery
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.processes.ranks import Ranks
from gossipd.script.transport.connection import Attachment
from gossipd.script.transport.segments import Segments
from learner.exchange.sliced.reducer import Reducer
from learner.script.shared_model import SharedModel
from tests.gossipd import streamed_script
from tests.gossipd.conftest import LIMIT_S, LearnerThread
from tests.gossipd.test_large_models import use_files
from tests.gossipd.test_streamed_turns import final_model, stream

WIDTH = 512
FRAGMENTS = (4, 4, 1, 1, 4, 8, 8)  # of each turn
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="other systems' segments are files")


def train_on(device):
    model = nn.Linear(WIDTH, WIDTH, bias=False).to(device)
    optimizer = torch.optim.SGD(model.parameters(), 0.01)
    peer = gossipd.attach(model, optimizer)
    while not peer.finished:
        model.weight.grad = torch.ones_like(model.weight)
        optimizer.step()


def segments_after_turns(folder, training, monkeypatch, device):
    """Return each segment's bytes a weight, rounded to quarters, after all turns but the last."""
    models = []
    create = SharedModel.__init__

    def note(model, *args, **kwargs):
        create(model, *args, **kwargs)
        models.append(model)

    def bytes_of(descriptor):
        return round(4 * 512 * os.fstat(descriptor).st_blocks / WIDTH**2) / 4

    monkeypatch.setattr(SharedModel, "__init__", note)
    learner = LearnerThread(folder)
    script = training(lambda: train_on(device))
    try:
        turns = [
            {name: bytes_of(descriptor) for name, descriptor in models[0].descriptors.items()}
            for _ in stream(learner, FRAGMENTS)
        ]
        script.join(LIMIT_S)
        script.ended()
        return turns
    finally:
        learner.close()


@on_linux
def test_only_the_segments_of_the_present_plan_take_memory(folder, training, monkeypatch):
    *_, whole, in_four, in_eight = segments_after_turns(folder, training, monkeypatch, "cpu")
    always = {"model": 4, "sent": 0, "gradient": 4}  # a script on the CPU adds up its gradients
    assert whole == always | {"correction": 4, "fragment": 0.5}
    assert in_four == always | {"correction": 2, "fragment": 2.5}
    assert in_eight == always | {"correction": 2, "fragment": 1.5}


def test_a_reducer_keeps_two_bytes_for_each_remainder(folder, training, monkeypatch):
    reducers = set()
    reduce = Reducer.reduce

    def note(reducer, *args, **kwargs):
        reducers.add(reducer)
        return reduce(reducer, *args, **kwargs)

    monkeypatch.setattr(Reducer, "reduce", note)
    final_model(folder, training, lambda: train_on("cpu"))
    sizes = [values.nbytes for reducer in reducers for values in reducer._of_changes.values()]
    assert sum(sizes) == 2 * WIDTH**2


def test_no_released_value_is_used(folder, training, monkeypatch):
    def model_with(release):
        monkeypatch.setattr("gossipd.script.transport.segments.release", release)
        options = {"fragments": FRAGMENTS}
        return final_model(folder, training, lambda: streamed_script.train("plain"), **options)[1]

    def fill_with_nan(segment, *, stop=None):
        segment[:stop] = b"\xff" * len(segment[:stop])

    assert model_with(fill_with_nan).equal(model_with(lambda segment, *, stop=None: None))


@on_linux
def test_the_guard_sets_a_model_and_its_momentum_aside_in_files(tmp_path, monkeypatch):
    sizes = use_files(monkeypatch)
    model = nn.Linear(8, 1, bias=False)
    nn.init.ones_(model.weight)
    optimizer = torch.optim.SGD(model.parameters(), 0.5, momentum=0.5)
    model.weight.grad = torch.arange(8.0)[None]
    optimizer.step()
    welcome = SimpleNamespace(exchanges_buffers=False, personal_folder=str(tmp_path / "personal"))
    attachment = Attachment(welcome, segments=Segments(memoryview(bytearray(32))))
    recovery = Recovery(TrainedModel(model, Ranks()), Optimizers(optimizer), Ranks())
    suspect = recovery.set_aside(attachment)
    recovery.return_to_good(attachment)
    recovery.bring_back(attachment, suspect)
    assert sizes == [32, 32]
    assert model.weight[0].equal(1 - torch.arange(8.0) / 2)
    assert optimizer.state[model.weight]["momentum_buffer"][0].equal(torch.arange(8.0))
