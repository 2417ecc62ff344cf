"""Training scripts in a job with secure aggregation."""

import numpy as np
import pytest
import torch
from torch import nn

import gossipd
from gossipd import flower
from learner.exchange.sums import masked_sum
from learner.exchange.sums.masked_sum import Update
from learner.exchange.sums.words import Words
from learner.protocol import sums
from learner.protocol.messages import (
    AwaitScript,
    Bootstrap,
    Export,
    Failed,
    Mix,
    RunLocal,
    SaveCheckpoint,
    Snapshot,
    TellScript,
)
from tests.gossipd.conftest import LearnerThread
from tests.gossipd.test_flower import Client, Unfitted


def joint_of(learner):
    return learner.ask(Snapshot())[1].clone()


def offer(learner, round):
    done, payload = learner.ask(RunLocal(round))
    assert (isinstance(done, Failed), payload) == (False, None), done
    return learner.ask(sums.OfferSum(round))[0]


def words_of(learner):
    count = len(joint_of(learner))
    return Words(count, tensors=(count,))  # all tensors are small, and so share one unit


def mask(learner, round, offered, names=("b", "c"), change=0.0):
    """Mask for a group with other members, whose updates are `change` everywhere."""
    joint = joint_of(learner).numpy()
    others = [Update(joint + np.float32(change), joint, words_of(learner)) for _ in names]
    group = [sums.Term("a", offered.key, 1, offered.exponents, offered.tensor_exponents)]
    group += [other.term(name) for other, name in zip(others, names, strict=True)]
    return *learner.ask(sums.Mask(round, "run", tuple(group))), others, group


def add_up(learner, round, offered, change=0.0):
    reply, payload, others, group = mask(learner, round, offered, change=change)
    assert reply == sums.Masked()
    context = masked_sum.context_of("run", round, offered.digest)
    shares = [payload.numpy().view(np.uint8).reshape(3, -1)]
    shares += [other.mask(group, context) for other in others]
    words = words_of(learner)
    slices = [masked_sum.add_shares([one[at] for one in shares], at, words) for at in (1, 2)]
    learner.ask(sums.AddShares(round), b"".join(one[0].tobytes() for one in shares[1:]))
    assert learner.ask(sums.OpenSum(round), b"".join(map(bytes, slices)))[0] == sums.SumOpened()
    assert not isinstance(learner.ask(Mix.of_whole(round, 1.0, ()))[0], Failed)


def two_layers():
    model = nn.Sequential(nn.Linear(1, 1, bias=False), nn.Linear(1, 1, bias=False))
    for weight in model.parameters():
        nn.init.constant_(weight, 10.0)
    return model


def loop(model, optimizer, before_step=lambda step: None, **options):
    """A script whose gradients are all 1."""
    peer, step = gossipd.attach(model, optimizer, **options), 0
    while not peer.finished:
        before_step(step := step + 1)
        optimizer.zero_grad()
        sum(weight.sum() for weight in model.parameters()).backward()
        optimizer.step()
    return peer


def test_a_script_gets_the_joint_model_and_others_never_get_its_own(learner, script):
    running = script()
    learner.configure(secure=True)
    offered = offer(learner, 1)
    assert (offered.counts, offered.repeats) == (True, "")
    assert joint_of(learner).tolist() == [10.0] * 4
    add_up(learner, 1, offered, change=4.0)
    assert joint_of(learner).tolist() == [12.0] * 4  # 10 + (−2 + 4 + 4) / 3
    offer(learner, 2)
    learner.finish()  # in the middle of the sum
    assert running.ended().model["w"].tolist() == [12.0] * 4


def test_a_discarded_turn_leaves_neither_weights_nor_momentum(learner, training):
    model, seen = two_layers(), []
    optimizer = torch.optim.SGD(model.parameters(), lr=1.0, momentum=0.5)
    running = training(
        lambda: loop(model, optimizer, lambda _: seen.append(model[0].weight.item()))
    )
    learner.configure(secure=True)
    offer(learner, 1)
    learner.ask(Mix.of_whole(1, 1.0, (), counts=False))
    offer(learner, 1)
    learner.finish()
    running.ended()
    assert seen == [10.0, 9.0, 10.0, 9.0]


def test_a_script_that_replaces_another_does_not_repeat_its_update_for_other_members(
    learner, script
):
    first = script(steps=2)
    learner.configure(secure=True)
    assert mask(learner, 1, offer(learner, 1), names=("b", "c", "d"))[0] == sums.Masked()
    learner.ask(Mix.of_whole(1, 1.0, (), counts=False))
    assert learner.ask(RunLocal(1))[0].kind == "script"
    first.ended()
    second = script({"w": torch.full((4,), 77.0)}, has_trained=True)  # its weights are replaced
    learner.ask(AwaitScript())
    assert joint_of(learner).tolist() == [10.0] * 4
    reply, payload, _, _ = mask(learner, 1, offer(learner, 1))
    assert ("nearly the same update" in reply.problem, payload) == (True, None)
    learner.finish()
    assert second.ended().model["w"].tolist() == [10.0] * 4


@pytest.mark.parametrize(
    ("told", "repeats"),
    [
        ({"samples": 64, "batch_size": 32}, True),
        ({"samples": 640, "batch_size": 32}, False),
        ({"batch_size": 32}, False),
    ],
)
def test_a_script_that_tells_of_whole_epochs_would_repeat(learner, script, told, repeats):
    running = script(**told)
    learner.configure(secure=True)
    assert bool(offer(learner, 1).repeats) == repeats
    learner.finish()
    running.ended()


def test_an_ended_script_adds_zeros_and_does_not_count(learner, script):
    running = script(steps=1, ends=True)
    learner.configure(secure=True)
    add_up(learner, 1, last := offer(learner, 1), change=2.0)
    running.ended()
    add_up(learner, 2, after := offer(learner, 2), change=3.0)
    assert (last.counts, after.counts) == (True, False)
    assert joint_of(learner).tolist() == [13.0] * 4


def test_the_joint_model_keeps_its_bits_beside_a_script_in_bfloat16(learner, script):
    running = script({"w": torch.full((4,), 10.0, dtype=torch.bfloat16)})
    learner.configure(secure=True)
    add_up(learner, 1, offer(learner, 1), change=0.001)
    joint, digest = joint_of(learner), learner.ask(sums.DescribeJoint())[0].digest
    assert not torch.equal(joint, joint.bfloat16().float())
    assert offer(learner, 2).digest == digest
    learner.ask(SaveCheckpoint(evaluates=True))
    learner.ask(Mix.of_whole(2, 1.0, (), counts=False))
    assert torch.equal(joint_of(learner), joint)
    learner.finish()
    assert torch.equal(running.ended().model["w"], joint.bfloat16())


def test_figures_of_a_checkpoint_during_the_sum_are_those_of_the_joint_model(learner, script):
    weights = {"w": torch.full((4,), 10.0)}
    running = script(weights, evaluate=lambda: {"loss": float(weights["w"][0])})
    learner.configure(secure=True)
    offered = offer(learner, 1)
    saved, _ = learner.ask(SaveCheckpoint(evaluates=True))
    assert saved.figures["figures"] == {"loss": 10.0}
    add_up(learner, 1, offered, change=4.0)
    learner.finish()
    assert running.ended().model["w"].tolist() == [12.0] * 4


@pytest.mark.parametrize("sign", ["gradients", "momentum", "told"])
def test_trained_weights_stay_with_their_script_until_the_joint_model_replaces_them(
    learner, training, sign
):
    model, seen = two_layers(), []

    def train():
        optimizer = torch.optim.SGD(model.parameters(), lr=1.0, momentum=0.5 * (sign == "momentum"))
        model(torch.ones(1)).backward()
        optimizer.step()
        if sign != "gradients":
            optimizer.zero_grad()
        look = lambda _: seen.append(model[0].weight.item())  # noqa: E731
        loop(model, optimizer, look, has_trained=sign == "told")

    running = training(train)
    assert learner.configure(secure=True).awaits_weights
    for command in (Snapshot(), SaveCheckpoint(), Export("")):
        assert "has not got the run's model" in str(learner.ask(command)[0].message)
    learner.ask(Bootstrap(0, (1.0,)), torch.tensor([3.0, 4.0]).numpy().tobytes())
    offer(learner, 1)
    learner.finish()
    running.ended()
    assert seen[0] == 3.0
    assert [weight.item() for weight in model.parameters()] == [3.0, 4.0]


def test_a_script_that_gets_no_joint_model_keeps_its_weights(learner, script):
    running = script({"w": torch.full((4,), 77.0)}, has_trained=True)
    learner.configure(secure=True)
    learner.ask(TellScript("say", "a message"))
    learner.finish()
    assert running.ended().model["w"].tolist() == [77.0] * 4
    assert not running.peer.is_joint


def test_a_client_of_flower_gives_no_weights_of_a_fit(learner, training):
    running = training(lambda: flower.run(Unfitted()))
    assert learner.configure(secure=True).awaits_weights
    learner.finish()
    running.ended()


def test_a_client_of_flower_fits_whole_epochs(learner, training):
    running = training(lambda: flower.run(Client()))
    learner.configure(secure=True)
    offered = offer(learner, 1)
    assert "draws 30 of this site's 30 records" in offered.repeats
    add_up(learner, 1, offered, change=2.0)
    learner.finish()
    assert running.ended()[0].tolist() == [11.0] * 4


def test_unfrozen_layers_join_without_their_own_steps(learner, training, folder):
    model = two_layers()
    model[0].requires_grad_(False)
    optimizer = torch.optim.SGD(model.parameters(), lr=1.0)
    running = training(lambda: loop(model, optimizer, lambda _: model[0].requires_grad_(True)))
    learner.configure(secure=True)
    assert learner.ask(RunLocal(1))[0].kind == "script"  # it has left after its first step
    assert learner.ask(AwaitScript())[0].kind == "anew"
    following = LearnerThread(folder)
    assert following.configure(secure=True, resume=True).dimension == 2
    learner.close()
    assert joint_of(following).tolist() == [10.0, 10.0]
    following.ask(AwaitScript())
    add_up(following, 1, offer(following, 1), change=4.0)
    following.finish()
    running.ended()
    following.close()
    assert [weight.item() for weight in model.parameters()] == [12.0, 12.0]


def test_layers_that_were_trained_without_an_optimizer_cannot_join(learner, script):
    model = two_layers()
    model[0].requires_grad_(False)
    running = script(model, after=lambda peer, changed: model[0].requires_grad_(True))
    learner.configure(secure=True)
    add_up(learner, 1, offer(learner, 1))
    joint = joint_of(learner)
    assert learner.ask(RunLocal(2))[0].kind == "script"
    assert "may have seen this owner's records" in running.ended().peer.reason
    assert torch.equal(joint_of(learner), joint)
