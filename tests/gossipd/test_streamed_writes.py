"""What a script writes between two steps has the same effect as with whole models."""

import copy
import random
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
from torch import nn

import gossipd
from gossipd.script.model.pieces import pieces_in
from gossipd.script.model.script_writes import ScriptWrites
from gossipd.script.model.tensors import Tensors
from gossipd.script.processes.ranks import Ranks
from gossipd.script.transport.fragments import NOT_STREAMED
from gossipd.script.turns.held_model import WRITTEN_IN_BLOCK
from learner.job.plans import Turn
from learner.job.streaming import Fragment
from learner.protocol.messages import RunLocal, Snapshot
from tests.gossipd.test_streamed_changes import begin, run_legs, take_leg
from tests.gossipd.test_streamed_turns import ROUNDS, STEPS, ask, exchange, final_model

pytestmark = pytest.mark.quick

LAST_STEP = ROUNDS * STEPS
RATE = 1e-4  # so all steps together move a weight far less than any write


def new_model():
    """The fragments cut through the weights, and the buffers travel with two of them."""
    model = nn.Module()
    for number, size in enumerate((70, 30, 100)):
        model.register_parameter(f"weight{number}", nn.Parameter(torch.linspace(1, 2, size)))
    model.register_buffer("mask", torch.ones(12))
    model.register_buffer("offsets", torch.linspace(0, 1, 12))
    return model


def in_place(model, name, values):
    getattr(model, name).detach().copy_(values)


def through_data(model, name, values):
    getattr(model, name).data.copy_(values)


def by_new_data(model, name, values):
    getattr(model, name).data = values


def by_assignment(model, name, values):
    is_weight = isinstance(getattr(model, name), nn.Parameter)
    setattr(model, name, nn.Parameter(values) if is_weight else values)


WAYS = (in_place, through_data, by_new_data, by_assignment)
CHANGES = (torch.zeros_like, torch.neg, lambda values: values + 0.25, torch.ones_like)


def writing(writes, *, has_optimizer=True):
    """Return a script that makes the `writes`: (step, way, name, places, change)."""

    def train():
        model = new_model()
        optimizer = torch.optim.SGD(model.parameters(), RATE)
        peer = gossipd.attach(model, optimizer if has_optimizer else None)
        for step in range(1, LAST_STEP + 1):
            optimizer.param_groups[0]["params"] = list(model.parameters())
            for weight in model.parameters():
                weight.grad = weight.detach().sign()
            optimizer.step()
            for _, way, name, places, change in (write for write in writes if write[0] == step):
                values = getattr(model, name).detach().clone()
                values[places] = change(values[places])
                way(model, name, values)
            peer.step()
        assert peer.finished
        return torch.cat(list(model.state_dict().values()))

    return train


def drawn_writes(seed):
    """Each of the four ways gets a weight and a buffer, and each leg some writes."""
    draw = random.Random(seed)
    names = list(new_model().state_dict())
    writes = []
    for number, name in enumerate(names * 2):
        places = slice(draw.randrange(6), None, draw.choice((1, 2, 50)))
        way = WAYS[(seed + number) % len(WAYS)]
        writes.append((draw.randint(STEPS, LAST_STEP), way, name, places, draw.choice(CHANGES)))
    return writes


@pytest.mark.parametrize("seed", range(12))
def test_a_streamed_run_ends_like_one_with_whole_models(folder, training, seed):
    script = writing(drawn_writes(seed), has_optimizer=seed % 3 > 0)
    options = {"algorithm": "dpsgd"}
    whole, _ = final_model(folder, training, script, fragments=(1,) * ROUNDS, **options)
    count = (4, 8)[seed % 2]
    streamed, joint = final_model(folder, training, script, fragments=(count,) * ROUNDS, **options)
    assert streamed.equal(joint)
    assert (streamed - whole).abs().max() < 0.05
    assert (streamed == 0).equal(whole == 0)


def after_each_step(edit, *, in_hook=False):
    def train():
        model = nn.Linear(32, 1, bias=False)
        nn.init.ones_(model.weight)
        optimizer = torch.optim.SGD(model.parameters(), 0.01)
        peer = gossipd.attach(model, optimizer)
        if in_hook:
            optimizer.register_step_post_hook(lambda *_: edit(model.weight.data))
        while not peer.finished:
            model.weight.grad = torch.linspace(1, 2, 32)[None]
            optimizer.step()
            if not in_hook:
                edit(model.weight.data)
            peer.step()

    return train


def swap_out_and_back(weight):
    own = weight.clone()
    weight.zero_()
    weight.copy_(own)


def decay(weight):
    weight.mul_(0.9)


@pytest.mark.parametrize(
    ("edit", "in_hook", "streams"),
    [
        (decay, False, False),
        (decay, True, True),
        (swap_out_and_back, False, True),
        (lambda weight: weight[0, ::3].zero_(), False, True),
    ],
    ids=["decay", "decay in a hook", "swap", "mask"],
)
def test_writes_that_keep_the_results_out_end_the_streaming(
    learner, training, capsys, edit, in_hook, streams
):
    script = training(after_each_step(edit, in_hook=in_hook))
    begin(learner)
    run_legs(learner, 2, range(3))
    assert take_leg(learner, 2, 3).can_stream == streams
    exchange(learner, 2, Fragment(3, 4))
    ask(learner, RunLocal(3, turn=Turn()))
    exchange(learner, 3, Fragment())
    last_weight = learner.ask(Snapshot())[1][-1]
    learner.finish()
    script.ended()
    assert capsys.readouterr().err.count(NOT_STREAMED) == (not streams)
    if not streams:  # no write is lost, and only the steps of flights that it has not followed
        expected = 1.0
        for _ in range(3 * STEPS):
            expected = 0.9 * (expected - 0.02)
        assert last_weight == pytest.approx(expected, abs=0.01)


def test_a_shared_average_keeps_its_updates_and_the_streaming(folder, training, capsys):
    def train():
        model = nn.Linear(16, 1, bias=False)
        average = copy.deepcopy(model).requires_grad_(False)
        nn.init.zeros_(average.weight)
        optimizer = torch.optim.SGD(model.parameters(), 0.01)
        peer = gossipd.attach(model, optimizer, shared=[average])
        while not peer.finished:
            model.weight.grad = torch.ones_like(model.weight)
            optimizer.step()
            average.weight.add_(1)
            peer.step()
        return average.weight[0].round().tolist()

    counts, _ = final_model(folder, training, train, algorithm="dpsgd")
    assert counts == [LAST_STEP] * 16
    assert NOT_STREAMED not in capsys.readouterr().err


def test_a_write_between_two_optimizers_is_kept(folder, training):
    def train():
        weights = nn.ParameterList(torch.ones(16) for _ in range(2))
        optimizers = [torch.optim.SGD([weight], RATE) for weight in weights]
        peer = gossipd.attach(weights, optimizers)
        while not peer.finished:
            for weight, optimizer in zip(weights, optimizers, strict=True):
                weight.grad = torch.ones(16)
                optimizer.step()
                if peer.steps_done == 10 and weight is weights[0]:
                    weight.data.fill_(5)
            peer.step()
        return weights[0].detach()

    weights, _ = final_model(folder, training, train, algorithm="dpsgd")
    assert weights.round().tolist() == [5] * 16


@pytest.mark.parametrize("is_own", [False, True])
def test_a_step_in_another_thread_is_no_write(is_own):
    own, other = (nn.Parameter(torch.zeros(2)) for _ in range(2))
    trained = own if is_own else other
    trained.grad = torch.ones(2)
    writes = ScriptWrites(Tensors({"own": own}, Ranks()), None)
    writes.follow(pieces_in([own], (0, 2)))
    with ThreadPoolExecutor() as thread:
        thread.submit(torch.optim.SGD([trained], 1.0).step).result()
    own.data[1] += 3
    [(_, change)] = writes.take()
    assert change.tolist() == [0, 3]


def looking(seen, *, within=lambda model, optimizer: None):
    """Return a script that looks at the joint model after each step, if `seen` is a list."""

    def train():
        model = nn.Linear(32, 1, bias=False)
        nn.init.ones_(model.weight)
        optimizer = torch.optim.SGD(model.parameters(), 0.01, momentum=0.5)
        peer = gossipd.attach(model, optimizer)
        while not peer.finished:
            model.weight.grad = model.weight.detach() * torch.linspace(1, 2, 32)
            optimizer.step()
            peer.step()
            if seen is not None and STEPS < peer.steps_done < LAST_STEP:
                with peer.joint_model():
                    seen.append((peer.is_joint, model.weight.detach()[0].clone()))
                    within(model, optimizer)
        return model.weight.detach()

    return train


def test_looking_at_the_joint_model_changes_no_bit(folder, training):
    seen = []
    plain, _ = final_model(folder, training, looking(None))
    assert final_model(folder, training, looking(seen))[0].equal(plain)
    assert len(seen) == LAST_STEP - STEPS - 1
    assert all(is_joint for is_joint, _ in seen)


def test_the_block_shows_the_model_of_the_last_entry(learner, training):
    seen = []
    training(looking(seen))
    begin(learner)
    run_legs(learner, 2, range(2))
    joint = learner.ask(Snapshot())[1].clone()
    take_leg(learner, 2, 2)
    assert seen[-1][1].equal(joint)
    learner.finish()


def test_a_write_within_the_block_is_named(folder, training, capsys):
    script = looking([], within=lambda model, _: nn.init.zeros_(model.weight))
    weights, _ = final_model(folder, training, script)
    assert weights.all()
    assert WRITTEN_IN_BLOCK in capsys.readouterr().err


def test_a_step_within_the_block_is_refused(folder, training):
    def step(model, optimizer):
        with pytest.raises(gossipd.Refused, match="take it after that block"):
            optimizer.step()

    final_model(folder, training, looking([], within=step))
