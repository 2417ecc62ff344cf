"""A script's gradients are added up and corrected just before the optimizer uses them."""

import copy
import os
import subprocess
import sys
from pathlib import Path

import pytest
import torch
from torch import nn
from torch.nn.utils import parameters_to_vector

import gossipd
from gossipd.peer import SKIPPED_CALLS
from gossipd.script.correction import correctable
from gossipd.script.correction.correctable import why_not_corrected
from gossipd.script.correction.gradients import GradientCorrection
from gossipd.script.hooks.optimizers import Optimizers
from gossipd.script.model.buckets import PIECE_VALUES
from gossipd.script.processes.ranks import Ranks
from gossipd.script.transport.segments import Segments

STEPS = 3


class Corrected:
    """A turn of a script. Its correction has exact values in bfloat16."""

    def __init__(self, model, optimizer):
        parameters = list(model.parameters())
        size = sum(weight.numel() for weight in parameters)
        self.correction = (torch.arange(size) % 7 - 3) / 8
        self.optimizers = Optimizers(optimizer)
        self.hook = GradientCorrection(self.optimizers, lambda: parameters, Ranks())
        self.begin()

    def begin(self, lookahead=0.0):
        both = torch.cat([self.correction, torch.full_like(self.correction, lookahead)])
        self.hook.begin_turn(both.bfloat16().view(torch.uint8).numpy().data)

    def mean(self):
        mean = torch.empty_like(self.correction)
        return mean if self.hook.write_mean(mean.numpy().data) else None


def linear():
    torch.manual_seed(0)
    return nn.Linear(3, 2)


def loss_of(model, step):
    return model(torch.tensor([[1.0, -2.0, step + 0.5]])).square().mean()


def by_hand(model, optimizer, added, *, clip=None):
    """Take the steps with a correction that is written out. Returns the mean gradient."""
    gradients = []
    for step in range(STEPS):
        optimizer.zero_grad()
        loss_of(model, step).backward()
        if clip:
            nn.utils.clip_grad_norm_(model.parameters(), clip)
        gradients.append(parameters_to_vector(weight.grad for weight in model.parameters()))
        model.weight.grad += added[:6].view(2, 3)
        model.bias.grad += added[6:]
        optimizer.step()
    return torch.stack(gradients).mean(0)


def assert_as_by_hand(model, turn, make_optimizer, **options):
    expected = linear()
    mean = by_hand(expected, make_optimizer(expected.parameters()), turn.correction, **options)
    torch.testing.assert_close(turn.mean(), mean)
    torch.testing.assert_close(*(parameters_to_vector(m.parameters()) for m in (model, expected)))


def sgd(parameters, **options):
    return torch.optim.SGD(parameters, lr=0.05, **options)


class Derived(torch.optim.SGD):
    def step(self, closure=None):
        return super().step(closure)


@pytest.mark.parametrize(
    "make",
    [
        lambda weights: sgd(weights, momentum=0.9, nesterov=True, foreach=True),
        lambda weights: torch.optim.AdamW(weights, 0.1, fused=True),
        lambda weights: torch.optim.RMSprop(weights),
        lambda weights: Derived(weights, lr=0.05),
    ],
)
@pytest.mark.parametrize("closure", ["none", "positional", "named"])
def test_an_optimizer_sees_the_corrected_gradient_once(make, closure):
    sgd(linear().parameters())  # gives the base class of Derived its hooks
    model = linear()
    optimizer = make(model.parameters())
    turn = Corrected(model, optimizer)
    for step in range(STEPS):

        def backward(step=step):
            optimizer.zero_grad()
            loss_of(model, step).backward()

        if closure == "none":
            backward()
            optimizer.step()
        elif closure == "positional":
            optimizer.step(backward)
        else:
            optimizer.step(closure=backward)
    assert_as_by_hand(model, turn, make)


@pytest.mark.parametrize("fused", [False, True])
@pytest.mark.parametrize("clip", [None, 0.5])
def test_the_correction_follows_accumulation_unscaling_and_clipping(fused, clip):
    def adam(weights):
        return torch.optim.Adam(weights, 0.1, fused=fused)

    model = linear()
    optimizer = adam(model.parameters())
    scaler = torch.amp.GradScaler("cpu", init_scale=1024.0)
    turn = Corrected(model, optimizer)
    for step, overflows in [(0, False), (1, True), (1, False), (2, False)]:
        optimizer.zero_grad()
        for _ in range(2):
            scaler.scale(loss_of(model, step) * (torch.inf if overflows else 0.5)).backward()
        if clip:
            scaler.unscale_(optimizer)
            nn.utils.clip_grad_norm_(model.parameters(), clip)
        scaler.step(optimizer)
        scaler.update()
    assert_as_by_hand(model, turn, adam, clip=clip)


def test_an_optimizer_that_maximizes_counts_as_one_that_minimizes():
    model = linear()
    optimizer = sgd(model.parameters(), maximize=True)
    turn = Corrected(model, optimizer)
    for step in range(STEPS):
        optimizer.zero_grad()
        (-loss_of(model, step)).backward()
        optimizer.step()
    assert_as_by_hand(model, turn, sgd)


def test_each_of_several_optimizers_divides_by_its_own_steps():
    model = nn.ParameterList([torch.zeros(1), torch.zeros(1)])
    optimizers = [sgd([weight]) for weight in model]
    turn = Corrected(model, optimizers)
    for number in (0, 0, 0, 1):
        model[number].grad = torch.tensor([2.0 + number])
        optimizers[number].step()
    assert turn.mean().tolist() == [2.0, 3.0]


class Masking(torch.optim.SGD):
    def step(self):
        self.param_groups[0]["params"][0].grad.zero_()
        super().step()


class Rebinding(torch.optim.SGD):
    def step(self):
        for group, rate in zip(self.param_groups, (0.0, 0.05), strict=True):
            for weight in group["params"]:
                weight.data = weight.data - rate * weight.grad


def restore_in_later_hooks(weight, optimizer):
    saved = []
    optimizer.register_step_pre_hook(lambda *_: saved.append(weight.data.clone()))
    optimizer.register_step_post_hook(lambda *_: weight.data.copy_(saved.pop()))


def mask_in_a_later_hook(weight, optimizer):
    def mask(*_):
        weight.grad.zero_()

    weight.data.zero_()
    optimizer.param_groups[0]["weight_decay"] = 0.1
    optimizer.register_step_pre_hook(mask)


WAYS_TO_HOLD = {
    "a masked gradient": lambda weight, _: weight.grad.zero_(),
    "no gradient": lambda weight, _: setattr(weight, "grad", None),
    "frozen": lambda weight, _: weight.requires_grad_(False).grad.zero_(),
    "a rate of zero": lambda _, optimizer: optimizer.param_groups[0].update(lr=0.0),
    "taken out": lambda _, optimizer: optimizer.param_groups[0].update(params=[]),
    "a mask in the step": lambda _, optimizer: setattr(optimizer, "__class__", Masking),
    "new data": lambda _, optimizer: setattr(optimizer, "__class__", Rebinding),
    "restored in a hook": restore_in_later_hooks,
    "pruned in a hook": mask_in_a_later_hook,
}


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
@pytest.mark.parametrize("hold", WAYS_TO_HOLD.values(), ids=WAYS_TO_HOLD)
def test_what_a_script_holds_still_stays_still(hold, dtype):
    Masking(linear().parameters())  # gives the class its hooks
    Rebinding(linear().parameters())
    model = nn.ParameterList([torch.full((3,), 0.3, dtype=dtype) for _ in range(2)])
    held, free = model
    optimizer = sgd([{"params": [held]}, {"params": [free]}])
    turn = Corrected(model, optimizer)
    for step in range(4):  # it is held from the middle of the first turn on
        if step == 2:
            turn.begin(lookahead=3.0)
        for weight in model:
            weight.grad = torch.ones_like(weight)
        if step:
            hold(held, optimizer)
        before = held.detach().clone()
        optimizer.step()
        assert torch.equal(held, before) == (step > 0)
    assert free.min() > 2


@pytest.mark.parametrize("kind", [torch.optim.SGD, Derived])
def test_a_16_bit_weight_whose_step_rounds_away_gets_its_lookahead(kind):
    model = nn.ParameterList([torch.ones(2, dtype=torch.bfloat16)])
    optimizer = kind(model.parameters(), lr=1e-4)
    turn = Corrected(model, optimizer)
    turn.begin(lookahead=0.5)
    model[0].grad = torch.tensor([1.0, 5000.0], dtype=torch.bfloat16)
    optimizer.step()
    assert model[0].tolist() == [1.5, 1]


def test_an_optimizer_with_a_mask_of_its_own_keeps_single_values_fixed():
    class Halving(torch.optim.SGD):
        def step(self):
            self.param_groups[0]["params"][0].data[1] -= 0.25

    model = nn.ParameterList([torch.ones(2)])
    optimizer = Halving(model.parameters())
    turn = Corrected(model, optimizer)
    turn.begin(lookahead=0.5)
    model[0].grad = torch.ones(2)
    optimizer.step()
    assert model[0].tolist() == [1, 1.25]


def test_working_in_shared_memory_changes_no_result():
    def train(*, is_in_place):
        torch.manual_seed(0)
        model = nn.ParameterList([torch.randn(size) for size in (2 * PIECE_VALUES + 5, 3, 4)])
        weights = list(model)
        shared = parameters_to_vector(weights).detach()
        mean = torch.full_like(shared, torch.nan)
        both = torch.randn(2 * len(shared)).bfloat16().view(torch.uint8)
        original = both.clone()
        segments = Segments(shared.numpy().data, None, both.numpy().data, mean.numpy().data)
        optimizer = torch.optim.SGD(weights, lr=1e-7)  # which leaves many values unchanged
        hook = GradientCorrection(Optimizers(optimizer), lambda: weights, Ranks())
        for _ in range(2):
            hook.begin_turn(segments.correction, in_place=segments if is_in_place else None)
            for _ in range(2):
                for weight in weights[:2]:
                    weight.grad = torch.randn_like(weight).relu()
                optimizer.step()
            assert hook.write_mean(segments.gradient)
            shared.copy_(parameters_to_vector(weights).detach())
        optimizer.step()  # must not touch the mean
        assert both.equal(original)
        return shared, mean

    torch.testing.assert_close(train(is_in_place=True), train(is_in_place=False), rtol=0, atol=0)


def test_a_masked_value_only_decays_as_it_does_alone():
    model = nn.ParameterList([torch.ones(2)])
    optimizer = sgd(model.parameters(), weight_decay=1.0)
    turn = Corrected(model, optimizer)
    turn.begin(lookahead=1.0)
    model[0].grad = torch.tensor([0.0, 1.0])
    optimizer.step()
    assert model[0].tolist() == pytest.approx([0.95, 2 - 0.05 * (2 + 1 - 2 / 8)])


def test_the_lookahead_comes_within_the_first_step_so_that_a_clamp_follows_it():
    model = nn.ParameterList([torch.ones(1)])
    optimizer = torch.optim.SGD(model.parameters(), lr=1e-5)
    turn = Corrected(model, optimizer)
    turn.begin(lookahead=-2.0)
    seen = []
    for _ in range(3):
        seen.append(model[0].item())
        model[0].sum().backward()
        optimizer.step()
        model[0].data.clamp_(min=0.25).add_(1)
    assert seen == pytest.approx([1, 1.25, 2.25], abs=1e-4)


def test_a_hook_that_the_script_adds_after_attach_follows_the_exchange():
    optimizer = sgd(linear().parameters())
    optimizers = Optimizers(optimizer)
    calls = []
    optimizers.on_step(lambda _: calls.append("exchange"))
    optimizer.register_step_post_hook(lambda *_: calls.append("script"))
    optimizer.step()
    assert calls == ["exchange", "script"]


def test_sparse_gradients_stay_as_they_are_and_the_script_is_told_once(capsys):
    model = nn.Embedding(5, 2, sparse=True)
    plain = copy.deepcopy(model)
    optimizers = [torch.optim.SparseAdam(m.parameters()) for m in (model, plain)]
    turn = Corrected(model, optimizers[0])
    for module, optimizer in zip((model, plain), optimizers, strict=True):
        for _ in range(2):
            module(torch.tensor([1])).sum().backward()
            optimizer.step()
    assert capsys.readouterr().err.count("sparse gradients") == 1
    assert torch.equal(model.weight, plain.weight)
    assert not turn.mean().any()


def test_small_gradients_of_a_16_bit_model_are_not_lost_in_the_sum():
    model = nn.ParameterList([torch.zeros(1, dtype=torch.bfloat16)])
    optimizer = sgd(model.parameters())
    turn = Corrected(model, optimizer)
    for gradient in (512.0, 1.0):
        model[0].grad = torch.tensor([gradient], dtype=torch.bfloat16)
        optimizer.step()
    assert turn.mean().item() == 256.5


def test_a_turn_without_a_step_has_no_mean_and_no_correction_follows_the_end():
    model = linear()
    optimizer = sgd(model.parameters())
    turn = Corrected(model, optimizer)
    assert turn.mean() is None
    turn.hook.end()
    loss_of(model, 0).backward()
    before = model.bias.grad.clone()
    optimizer.step()
    assert torch.equal(model.bias.grad, before)


def test_an_optimizer_that_replaces_the_attached_one_is_corrected():
    model = linear()
    turn = Corrected(model, sgd(model.parameters()))
    turn.optimizers.follow(model.parameters)
    later = sgd(model.parameters())
    for _ in range(3):
        model.weight.grad = torch.ones(2, 3)
        later.step()
    assert torch.equal(model.weight.grad.flatten(), 1 + turn.correction[:6])


def test_the_reasons_for_no_correction():
    weights = list(linear().parameters())
    assert why_not_corrected(Optimizers(sgd(weights)), weights) == ""
    assert "no optimizer" in why_not_corrected(None, weights)
    assert "LBFGS" in why_not_corrected(Optimizers(torch.optim.LBFGS(weights)), weights)


@pytest.mark.parametrize("scarce", ["usable_memory_bytes", "free_memory_bytes"])
def test_too_little_memory_is_a_reason_unless_the_script_has_its_share_already(monkeypatch, scarce):
    weights = list(linear().parameters())
    monkeypatch.setattr(correctable, "_granted_bytes", {})
    reasons = []
    for size in (200, 5000, 200):
        monkeypatch.setattr(correctable, scarce, lambda size=size: size)
        reasons.append(why_not_corrected(Optimizers(sgd(weights)), weights))
    assert "too little memory" in reasons[0]
    assert reasons[1:] == ["", ""]


@pytest.mark.parametrize(("millions", "is_corrected"), [(300, True), (440, True), (450, False)])
def test_a_large_model_is_corrected_if_its_whole_run_fits(monkeypatch, millions, is_corrected):
    weights = [nn.Parameter(torch.zeros(()).expand(millions * 10**6))]
    monkeypatch.setattr(correctable, "_granted_bytes", {})
    monkeypatch.setattr(correctable, "usable_memory_bytes", lambda: 24 << 30)
    monkeypatch.setattr(correctable, "free_memory_bytes", lambda: 20 * 10**9)
    assert (why_not_corrected(Optimizers(sgd(weights)), weights) == "") is is_corrected


def test_several_processes_correct_as_one():
    script = Path(__file__).with_name("corrected_processes.py")
    command = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node=2"]
    done = subprocess.run(
        [*command, str(script)],
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
        env={**os.environ, "OMP_NUM_THREADS": "1"},
    )
    assert done.returncode == 0, done.stderr[-3000:]
    assert {"ddp", "zero"} <= set(done.stdout.split())


def test_a_script_is_told_if_the_scaler_skips_all_its_steps(learner, training, capsys):
    def train():
        model = linear()
        optimizer = sgd(model.parameters())
        scaler = torch.amp.GradScaler("cpu")
        peer = gossipd.attach(model, optimizer)
        for _ in range(SKIPPED_CALLS):
            loss = loss_of(model, torch.nan)
            scaler.scale(loss).backward()
            scaler.step(optimizer)
            scaler.update()
            peer.step(loss=loss)
        peer.close()

    script = training(train)
    learner.configure()
    learner.round(1)
    script.ended()
    assert "GradScaler skips them" in capsys.readouterr().err
