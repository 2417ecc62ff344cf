"""`attach(model, optimizer)`: the steps that the optimizer really does count, and the network's
default algorithm replaces its momentum."""

import pytest
import torch
from torch import nn

import gossipd

RATE = 0.1


def model_and_optimizer(kind=torch.optim.SGD, **options):
    torch.manual_seed(0)
    model = nn.Linear(3, 1, bias=False)
    return model, kind(model.parameters(), lr=RATE, **options)


def loss_of(model):
    return (model(torch.eye(3)) - 1).square().mean()


def test_accumulated_gradients_are_one_step(learner, training):
    def train():
        model, optimizer = model_and_optimizer()
        peer, batches = gossipd.attach(model, optimizer), 0
        while not peer.finished:
            for batch in range(4):
                (loss := loss_of(model) / 4).backward()
                if batch == 3:
                    optimizer.step()
                    optimizer.zero_grad()
                peer.step(loss=loss)
                batches += 1
        return batches

    script = training(train)
    learner.configure(local_steps=2)
    assert [learner.round(number)[0].steps for number in (1, 2)] == [2, 2]
    learner.finish()
    assert script.ended() == 16


def test_the_loss_of_each_round_is_that_of_its_steps(learner, training):
    def train():
        model, optimizer = model_and_optimizer()
        peer, steps = gossipd.attach(model, optimizer), 0
        while not peer.finished:
            loss_of(model).backward()
            optimizer.step()
            steps += 1
            peer.step(loss=steps)

    script = training(train)
    learner.configure(local_steps=2)
    assert [learner.round(number)[0].loss for number in (1, 2)] == [1.5, 3.5]
    learner.finish()
    script.ended()


@pytest.mark.parametrize("fused", [False, True])
def test_steps_that_the_gradient_scaler_skips_do_not_count(learner, training, fused):
    """It calls fused optimizers also for these."""

    def train():
        model, optimizer = model_and_optimizer(fused=fused)
        scaler, losses = torch.amp.GradScaler("cpu", init_scale=2.0), 0
        peer = gossipd.attach(model, optimizer)
        while not peer.finished:
            losses += 1
            factor = float("inf") if losses % 3 == 1 else 1.0
            scaler.scale(loss_of(model) * factor).backward()
            scaler.step(optimizer)
            scaler.update()
            optimizer.zero_grad()
        return losses

    script = training(train)
    learner.configure(local_steps=4)
    assert [learner.round(number)[0].steps for number in (1, 2)] == [4, 4]
    learner.finish()
    assert script.ended() == 12


def test_the_optimizer_is_found_in_its_wrapper_and_the_last_of_several_counts(learner, training):
    class Accumulating(torch.optim.Optimizer):
        """As accelerate's."""

        def __init__(self, optimizer):
            self.optimizer, self.calls = optimizer, 0

        def step(self, closure=None):
            self.calls += 1
            if self.calls % 4 == 0:
                self.optimizer.step(closure)

    def train():
        model, optimizer = model_and_optimizer()
        wrapped, other = Accumulating(optimizer), torch.optim.SGD([torch.zeros(1)])
        peer = gossipd.attach(model, [other, wrapped])
        while not peer.finished:
            loss_of(model).backward()
            other.step()
            wrapped.step()
        return wrapped.calls

    script = training(train)
    learner.configure(local_steps=3)
    learner.round(1)
    learner.finish()
    assert script.ended() == 12


def test_something_else_than_an_optimizer_is_refused(folder):
    with pytest.raises(TypeError, match=r"torch optimizer.*not int.*peer\.step"):
        gossipd.attach(nn.Linear(1, 1), 70, data_dir=folder)


def test_quasi_global_momentum_with_the_script_s_own_optimizer(learner, training):
    """The weights are those of the algorithm's equations."""
    rounds, steps, beta, mu = 4, 3, 0.9, 0.3
    theirs = torch.tensor([0.5, -1.0, 2.0])

    def train():
        model, optimizer = model_and_optimizer(momentum=beta, nesterov=True)
        peer = gossipd.attach(model, optimizer)
        while not peer.finished:
            optimizer.zero_grad()
            loss_of(model).backward()
            optimizer.step()
        return model.weight.detach()[0]

    script = training(train)
    learner.configure(
        algorithm={"name": "qg-dsgdm", "mu": mu}, local_steps=steps, rounds=rounds + 1
    )
    for number in range(1, rounds + 1):
        learner.round(number, theirs=theirs)
    learner.finish()

    x = model_and_optimizer()[0].weight.detach()[0].double()
    buffer = 0 * x
    for _ in range(rounds):
        half, momentum = x, buffer
        for _ in range(steps):
            gradient = 2 * (half - 1) / 3
            momentum = beta * momentum + gradient
            half = half - RATE * (gradient + beta * momentum)
        after = (half + theirs) / 2
        buffer = (1 - mu) * buffer + mu * (x - after) / (steps * RATE)
        x = after
    assert script.ended().tolist() == pytest.approx(x.tolist(), abs=1e-6)


@pytest.mark.parametrize("options", [None, {}, {"momentum": 0.9}])
def test_quasi_global_momentum_needs_nesterov_momentum(learner, training, options):
    def train(options):
        model, optimizer = model_and_optimizer(**options or {})
        gossipd.attach(model, None if options is None else optimizer)

    wrong, right = training(lambda: train(options)), []

    def start_the_right_one(working):
        if not right and "refused" in working.no_script:
            right.append(training(lambda: train({"momentum": 0.9, "nesterov": True})))

    learner.between = start_the_right_one
    learner.configure(algorithm={"name": "qg-dsgdm"})
    with pytest.raises(gossipd.Refused, match=r"attach\(model, optimizer\).*nesterov=True"):
        wrong.ended()
    learner.finish()
    right[0].ended()


def test_two_models_are_exchanged_after_both_have_stepped(learner, training):
    """As in a GAN, whose generator's backward pass comes after the discriminator's step."""

    def train():
        generator, discriminator = nn.Linear(2, 2), nn.Linear(2, 1)
        optimizers = [
            torch.optim.SGD(model.parameters(), lr=RATE) for model in (discriminator, generator)
        ]
        peer, steps = gossipd.attach([generator, discriminator], optimizers), 0
        while not peer.finished:
            made = generator(torch.ones(3, 2))
            discriminator(made.detach()).mean().backward()
            optimizers[0].step()
            discriminator(made).mean().backward()
            optimizers[1].step()
            steps += 1
        return steps

    script = training(train)
    ready = learner.configure(local_steps=2)
    for number in (1, 2):
        learner.round(number, theirs=torch.zeros(ready.dimension))
    learner.finish()
    assert script.ended() == 4
