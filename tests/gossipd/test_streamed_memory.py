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
from gossipd.script.model.buckets import PIECE_VALUES
from gossipd.script.model.tensors import Tensors
from gossipd.script.model.unfreezing import TrainedModel
from gossipd.script.processes.ranks import Ranks
from gossipd.script.transport.connection import Attachment
from gossipd.script.transport.segments import Segments
from gossipd.script.turns.loan import Loans
from gossipd.system.scratch import IN_MEMORY
from learner.exchange.sliced.reducer import Reducer
from learner.script.shared_model import SharedModel
from tests.gossipd import streamed_script
from tests.gossipd.conftest import LIMIT_S, LearnerThread
from tests.gossipd.test_large_models import use_files
from tests.gossipd.test_streamed_turns import constant_gradients, final_model, stream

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
def test_a_loan_keeps_the_unsent_change_in_a_file(folder, training, monkeypatch):
    expected, _ = final_model(folder, training, constant_gradients([]))
    sizes = use_files(monkeypatch)
    weights, _ = final_model(folder, training, constant_gradients([]))
    assert weights.equal(expected)
    assert sizes.count(64) == 4  # 30 values in bfloat16, aligned; once in each streamed turn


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


@pytest.mark.parametrize("kernel", [1, 2])
@pytest.mark.parametrize("order", [torch.contiguous_format, torch.channels_last])
def test_a_loan_returns_the_change_of_a_tensor_with_several_pieces(order, kernel):
    shape = (3, PIECE_VALUES // 2, kernel, kernel)
    generator = torch.Generator().manual_seed(0)
    own, joint = torch.randint(-9, 10, (2, *shape), generator=generator).float()
    weight = nn.Parameter(own.clone(memory_format=order))
    loans = Loans(Ranks())
    vector = memoryview(joint.numpy()).cast("B")
    loans.lend(Tensors({"weight": weight}, Ranks()), vector, IN_MEMORY, buffers=False)
    assert weight.equal(joint)
    weight.data += 0.5
    loans.add_back()
    is_own_zero = (own == 0) & (joint != 0)
    assert weight.equal((own + 0.5).masked_fill(is_own_zero, 0))
