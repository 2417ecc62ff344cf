"""Scaled steps equal those at a lower rate, and the script sees only its own rate."""

import pytest
import torch
from torch.nn.utils import parameters_to_vector

from tests.gossipd.script.test_correction import Corrected, linear, loss_of

pytestmark = pytest.mark.quick


def train(optimizer_type, rate, factor, *, with_closure=False):
    """Return the weights, the rates that the script has seen, and the optimizer's kind."""
    model = linear()
    groups = [{"params": [weight]} for weight in model.parameters()]
    optimizer = optimizer_type(groups, lr=rate, weight_decay=0.1)
    schedule = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)
    turn = Corrected(model, optimizer)
    turn.hook.step_factor = factor
    rates = []
    for _ in range(3):
        optimizer.zero_grad()
        if with_closure:
            optimizer.step(lambda: loss_of(model, 1).backward())
        else:
            loss_of(model, 1).backward()
            optimizer.step()
        rates.append(float(optimizer.param_groups[1]["lr"]))
        schedule.step()
    turn.mean()
    return parameters_to_vector(model.parameters()), rates, turn.hook.optimizer_kind


@pytest.mark.parametrize("with_closure", [False, True])
@pytest.mark.parametrize("number", [float, torch.tensor])
@pytest.mark.parametrize(
    ("optimizer", "kind"), [(torch.optim.SGD, "sgd"), (torch.optim.AdamW, "adaptive")]
)
def test_the_whole_step_is_scaled_and_the_schedule_stays(optimizer, kind, number, with_closure):
    weights, rates, reported = train(optimizer, number(0.1), 0.3, with_closure=with_closure)
    torch.testing.assert_close(weights, train(optimizer, number(0.03), 1.0)[0])
    assert (rates, reported) == (train(optimizer, number(0.1), 1.0)[1], kind)


def test_an_unknown_optimizer_keeps_its_steps():
    class FindsItsRate(torch.optim.SGD):
        pass

    weights, _, kind = train(FindsItsRate, 0.1, 0.3)
    assert weights.equal(train(FindsItsRate, 0.1, 1.0)[0])
    assert not kind


@pytest.mark.parametrize("is_sparse", [False, True])
def test_sgd_is_treated_like_adam_if_the_outer_momentum_misses_a_weight(is_sparse):
    model = torch.nn.Embedding(3, 2, sparse=is_sparse)
    not_exchanged = [] if is_sparse else list(linear().parameters())
    optimizer = torch.optim.SGD([model.weight, *not_exchanged], 0.1)
    turn = Corrected(model, optimizer)
    model(torch.tensor([1])).sum().backward()
    optimizer.step()
    turn.mean()
    assert turn.hook.optimizer_kind == "adaptive"


@pytest.mark.parametrize(("momentum", "first_move"), [(0.9, 0.5), (0.3, 0.25 / 0.7)])
def test_sgd_shares_the_factor_between_its_rate_and_its_momentum(momentum, first_move):
    model = linear()
    weight = next(model.parameters())
    optimizer = torch.optim.SGD(model.parameters(), 1.0, momentum)
    turn = Corrected(model, optimizer)
    turn.hook.begin_turn(None)
    turn.hook.step_factor = 0.25
    moves = []
    for _ in range(40):
        before = weight.detach().clone()
        weight.grad = torch.ones_like(weight)
        optimizer.step()
        moves.append((before - weight).mean().item())
    assert (moves[0], moves[-1]) == pytest.approx((first_move, 0.25 / (1 - momentum)), rel=1e-3)
    assert optimizer.param_groups[0]["momentum"] == momentum
