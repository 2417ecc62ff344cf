"""Trainers of Ignite and MONAI as peers, and the example with volumes."""

import runpy
from pathlib import Path

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader

from learner.imports import torchvision
from learner.job.reading import job_from_file
from tests.gossipd.test_trainers import beside, trained

pytestmark = [
    pytest.mark.filterwarnings("ignore"),  # of the libraries
    pytest.mark.xdist_group("monai"),  # it takes seconds to import
]
EXAMPLE = Path(__file__).parents[2] / "examples" / "segmentation" / "volumes"
BATCHES = [(torch.ones(2, 2), torch.ones(2, 1))] * 4


@pytest.fixture
def ignite():
    torchvision()
    return pytest.importorskip("ignite")


@pytest.fixture
def monai(ignite):
    return pytest.importorskip("monai")


@pytest.fixture
def handler(ignite):
    from gossipd.ignite import GossipHandler

    return GossipHandler


@pytest.fixture
def joint(learner, wait_for_learner):
    """The final weights of a run of six steps in which `train` takes part."""
    return lambda train, **run: beside(learner, lambda: (wait_for_learner(), train()), **run)[1]


@pytest.fixture
def plain(ignite):
    """An engine, its model and its optimizer."""
    model = nn.Linear(2, 1)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
    return ignite.engine.create_supervised_trainer(model, optimizer, nn.MSELoss()), model, optimizer


def saved(file):
    return torch.cat([tensor.flatten() for tensor in torch.load(file).values()])


@pytest.mark.parametrize("event", ["ITERATION_COMPLETED", "EPOCH_COMPLETED", "COMPLETED"])
@pytest.mark.parametrize(("epochs", "steps"), [(1, 4), (5, 6)], ids=["ends first", "is ended"])
def test_the_last_checkpoint_is_the_joint_model_even_if_its_handler_was_added_first(
    ignite, handler, plain, joint, folder, event, epochs, steps
):
    engine, model, optimizer = plain
    saver = ignite.handlers.Checkpoint({"model": model}, str(folder / "out"))
    engine.add_event_handler(ignite.engine.Events[event], saver)
    handler(model, optimizer).attach(engine)
    weights = joint(lambda: engine.run(BATCHES, max_epochs=epochs))
    assert engine.state.iteration == steps
    assert torch.equal(saved(saver.last_checkpoint), weights)


def test_after_an_early_stop_and_after_the_run_an_engine_has_the_joint_model(
    ignite, handler, plain, joint
):
    engine, model, optimizer = plain
    engine.add_event_handler(ignite.engine.Events.ITERATION_COMPLETED(once=3), engine.terminate)
    handler(model, optimizer).attach(engine)
    weights = joint(lambda: engine.run(BATCHES, max_epochs=5))
    assert torch.equal(trained(model), weights)
    engine.add_event_handler(ignite.engine.Events.STARTED, model.reset_parameters)
    assert engine.run(BATCHES).iteration == 3
    assert torch.equal(trained(model), weights)


def test_data_without_a_length(handler, plain, joint):
    engine, model, optimizer = plain
    handler(model, optimizer).attach(engine)
    assert torch.equal(joint(lambda: engine.run(iter(BATCHES))), trained(model))


def test_an_error_leaves_the_run_and_is_raised(handler, plain, learner, training, capsys):
    engine, model, optimizer = plain
    handler(model, optimizer).attach(engine)
    script = training(lambda: engine.run([(torch.ones(3), torch.ones(1))]))
    learner.configure()
    assert learner.round(1)[0].kind == "script"
    with pytest.raises(RuntimeError, match="shapes"):
        script.ended()
    assert "NOT the network's final one" in capsys.readouterr().err


def test_a_plain_engine_needs_its_model(handler, plain):
    handler().attach(engine := plain[0])
    with pytest.raises(TypeError, match=r"GossipHandler\(model, optimizer\)"):
        engine.run(BATCHES)


@pytest.mark.parametrize(
    ("first", "options", "halvings"),
    [
        (1, {}, [0, 0, 1, 1, 2, 2]),
        (3, {}, [2, 2]),
        (1, {"accumulation_steps": 2, "epoch_length": 3}, [0, 0, 1, 1, 2, 2]),
    ],
    ids=["founder", "late", "accumulation"],
)
def test_monais_schedule_follows_the_run(
    monai, handler, plain, joint, learner, capsys, first, options, halvings
):
    (_, model, optimizer), rates = plain, []
    optimizer.register_step_pre_hook(lambda *_: rates.append(optimizer.param_groups[0]["lr"]))
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 1, gamma=0.5)
    handlers = [handler(), monai.handlers.LrScheduleHandler(scheduler)]
    loader = DataLoader([{"image": torch.ones(2), "label": torch.ones(1)}] * 4, batch_size=2)
    trainer = monai.engines.SupervisedTrainer(
        "cpu", 3, loader, model, optimizer, nn.MSELoss(), train_handlers=handlers, **options
    )
    assert torch.equal(joint(trainer.run, first=first), trained(model))
    assert rates == pytest.approx([0.01 / 2**count for count in halvings])
    assert None not in learner.losses
    assert ("this trainer's" in capsys.readouterr().err) == (first > 1)


def test_the_example_saves_the_joint_model_with_two_added_lines(monai, joint, folder, capsys):
    lines = (EXAMPLE / "train.py").read_text().lower().splitlines()
    assert sum("gossip" in line for line in lines) == 2
    scans, script = (runpy.run_path(str(EXAMPLE / name)) for name in ("scans.py", "train.py"))
    assert job_from_file(EXAMPLE / "job.toml").training.min_peers == len(scans["HOSPITALS"])
    scans["write"](folder)
    weights = joint(lambda: script["train"]([folder / "dark"], folder / "net.pt", epochs=1, seed=0))
    assert torch.equal(saved(folder / "net.pt"), weights)
    assert "differ" not in capsys.readouterr().err
