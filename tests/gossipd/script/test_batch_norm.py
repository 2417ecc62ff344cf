"""A script's BatchNorm trains with fixed statistics in the second half of a run."""

import copy
import math
import pickle

import pytest
import torch
from torch import nn
from torch.optim.swa_utils import update_bn

import gossipd
from gossipd.script.optimization import batch_norm
from gossipd.script.optimization.batch_norm import MAX_RATIO, GradientLimit, Offset
from gossipd.script.turns.joint_statistics import _total_norm
from learner.imports import torchvision
from learner.job.settings import Training
from learner.protocol.messages import Contribution, Evaluate, Mix, RunLocal

ROUNDS = 4
STEPS = 3
OWN_THEN_FIXED = [True] * 6 + [False] * 6  # for each step, whether the statistics have moved


def run(learner, training, train, *, fixed_from=(3,) * ROUNDS, first=1):
    """Return the script's result, and whether the learner has reported a layer in each round."""
    learner.limit_s = 120.0
    script = training(train)
    learner.configure(rounds=ROUNDS, local_steps=STEPS, guard=False)
    reported = []
    for round in range(first, ROUNDS + 1):
        done, _ = learner.ask(RunLocal(round, fixed_from=fixed_from[round - 1]))
        reported.append(done.has_batch_norm)
        learner.ask(Mix(round, Contribution("me", 1.0), ()))
        learner.ask(Evaluate())
    learner.finish()
    script.join(120.0)
    return script.ended(), reported


def script_of(layer, shape, *, wrap=lambda model: model, before_step=lambda: None, **options):
    """Return a script whose result says for each step whether it has moved the statistics."""
    model = nn.Sequential(layer, nn.Flatten(), nn.Linear(math.prod(shape), 1))

    def train():
        optimizer = torch.optim.SGD(model.parameters(), 0.01)
        forward = wrap(model)
        peer = gossipd.attach(model, optimizer, evaluate=dict, **options)
        has_moved = []
        while not peer.finished:
            model.eval().train()
            before_step()
            before = layer.running_mean.clone()
            forward(torch.randn(5, *shape)).square().mean().backward()
            has_moved.append(not layer.running_mean.equal(before))
            optimizer.step()
            optimizer.zero_grad()
        return has_moved

    return train


@pytest.mark.parametrize(
    ("kind", "shape"),
    [
        (nn.BatchNorm1d, (2,)),
        (nn.BatchNorm2d, (2, 3, 3)),
        (nn.BatchNorm3d, (2, 2, 2, 2)),
        (nn.SyncBatchNorm, (2, 3)),
    ],
)
def test_train_does_not_undo_the_change(learner, training, capsys, kind, shape):
    layer = kind(2)
    assert run(learner, training, script_of(layer, shape)) == (OWN_THEN_FIXED, [True] * ROUNDS)
    assert capsys.readouterr().err.count("from round 3 on, BatchNorm") == 1
    assert layer.training
    assert layer.eval().train().training


def test_a_layer_of_timm_is_fixed(learner, training):
    torchvision()
    layer = pytest.importorskip("timm.layers").BatchNormAct2d(2)
    assert run(learner, training, script_of(layer, (2, 3, 3)))[0] == OWN_THEN_FIXED


def test_a_compiled_model_changes_over(learner, training):
    def compiled(model):
        return torch.compile(model, backend="aot_eager", fullgraph=True)

    script = script_of(nn.BatchNorm1d(2), (2,), wrap=compiled)
    assert run(learner, training, script)[0] == OWN_THEN_FIXED


@pytest.mark.filterwarnings("ignore")
def test_lightning_keeps_it_over_its_validations(learner, training):
    torchvision()
    lightning = pytest.importorskip("lightning")
    from gossipd.lightning import GossipCallback

    modes = []

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.norm = nn.BatchNorm1d(2)

        def training_step(self, batch):
            modes.append(self.norm.training)
            return self.norm(batch)[0].sum()

        def validation_step(self, batch):
            self.log("val_loss", self.norm(batch).sum())

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.01)

    def train():
        loader = torch.utils.data.DataLoader(torch.randn(8, 2), 4)
        quiet = {"logger": False, "enable_checkpointing": False, "enable_progress_bar": False}
        trainer = lightning.Trainer(max_epochs=6, callbacks=[GossipCallback()], **quiet)
        module = Module()
        trainer.fit(module, loader, loader)
        return module.norm.training

    assert run(learner, training, train)[0]
    assert modes == OWN_THEN_FIXED


def test_a_late_script_takes_no_step_with_its_own_statistics(learner, training):
    layer = nn.BatchNorm1d(2).eval()
    assert run(learner, training, script_of(layer, (2,)), first=3)[0] == [False] * 6


def test_a_run_that_gets_more_rounds_has_a_later_middle(learner, training):
    script = script_of(nn.BatchNorm1d(2), (2,))
    has_moved, _ = run(learner, training, script, fixed_from=(2, 2, 4, 4))
    assert has_moved == [True] * 3 + [False] * 3 + [True] * 3 + [False] * 3


def test_a_personal_layer_keeps_its_own_statistics(learner, training):
    layer = nn.BatchNorm1d(2)
    script = script_of(layer, (2,), personal=[layer])
    assert run(learner, training, script) == ([True] * 12, [0] * ROUNDS)


def test_a_script_that_holds_its_layer_still_is_left_alone(learner, training, monkeypatch):
    monkeypatch.delattr(GradientLimit, "factor")
    layer = nn.BatchNorm1d(2)
    script = script_of(layer, (2,), before_step=layer.eval)
    assert run(learner, training, script) == ([False] * 12, [0] * ROUNDS)
    assert not layer.training


def test_a_layer_that_was_frozen_once_stays_so_over_evaluations(learner, training):
    def train():
        model = nn.Sequential(nn.Linear(2, 2), nn.BatchNorm1d(2).eval())
        optimizer = torch.optim.SGD(model.parameters(), 0.01)
        peer = gossipd.attach(model, optimizer, evaluate=dict)
        while not peer.finished:
            model(torch.randn(5, 2)).sum().backward()
            optimizer.step()
        return model[1].training

    assert run(learner, training, train) == (False, [0] * ROUNDS)


def test_a_script_that_ends_before_the_change_is_told(learner, training, capsys):
    def train():
        layer = nn.BatchNorm1d(2)
        optimizer = torch.optim.SGD(layer.parameters(), 0.01)
        peer = gossipd.attach(layer, optimizer)
        layer(torch.randn(5, 2)).square().sum().backward()
        optimizer.step()
        peer.wait()

    run(learner, training, train)
    assert "ends before round 3" in capsys.readouterr().err


@pytest.mark.parametrize("gives_optimizer", [True, False])
def test_gradients_stay_near_their_norm_before_the_change(learner, training, gives_optimizer):
    def train():
        layer = nn.BatchNorm1d(1)
        optimizer = torch.optim.SGD(layer.parameters(), 1e-4)
        peer = gossipd.attach(layer, optimizer if gives_optimizer else None)
        lengths = []
        for size in [9.0] * 3 + [2.0] * 3 + [1.0] * 2 + [4.0] + [2.0] * 3:
            layer.bias.grad = torch.tensor([size])
            optimizer.step()
            lengths.append(float(layer.bias.grad))
            peer.step(loss=1.0)
        return lengths

    script = training(train)
    learner.configure(rounds=ROUNDS, local_steps=STEPS)
    for round in range(1, ROUNDS + 1):
        learner.ask(RunLocal(round, fixed_from=3))
        learner.ask(Mix(round, Contribution("me", 1.0), ()))
    learner.finish()
    script.join(60)
    limit = MAX_RATIO * 2 ** (3 / 5)
    assert script.ended()[:9] == pytest.approx([9.0] * 3 + [2.0] * 3 + [1.0] * 2 + [limit])


def test_the_limit_skips_steps_without_a_norm_and_follows_a_lasting_rise():
    limit = GradientLimit()

    def limited(norm):
        return norm * float(limit.factor(torch.tensor(norm), limits=True))

    assert [limited(norm) for norm in (math.inf, 0.0, 2.0)] == [math.inf, 0.0, 2.0]
    assert math.isnan(limited(math.nan))
    assert limited(100.0) == pytest.approx(2 * MAX_RATIO)
    assert [limited(20.0) for _ in range(300)][-1] == pytest.approx(20.0)


def test_copies_are_plain_and_statistics_can_be_estimated_anew():
    layer = nn.BatchNorm1d(2)
    batch_norm.fix([layer])
    assert copy.deepcopy(layer).train().training
    assert pickle.loads(pickle.dumps(layer)).train().training
    update_bn([torch.full((4, 2), 7.0)], nn.Sequential(layer))
    assert layer.running_mean.tolist() == [7.0, 7.0]


@pytest.mark.parametrize(
    ("settings", "fixed_from"),
    [
        ({"rounds": 1}, 0),
        ({"rounds": 2}, 2),
        ({"rounds": 5}, 4),
        ({"rounds": 100}, 51),
        ({"rounds": 100, "patience": 10}, 51),
        ({"rounds": 10**6, "patience": 10}, 101),
        ({"rounds": 100, "batch_norm": "local"}, 0),
    ],
)
def test_the_round_of_the_change(settings, fixed_from):
    assert Training(**settings).earliest_fixed == fixed_from


@pytest.mark.parametrize(
    ("offset_rounds", "fixed_from"),
    [([], 0), ([0, 0], 0), ([0, 9], 51), ([70, 60, 0], 61), ([75], 76), ([76], 0)],
)
def test_the_first_owner_that_differs_decides(offset_rounds, fixed_from):
    assert Training(rounds=100).fixed_from(offset_rounds) == fixed_from
    assert Training(rounds=100, batch_norm="local").fixed_from(offset_rounds) == 0


@pytest.mark.parametrize(("spread", "found_after"), [(0.0, None), (0.2, None), (2.0, 8), (9.0, 5)])
def test_an_offset_is_a_lasting_direction(spread, found_after):
    """The noise is correlated from one exchange to the next, as a streamed one is. Only the
    first of many tensors has the offset."""
    random = torch.Generator().manual_seed(0)
    lasting = spread * torch.randn(2000, generator=random) * (torch.arange(2000) < 20)
    noise = torch.randn(101, 2000, generator=random)
    offset = Offset()
    found = []
    for moves in lasting + noise[1:] + 0.4 * noise[:-1]:
        offset.add(moves)
        offset.add(torch.zeros(2000))  # an exchange of other tensors
        found.append(offset.is_lasting([20] * 100))
    assert (found.index(True) + 1 if any(found) else None) == found_after


def test_the_norm_covers_sharded_and_plain_gradients():
    from torch.distributed.device_mesh import init_device_mesh
    from torch.distributed.tensor import Shard, distribute_tensor

    store = torch.distributed.HashStore()
    torch.distributed.init_process_group("gloo", store=store, rank=0, world_size=1)
    try:
        sharded = distribute_tensor(torch.tensor([3.0]), init_device_mesh("cpu", (1,)), [Shard(0)])
        assert _total_norm([sharded, torch.tensor([4.0])]) == 5
    finally:
        torch.distributed.destroy_process_group()
