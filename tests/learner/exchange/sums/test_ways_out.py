"""With secure aggregation, a learner gives the joint model or nothing."""

import dataclasses
from pathlib import Path

import pytest
import safetensors.torch
import torch

from learner import learner as dispatcher
from learner.data.batches import SecretBatches
from learner.exchange.sums.values import JointValues
from learner.model import checkpoint, fragments
from learner.protocol import messages, sums
from learner.session import pauses
from tests.learner.exchange.sums.members import add_up, ordinary, run_round, secure_job
from tests.learner.exchange.sums.test_sum_rounds import ALGORITHMS, NORMED

PERSONAL = {"name": "mlp", "personal": ["head"]}


def saved(member):
    path = Path(member.ask(messages.SaveCheckpoint(evaluates=True)).path)
    return checkpoint.load_newest(path.parent)[0].tensors


def earlier(member, whole=False):
    folder = Path(member.ask(messages.SaveCheckpoint()).path).parent
    return ((str(folder), member.trainer.layout.digest, whole),)


@pytest.mark.parametrize("name", ALGORITHMS)
def test_at_every_moment_of_a_round_all_ways_give_the_joint_model(
    members, name, monkeypatch, tmp_path
):
    group = members(secure_job(algorithm={"name": name}, model=NORMED, optimizer={"momentum": 0.9}))
    run_round(group, 1)
    member, joint, looked = group[0], group[0].x, []
    digest, between = member.digest(), saved(member)

    def look(_=None):
        own, file = member.x, tmp_path / "model.safetensors"
        assert torch.equal(member.snapshot(), joint)
        assert torch.equal(member.snapshot(1), joint)
        assert member.digest() == digest
        member.ask(messages.Export(str(file)))
        assert torch.equal(member.trainer.layout.gather(safetensors.torch.load_file(file)), joint)
        weights = {key: one for key, one in saved(member).items() if one.is_floating_point()}
        torch.testing.assert_close(weights, {key: between[key] for key in weights}, atol=0, rtol=0)
        assert torch.equal(member.x, own)
        looked.append(torch.equal(own, joint))

    monkeypatch.setattr(pauses, "PAUSE_EVERY_S", -1.0)
    member.learner.pause = look
    terms = [one.train(2) for one in group]
    look()
    assert looked == [True, False, False]
    mean = torch.stack([one.learner._session._exchange._round.message[0] for one in group]).mean(0)
    add_up(group, 2, terms)
    torch.testing.assert_close(member.x, mean)


def test_a_command_that_is_added_later_sees_the_joint_model(members, monkeypatch):
    @dataclasses.dataclass
    class Later:
        pass

    (member,) = members(secure_job(), 1)
    joint = member.x
    member.train(1)
    monkeypatch.setitem(dispatcher.COMMANDS, Later, lambda *_: (member.x, b""))
    assert torch.equal(member.learner.answer(Later(), bytearray())[0], joint)
    assert not torch.equal(member.x, joint)


def test_only_the_evaluation_before_the_mixing_is_of_the_own_model(members):
    (member,) = members(secure_job(), 1)
    joint = member.ask(messages.Evaluate()).test_loss
    member.train(1)
    assert member.ask(messages.Evaluate(is_brief=True)).test_loss != joint
    assert member.ask(messages.Evaluate()).test_loss == joint


def test_merges_pairs_imports_and_influence_give_nothing(members):
    group = members(secure_job())
    run_round(group, 1)
    assert group[0].ask(messages.Judge()) == messages.Judged()
    group[0].train(2)
    for command in (
        messages.OfferMerge(1),
        messages.Merge(1, 1.0, (), ()),
        messages.Meet(),
        messages.RunAhead(),
        messages.Import("model.safetensors"),
        messages.Snapshot(sent=True),
    ):
        reply, sent = group[0].call(command)
        assert (reply.kind, sent) == ("job", b"")
    assert group[0].ask(sums.OfferSum(2)).counts


@pytest.mark.parametrize("name", ALGORITHMS)
def test_personal_layers_stay_at_home_and_in_the_owners_checkpoints(members, name):
    group = members(secure_job(model=PERSONAL, algorithm={"name": name}))
    run_round(group, 1)
    member, own, at_home = group[0], group[0].x, group[0].trainer.layout.personal
    assert len({one.digest() for one in group}) == 1
    assert torch.equal(member.snapshot(1), group[1].snapshot(1))
    assert len(member.snapshot(1)) == member.algorithm.fragments.values < len(own)
    assert not torch.equal(*(fragments.take(one.x[None], at_home) for one in group[:2]))
    member.train(2)
    member.ask(messages.SaveCheckpoint())
    assert torch.equal(member.restarted().x, own)
    member.discard(2)
    assert torch.equal(member.x, own)


@pytest.mark.parametrize("whole", [False, True])
def test_a_run_continues_from_a_joint_model_only(members, whole):
    job = secure_job()
    (plain,), group = members(ordinary(job), 1, run="plain"), members(job, run="secure")
    initial = plain.x
    plain.ask(messages.RunLocal(1))
    plain.ask(messages.Mix.of_whole(1, 1.0, ()))
    run_round(group, 1)
    joint = group[0].x
    group[0].train(2)
    own, secure = earlier(plain, whole), earlier(group[0], whole)
    (refusing,) = members(job, 1, run="a", resume=True, earlier=own)
    assert (refusing.ready.continues, refusing.ready.trained) == ("", 0)
    assert torch.equal(refusing.x, initial)
    for run, later in (("b", job), ("c", ordinary(job))):
        runs = secure if later is not job else own + secure
        (member,) = members(later, 1, run=run, resume=True, earlier=runs)
        assert member.ready.continues == "secure"
        assert torch.equal(member.x, joint)


def test_personal_layers_of_an_earlier_run_do_not_become_joint_ones(members):
    group = members(secure_job(model=PERSONAL))
    run_round(group, 1)
    runs = earlier(group[0])
    (shared,) = members(secure_job(model={"name": "mlp"}), 1, run="a", resume=True, earlier=runs)
    (personal,) = members(secure_job(model=PERSONAL), 1, run="b", resume=True, earlier=runs)
    assert (shared.ready.continues, personal.ready.continues) == ("", "run")


def test_rounding_makes_no_variance_negative(members):
    (member,) = members(secure_job(model=NORMED), 1)
    joint = torch.full_like(member.x, -1e-4)
    JointValues(member.algorithm).mend(joint)
    layout = member.trainer.layout
    pairs = zip(layout.names, layout.parts(joint), strict=True)
    assert [name for name, part in pairs if not part.any()] == ["2.running_var"]


def test_secret_batches_take_each_record_once_and_can_be_read_ahead():
    batches = SecretBatches(10, 4, torch.rand)
    first = next(batches)
    twin = batches.copy()
    ahead = [next(twin).tolist() for _ in range(8)]
    assert [next(batches).tolist() for _ in range(8)] == ahead
    assert sorted([*first.tolist(), *ahead[0], *ahead[1]]) == list(range(10))
    assert batches.state().keys() == {"epoch"}
