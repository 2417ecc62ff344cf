"""Optimizers around others, with copies of the weights, with closures, and made in mid-run."""

import pytest
import torch
from torch import nn
from torch.optim import SGD

import gossipd
from gossipd.script.hooks.optimizers import PATIENCE, Optimizers
from learner import imports


def model_at(value):
    model = nn.Linear(1, 1, bias=False)
    nn.init.constant_(model.weight, value)
    return model


def slope(model):
    """A gradient of 1: SGD with a learning rate of 1 subtracts 1."""
    model.zero_grad()
    (loss := model.weight.sum()).backward()
    return loss


class Lookahead(torch.optim.Optimizer):
    """Without `Optimizer.__init__`, as usual."""

    def __init__(self, inner):
        self.inner, self.param_groups, self.steps = inner, inner.param_groups, 0
        weights = inner.param_groups[0]["params"]
        self.state = {weight: {"slow_buffer": weight.detach().clone()} for weight in weights}

    def step(self):
        self.inner.step()
        self.steps += 1
        for weight, state in self.state.items() if self.steps % 2 == 0 else ():
            weight.data.copy_(state["slow_buffer"].lerp_(weight.data, 0.5))


def timm_lookahead(inner):
    imports.torchvision()
    optimizer = pytest.importorskip("timm.optim").Lookahead(inner, k=2)
    for weight in inner.param_groups[0]["params"]:
        weight.grad = torch.zeros_like(weight)
    optimizer.sync_lookahead()  # makes the slow weights
    return optimizer


class Sharpness(torch.optim.Optimizer):
    """As SAM, with a trial point that is 1000 away."""

    def __init__(self, weight):
        super().__init__([weight], {})
        self.weight, self.base_optimizer = weight, SGD([weight], lr=1)

    def first_step(self):
        self.before = self.weight.data.clone()
        self.weight.data += 1000

    def second_step(self):
        self.weight.data = self.before
        self.base_optimizer.step()

    def step(self, closure):
        self.first_step()
        closure()
        self.second_step()


def sent_in_rounds(learner, script, rounds=2):
    """What a script sends after each two steps, beside a neighbour at 0."""
    learner.configure(local_steps=2, rounds=rounds + 1)
    found = [learner.round(number + 1, theirs=torch.zeros(1)) for number in range(rounds)]
    learner.finish()
    script.ended()
    assert [done.steps for done, _ in found] == [2] * rounds
    return [sent.item() for _, sent in found]


@pytest.mark.parametrize("wrap", [Lookahead, timm_lookahead])
def test_lookahead_is_exchanged_after_its_own_step_and_does_not_undo_that(learner, training, wrap):
    model = model_at(101)
    optimizer = wrap(SGD(model.parameters(), lr=1))

    def train():
        peer = gossipd.attach(model, optimizer)
        schedule = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda _: 1)
        while not peer.finished:
            slope(model)
            optimizer.step()
            schedule.step()

    assert sent_in_rounds(learner, training(train)) == [100, 49]


@pytest.mark.parametrize("reports", ["never", "after", "between", "in the closure"])
def test_sam_is_never_exchanged_at_its_trial_point(learner, training, reports):
    def train():
        model = model_at(102)
        peer = gossipd.attach(model, optimizer := Sharpness(model.weight))
        while not peer.finished:
            if reports == "in the closure":
                optimizer.step(lambda: peer.step(slope(model)))
                continue
            optimizer.first_step()
            loss = slope(model)
            if reports == "between":
                peer.step(loss)
            optimizer.second_step()
            if reports == "after":
                peer.step(loss)

    assert sent_in_rounds(learner, training(train)) == [100, 48]


def test_lbfgs_is_not_exchanged_during_its_iterations(learner, training):
    def make():
        model = model_at(3)
        return model, torch.optim.LBFGS(model.parameters(), lr=0.1, max_iter=3)

    def loss_of(model):
        model.zero_grad()
        (loss := model.weight.sum() ** 4).backward()
        return loss.detach()

    def train():
        model, optimizer = make()
        peer = gossipd.attach(model, optimizer)

        def closure():
            peer.step(loss := loss_of(model))
            return loss

        while not peer.finished:
            optimizer.step(closure)

    alone, optimizer = make()
    for _ in range(2):
        optimizer.step(lambda: loss_of(alone))
    assert sent_in_rounds(learner, training(train), rounds=1) == [alone.weight.item()]


def test_a_schedule_free_optimizer_ends_with_the_model_of_the_network(learner, training):
    class ScheduleFree(SGD):
        def train(self):
            self.state[model.weight]["z"] = model.weight.detach() - 7

        def eval(self):
            model.weight.data.lerp_(self.state[model.weight]["z"], -0.1)

    model, distances = model_at(102), []

    def train():
        peer = gossipd.attach(model, optimizer := ScheduleFree(model.parameters(), lr=1))
        optimizer.train()
        while not peer.finished:
            slope(model)
            distances.append((model.weight - optimizer.state[model.weight]["z"]).item())
            optimizer.step()
        optimizer.eval()

    assert sent_in_rounds(learner, training(train)) == [100, 48]
    assert (distances, model.weight.item()) == ([7, 6, 5, 4], 24)


@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # torch's own use of TorchScript
def test_zero_redundancy_reports_a_step_when_the_processes_have_the_same_weights():
    from torch.distributed.optim import ZeroRedundancyOptimizer

    torch.distributed.init_process_group(
        "gloo", store=torch.distributed.HashStore(), rank=0, world_size=1
    )
    try:
        optimizer, events = ZeroRedundancyOptimizer(model_at(0).parameters(), SGD, lr=1), []
        optimizer._sync_params = lambda: events.append("same weights")
        followed = Optimizers(optimizer)
        followed.on_step(events.append)
        optimizer.step()
    finally:
        torch.distributed.destroy_process_group()
    assert events == ["same weights", 1]


def test_a_step_that_calls_that_of_its_base_class_counts_once():
    class Clipped(SGD):
        def step(self):
            super().step()

    model = model_at(0)
    SGD(model.parameters())  # from now on, SGD.step runs hooks as well
    peer = gossipd.attach(model, optimizer := Clipped(model.parameters()), alone=True)
    for _ in range(3):
        optimizer.step()
    assert peer.steps_done == 3


def test_steps_count_again_after_one_that_failed():
    model = model_at(0)
    peer = gossipd.attach(model, optimizer := Sharpness(model.weight), alone=True)
    with pytest.raises(ZeroDivisionError):
        optimizer.step(lambda: 1 / 0)
    optimizer.step(lambda: None)
    assert peer.steps_done == 1


@pytest.mark.parametrize("with_new_tensors", [False, True])
def test_an_optimizer_that_is_made_anew_takes_over(learner, training, capsys, with_new_tensors):
    def train():
        model = model_at(102)
        peer = gossipd.attach(model, optimizer := SGD(model.parameters(), lr=1))
        while not peer.finished:
            for _ in range(2):
                slope(model)
                optimizer.step()
            if with_new_tensors:
                model.load_state_dict({"weight": model.weight.detach().clone()}, assign=True)
            optimizer = SGD(model.parameters(), lr=1)

    assert sent_in_rounds(learner, training(train), rounds=3) == [100, 48, 22]
    assert "replaced" not in capsys.readouterr().err


def test_other_optimizers_count_only_when_the_given_one_has_stopped(capsys):
    models, foreign = [model_at(0), model_at(0)], SGD(model_at(0).parameters())
    critic, generator = (SGD(model.parameters()) for model in models)
    shared = SGD(models[1].parameters())
    peer = gossipd.attach(models, generator, alone=True)
    for optimizer in [*[critic] * 5, foreign, foreign, shared, generator] * 3:
        optimizer.step()
    assert (peer.steps_done, capsys.readouterr().err) == (3, "")
    for _ in range(PATIENCE):
        critic.step()
    assert peer.steps_done > 3
    assert "nothing was exchanged during 200 steps of a SGD" in capsys.readouterr().err


@pytest.mark.parametrize("change", [0, 1])
def test_a_script_is_told_if_it_trains_without_the_optimizer(learner, training, capsys, change):
    """But not if it only accumulates gradients."""

    def train():
        model = model_at(102)
        peer = gossipd.attach(model, optimizer := SGD(model.parameters(), lr=1))
        for _ in range(100):
            model.weight.data -= change
            peer.step()
        while not peer.finished:
            optimizer.step()

    sent_in_rounds(learner, training(train), rounds=1)
    assert capsys.readouterr().err.count("nothing is exchanged") == change
