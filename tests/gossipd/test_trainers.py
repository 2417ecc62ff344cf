"""Other people's trainers as peers: Hugging Face, Lightning, accelerate and PEFT, with tiny models
that are made here. `make test-all` installs the libraries."""

import os
import subprocess
import sys
import threading
from ast import literal_eval
from pathlib import Path

import pytest
import torch

import gossipd
from gossipd.script.runs.run_length import JobFitter
from gossipd.trainers.evaluation import of_lightning
from gossipd.trainers.run import tell_of_best
from learner.imports import torchvision
from learner.protocol.messages import ChooseCandidate, Evaluate, KeepCandidate, Snapshot

pytestmark = [
    # What the libraries warn about is not ours to change.
    pytest.mark.filterwarnings("ignore"),
]
LIMIT_S = 60.0


@pytest.fixture(autouse=True)
def _libraries():
    """They import torchvision, which may not fit the installed torch."""
    torchvision()


def beside(learner, train, *, rounds=3, first=1, evaluates=False, **training):
    """The result of `train()` in a thread, while the learner runs its rounds from the `first` with
    a neighbour whose weights are all zero; and the learner's final weights."""
    results = []

    def run():
        try:
            results.append(train())
        except BaseException as error:
            results.append(error)
            raise

    learner.limit_s = LIMIT_S  # the libraries take long to import
    learner.losses = []
    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    ready = learner.configure(rounds=rounds, **training)
    for number in range(first, rounds + 1):
        done, _ = learner.round(number, theirs=torch.zeros(ready.dimension))
        learner.losses.append(done.loss)
        if evaluates:
            learner.ask(Evaluate())
    learner.finish()
    thread.join(LIMIT_S)
    assert not thread.is_alive()
    return results[0], learner.ask(Snapshot())[1]


def trained(model):
    return torch.cat([p.detach().flatten() for p in model.parameters() if p.requires_grad])


def language_model():
    transformers = pytest.importorskip("transformers")
    config = transformers.GPT2Config(vocab_size=16, n_positions=8, n_embd=8, n_layer=1, n_head=1)
    return transformers.GPT2LMHeadModel(config)


def sentences():
    return [{"input_ids": torch.arange(8), "labels": torch.arange(8)} for _ in range(12)]


def test_hugging_face_trainer(learner, folder, wait_for_learner):
    """Each turn's loss is that of its steps, although the Trainer is told to log seldom. If the job
    is finished already, no step changes the model."""
    transformers = pytest.importorskip("transformers")
    from gossipd.transformers import GossipCallback

    callback, losses = GossipCallback(), []
    arguments = transformers.TrainingArguments(
        output_dir=str(folder / "out"), max_steps=1000, per_device_train_batch_size=2, use_cpu=True,
        report_to=[], save_strategy="no", logging_steps=500, disable_tqdm=True,
        gradient_accumulation_steps=2,
    )  # fmt: skip

    class Trainer(transformers.Trainer):
        def training_step(self, *args, **kwargs):
            losses.append(super().training_step(*args, **kwargs))
            return losses[-1]

    def train():
        wait_for_learner()
        model = language_model()
        trainer = Trainer(model, arguments, train_dataset=sentences(), callbacks=[callback])
        return trainer.train().global_step, trained(model)

    (steps, found), weights = beside(learner, train)
    assert (steps, callback.peer.round) == (6, 3)
    assert torch.equal(found, weights)
    of_steps = torch.stack(losses).view(3, 2, 2).sum(2).mean(1)
    assert learner.losses == pytest.approx(of_steps.tolist(), rel=1e-5)
    _, found = train()
    assert torch.equal(found, weights)


def test_hugging_face_trainer_reports_each_loss_while_the_guard_needs_it(
    learner, folder, wait_for_learner
):
    def train():
        wait_for_learner()
        trainer, rates = hugging_face(folder, max_steps=16, optim="sgd", max_grad_norm=0)
        compute_loss = trainer.compute_loss

        def with_accident(*arguments, **options):
            error = (trainer.model.transformer.ln_f.bias - 99999).square().mean()
            return compute_loss(*arguments, **options) + error * (len(rates) == 4)

        trainer.compute_loss = with_accident
        return trainer.train().global_step, trained(trainer.model)

    (steps, found), weights = beside(learner, train, rounds=8)
    assert steps == 16
    assert learner.losses[2] is None
    assert torch.equal(found, weights)
    assert weights.abs().max() < 1


def hugging_face(folder, *, callbacks=(), records=12, options=None, **arguments):
    """A Trainer with the callback, and the learning rates of its steps."""
    transformers = pytest.importorskip("transformers")
    from gossipd.transformers import GossipCallback

    class Rates(transformers.TrainerCallback):
        def on_pre_optimizer_step(self, args, state, control, optimizer, **context):
            rates.append(optimizer.param_groups[0]["lr"] / args.learning_rate)

    usual = {"per_device_train_batch_size": 2, "use_cpu": True, "report_to": []}
    usual |= {"save_strategy": "no", "disable_tqdm": True, "learning_rate": 0.01}
    rates = []
    trainer = transformers.Trainer(
        language_model(),
        transformers.TrainingArguments(str(folder / "out"), **usual | arguments),
        train_dataset=sentences()[:records],
        eval_dataset=sentences()[:2],
        callbacks=[GossipCallback(**options or {}), Rates(), *callbacks],
    )
    return trainer, rates


def saved(path):
    model = pytest.importorskip("transformers").GPT2LMHeadModel.from_pretrained(path)
    return trained(model)


@pytest.mark.parametrize(
    ("own", "first", "expected"),
    [
        ({"max_steps": 6}, 1, [0, 0.5, 1, 0.75, 0.5, 0.25]),
        ({"max_steps": 6}, 3, [0.5, 0.25]),
        ({"num_train_epochs": 10}, 1, [0, 0.5, 1, 0.75, 0.5, 0.25]),
        ({"num_train_epochs": 1, "gradient_accumulation_steps": 2}, 1, [0, 0.5, 1]),
    ],
    ids=["founder", "late", "more data", "less data"],
)
def test_a_trainer_follows_the_run_and_saves_its_model(
    learner, folder, wait_for_learner, capsys, own, first, expected
):
    trainer, rates = hugging_face(folder, warmup_steps=2, save_strategy="steps", **own)
    _, weights = beside(learner, lambda: (wait_for_learner(), trainer.train()), first=first)
    assert rates == pytest.approx(expected)
    assert torch.equal(trained(trainer.model), weights)
    assert torch.equal(saved(folder / "out" / f"checkpoint-{len(rates)}"), weights)
    waits = "end after 3 of the run's 6 remaining ones. It then waits" in capsys.readouterr().err
    assert waits == (len(expected) == 3)


def test_neither_early_stopping_nor_the_best_checkpoint_replace_the_joint_model(
    learner, folder, wait_for_learner, capsys, monkeypatch
):
    stopping = pytest.importorskip("transformers").EarlyStoppingCallback(1, 100.0)
    each_step = {"eval_strategy": "steps", "save_strategy": "steps", "eval_steps": 1}
    each_step |= {"save_steps": 1, "load_best_model_at_end": True, "max_steps": 6}
    trainer, rates = hugging_face(folder, callbacks=[stopping], **each_step)
    _, weights = beside(learner, lambda: (wait_for_learner(), trainer.train()))
    assert len(rates) == 2
    assert torch.equal(trained(trainer.model), weights)
    assert trainer.args.load_best_model_at_end
    assert "load_best_model_at_end is not applied" in capsys.readouterr().err

    monkeypatch.setenv("GOSSIPD_ALONE", "1")
    alone, rates = hugging_face(folder / "alone", greater_is_better=True, **each_step)
    alone.train()
    assert rates == pytest.approx([1 - step / 6 for step in range(6)])
    assert alone.state.best_global_step < 6
    assert torch.equal(trained(alone.model), saved(alone.state.best_model_checkpoint))


def test_a_resumed_trainer_goes_on_where_the_run_is(
    learner, folder, wait_for_learner, capsys, monkeypatch
):
    monkeypatch.setenv("GOSSIPD_ALONE", "1")
    hugging_face(folder, max_steps=6, save_strategy="steps", save_steps=1)[0].train()
    monkeypatch.delenv("GOSSIPD_ALONE")
    trainer, rates = hugging_face(folder, max_steps=6)
    checkpoint = str(folder / "out" / "checkpoint-1")
    _, weights = beside(learner, lambda: (wait_for_learner(), trainer.train(checkpoint)), first=3)
    assert rates == pytest.approx([2 / 6, 1 / 6])
    assert torch.equal(trained(trainer.model), weights)
    assert "resumed at step 1: the weights and the schedule" in capsys.readouterr().err


def test_a_trainer_says_that_its_checkpoint_is_at_its_end(
    learner, folder, wait_for_learner, capsys, monkeypatch
):
    monkeypatch.setenv("GOSSIPD_ALONE", "1")
    hugging_face(folder, max_steps=2, save_strategy="steps")[0].train()
    monkeypatch.delenv("GOSSIPD_ALONE")
    trainer, _ = hugging_face(folder, max_steps=2)
    beside(learner, lambda: (wait_for_learner(), trainer.train(resume_from_checkpoint=True)))
    err = capsys.readouterr().err
    assert "the checkpoint is at step 2, the end of this trainer's steps" in err
    assert "max_steps=" not in err


# A round has two steps, so the model is joint after each even step.
VERDICTS = [(3, "is NOT known to be a joint model"), (4, "has the joint model of that step")]


@pytest.mark.parametrize(("best_step", "verdict"), VERDICTS)
def test_hugging_face_says_whether_its_best_checkpoint_is_joint(
    learner, folder, wait_for_learner, capsys, best_step, verdict
):
    each_step = {"eval_strategy": "steps", "save_strategy": "steps", "eval_steps": 1}
    each_step |= {"save_steps": 1, "metric_for_best_model": "score", "max_steps": 6}
    trainer, rates = hugging_face(folder, **each_step)
    trainer.compute_metrics = lambda _: {"score": -abs(len(rates) - best_step)}
    beside(learner, lambda: (wait_for_learner(), trainer.train()))
    assert f"checkpoint-{best_step}. It {verdict}" in capsys.readouterr().err


@pytest.mark.parametrize(("best_step", "verdict"), VERDICTS)
def test_lightning_says_whether_its_best_checkpoint_is_joint(
    learner, folder, wait_for_learner, capsys, best_step, verdict
):
    callbacks = pytest.importorskip("lightning.pytorch.callbacks")
    fit, trainer, rates = lightning_fit(folder, "lightning.pytorch", max_epochs=3)

    class Score(callbacks.Callback):
        def on_train_batch_end(self, trainer, module, *_):
            module.log("error", float(abs(len(rates) - best_step)))

    # One name for all steps: only the score tells the files apart.
    saver = callbacks.ModelCheckpoint(folder, "best", monitor="error", every_n_train_steps=1)
    trainer.callbacks[-1:] = [Score(), saver]
    beside(learner, lambda: (wait_for_learner(), fit()))
    assert torch.load(saver.best_model_path, weights_only=True)["global_step"] == best_step
    assert f"{saver.best_model_path}. It {verdict}" in capsys.readouterr().err


def test_peft_exchanges_the_adapters_only(learner, wait_for_learner):
    peft = pytest.importorskip("peft")
    adapters = peft.LoraConfig(r=2, target_modules=["c_attn"], fan_in_fan_out=True)
    model = peft.get_peft_model(language_model(), adapters)
    optimizer = torch.optim.AdamW([p for p in model.parameters() if p.requires_grad], lr=1e-3)

    def train():
        wait_for_learner()
        peer = gossipd.attach(model)
        while not peer.finished:
            loss = model(**{name: x[None] for name, x in sentences()[0].items()}).loss
            loss.backward()
            optimizer.step()
            optimizer.zero_grad()
            peer.step(loss=loss)
        return peer.round

    rounds, weights = beside(learner, train)
    assert rounds == 3
    assert len(weights) == 2 * 8 + 2 * 24
    assert torch.equal(trained(model), weights)


def test_lightning(learner, folder, wait_for_learner):
    lightning = pytest.importorskip("lightning.pytorch")
    from gossipd.lightning import GossipCallback

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.layer = torch.nn.Linear(4, 1)

        def training_step(self, batch, index):
            losses.append(float(loss := self.layer(batch).square().mean()))
            return loss

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), lr=0.1)

    callback, losses = GossipCallback(), []

    def train():
        wait_for_learner()
        trainer = lightning.Trainer(
            max_steps=1000, accumulate_grad_batches=2, callbacks=[callback], accelerator="cpu",
            logger=False, enable_checkpointing=False, enable_progress_bar=False,
            enable_model_summary=False, default_root_dir=folder,
        )  # fmt: skip
        model = Module()
        trainer.fit(model, torch.utils.data.DataLoader(torch.ones(16, 4), batch_size=2))
        return trainer.global_step, trained(model)

    (steps, found), weights = beside(learner, train)
    assert (steps, callback.peer.round) == (6, 3)
    assert torch.equal(found, weights)
    of_turns = torch.tensor(losses).view(3, 4).mean(1)
    assert learner.losses == pytest.approx(of_turns.tolist(), rel=1e-5)
    steps, found = train()
    assert (steps, torch.equal(found, weights)) == (0, True)


def lightning_fit(folder, package, *, interval="step", fails_at=None, **limits):
    """A function that fits a module whose rate halves; the Trainer; and the rates of its steps."""
    lightning = pytest.importorskip(package)
    from gossipd.lightning import GossipCallback

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.layer = torch.nn.Linear(4, 1)

        def training_step(self, batch, index):
            if len(rates) == fails_at:
                raise KeyboardInterrupt
            rates.append(self.optimizers().param_groups[0]["lr"] / 0.1)
            self.log("constant", 1.0)
            return self.layer(batch).square().mean()

        def configure_optimizers(self):
            optimizer = torch.optim.SGD(self.parameters(), lr=0.1)
            halving = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)
            return [optimizer], [{"scheduler": halving, "interval": interval}]

    quiet = {"logger": False, "enable_progress_bar": False, "enable_model_summary": False}
    trainer = lightning.Trainer(
        callbacks=[GossipCallback()], accelerator="cpu", default_root_dir=folder, **quiet, **limits
    )
    rates, data = [], torch.utils.data.DataLoader(torch.ones(4, 4), batch_size=2)
    return lambda **options: trainer.fit(Module(), data, **options), trainer, rates


@pytest.mark.parametrize(
    ("package", "own", "first", "halvings"),
    [
        ("lightning.pytorch", {"max_epochs": 3}, 3, [4, 5]),
        ("lightning.pytorch", {"max_steps": 3}, 1, [0, 0, 1]),
        ("pytorch_lightning", {"max_epochs": 3, "interval": "epoch"}, 2, [1, 1, 2, 2]),
        ("pytorch_lightning", {"max_epochs": 1, "interval": "epoch"}, 1, [0, 0]),
        ("lightning.pytorch", {"max_epochs": 6, "min_epochs": 6}, 1, [0, 2, 4, 6, 8, 10]),
    ],
    ids=["late", "fewer steps", "late, by epoch", "less data", "more data"],
)
def test_lightning_follows_the_run_and_saves_its_model(
    learner, folder, wait_for_learner, package, own, first, halvings
):
    fit, trainer, rates = lightning_fit(folder, package, **own)
    _, weights = beside(learner, lambda: (wait_for_learner(), fit()), first=first)
    assert rates == pytest.approx([0.5**n for n in halvings])
    assert torch.equal(trained(trainer.lightning_module), weights)
    checkpoint = trainer.checkpoint_callback.best_model_path
    state = torch.load(checkpoint, weights_only=True)["state_dict"]
    assert torch.equal(torch.cat([one.flatten() for one in state.values()]), weights)


def test_lightning_gets_the_joint_model_when_resumed_after_its_last_epoch(
    learner, folder, wait_for_learner, monkeypatch, capsys
):
    monkeypatch.setenv("GOSSIPD_ALONE", "1")
    fit, alone, _ = lightning_fit(folder, "lightning.pytorch", max_epochs=1)
    fit()
    monkeypatch.delenv("GOSSIPD_ALONE")
    fit, trainer, rates = lightning_fit(folder, "lightning.pytorch", max_epochs=1)
    checkpoint = alone.checkpoint_callback.best_model_path
    _, weights = beside(learner, lambda: (wait_for_learner(), fit(ckpt_path=checkpoint)))
    assert (rates, torch.equal(trained(trainer.lightning_module), weights)) == ([], True)
    assert "call trainer.save_checkpoint" in capsys.readouterr().err


def test_lightning_scores_a_candidate_by_its_validation(learner, folder, training):
    lightning = pytest.importorskip("lightning.pytorch")
    from gossipd.lightning import GossipCallback

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.layer = torch.nn.Linear(4, 1)

        def training_step(self, batch, index):
            return self.layer(batch).square().mean()

        def validation_step(self, batch, index):
            self.log("val_bias", self.layer.bias[0])

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), lr=0.1)

    quiet = {"logger": False, "enable_progress_bar": False, "enable_checkpointing": False}
    callback = GossipCallback(best="-val_bias")
    trainer = lightning.Trainer(callbacks=[callback], accelerator="cpu", max_steps=6, **quiet)
    data = torch.utils.data.DataLoader(torch.ones(13, 4), batch_size=2)
    script = training(lambda: trainer.fit(Module(), data, data))
    first, weights = choose_first_round(learner, folder)
    script.ended()
    assert (first.score, first.records) == (pytest.approx(weights[-1].item()), 13)
    assert not torch.equal(trained(trainer.lightning_module), weights)
    callback.peer.load_best()
    assert torch.equal(trained(trainer.lightning_module), weights)


def test_scoring_a_candidate_leaves_no_trace_in_lightning(folder):
    """The Trainer's logs, the metrics that its callbacks monitor, and the timer of its own
    validation stay as they were. Of two metrics with one plain name, the prefixed one counts."""
    lightning = pytest.importorskip("lightning.pytorch")
    logged = []
    seen = {}

    class Logger(lightning.loggers.CSVLogger):
        def log_metrics(self, metrics, step=None):
            logged.extend(metrics)

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.layer = torch.nn.Linear(4, 1)

        def training_step(self, batch, index):
            return self.layer(batch).square().mean()

        def validation_step(self, batch, index):
            assert self.logger is not None  # a module may log pictures there
            self.log_dict({"val_acc": 0.5, "acc": 0.25}, prog_bar=True)

        def on_train_batch_end(self, outputs, batch, index):
            if index == 1:
                seen["before"] = self.traces()
                seen["metrics"] = of_lightning(self.trainer, for_best=True)()
                seen["after"] = self.traces()

        def traces(self):
            trainer = self.trainer
            monitored = [*trainer.callback_metrics, *trainer.progress_bar_metrics]
            return [*logged, *monitored], getattr(trainer, "_last_val_time", None)

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), lr=0.1)

    quiet = {"enable_progress_bar": False, "enable_checkpointing": False}
    trainer = lightning.Trainer(logger=Logger(folder), accelerator="cpu", max_epochs=1, **quiet)
    data = torch.utils.data.DataLoader(torch.ones(6, 4), batch_size=2)
    trainer.fit(Module(), data, data)
    assert seen["after"] == seen["before"]
    assert seen["metrics"] == {"acc": 0.5, "records": 6}
    assert logged.count("val_acc") == 1  # the Trainer's own validation


def choose_first_round(learner, folder):
    """Run three rounds, and choose the first. Returns its score and its weights."""
    learner.limit_s = LIMIT_S
    zeros = torch.zeros(learner.configure().dimension)
    learner.round(1, zeros)
    learner.ask(Evaluate())
    first, _ = learner.ask(KeepCandidate("1", ()))
    _, weights = learner.ask(Snapshot())
    weights = weights.clone()
    learner.round(2, zeros)
    learner.round(3, zeros)
    learner.ask(ChooseCandidate("1", first.sha256, str(folder / "best"), 1, "loss", 0.0, ("ann",)))
    learner.finish()
    return first, weights


def test_hugging_face_loads_the_owners_best_model_at_its_end(learner, folder, training):
    at_end = {"eval_strategy": "steps", "save_strategy": "steps", "load_best_model_at_end": True}
    trainer, _ = hugging_face(folder, options={"best": "eval_loss"}, max_steps=6, **at_end)
    script = training(trainer.train)
    first, weights = choose_first_round(learner, folder)
    script.ended()
    assert (first.score > 0, first.records) == (True, 2)
    # The Trainer's history has only its own evaluation, after the last step.
    assert [entry["step"] for entry in trainer.state.log_history if "eval_loss" in entry] == [6]
    assert torch.equal(trained(trainer.model), weights)


@pytest.mark.parametrize("is_joint", [False, True])
def test_a_trainers_own_best_checkpoint_is_not_the_owners_choice(is_joint, capsys):
    tell_of_best("best.ckpt", is_joint=is_joint)
    assert "with the option `best`" in capsys.readouterr().err


def test_lightning_waits_after_early_stopping(learner, folder, wait_for_learner, capsys):
    callbacks = pytest.importorskip("lightning.pytorch.callbacks")
    fit, trainer, rates = lightning_fit(folder, "lightning.pytorch", max_epochs=3)
    trainer.callbacks.insert(0, callbacks.EarlyStopping("constant", patience=1))
    _, weights = beside(learner, lambda: (wait_for_learner(), fit()))
    assert (len(rates), torch.equal(trained(trainer.lightning_module), weights)) == (4, True)
    assert "call trainer.save_checkpoint" in capsys.readouterr().err


def test_lightning_leaves_the_run_at_ctrl_c(learner, folder, training, capsys, monkeypatch):
    monkeypatch.setattr("signal.signal", lambda *_: None)  # Lightning's is for the main thread
    fit, trainer, _ = lightning_fit(folder, "lightning.pytorch", max_epochs=3, fails_at=1)
    running, learner.limit_s = training(fit), LIMIT_S
    learner.configure()
    done, _ = learner.round(1)
    assert "the training script has ended" in str(done.message)
    running.join(LIMIT_S)
    assert trainer.interrupted
    assert "interrupted: the model in this script is NOT the network's" in capsys.readouterr().err


def test_a_scheduler_of_the_script_is_stretched_to_the_run(learner, folder, wait_for_learner):
    trainer, rates = hugging_face(folder, max_steps=12)
    trainer.create_optimizer()
    trainer.lr_scheduler = torch.optim.lr_scheduler.StepLR(trainer.optimizer, 4, 0.5)
    beside(learner, lambda: (wait_for_learner(), trainer.train()))
    assert rates == pytest.approx([1, 1, 0.5, 0.5, 0.25, 0.25])


@pytest.mark.parametrize(
    ("plan", "founded"),
    [
        ({"num_train_epochs": 3}, [18]),
        ({"max_steps": 5_000}, [5_000]),
        ({"max_steps": 6_000}, []),  # 1,000 epochs
        ({"max_steps": 10**9}, []),
    ],
)
def test_steps_without_end_found_no_run(
    learner, folder, wait_for_learner, monkeypatch, capsys, plan, founded
):
    """Scripts for 0.1.0 have more steps than any job, as its manual advised."""
    asked = []

    def fitter(target, *, steps, **facts):
        if steps:
            asked.append(steps)
        return JobFitter(target, steps=steps, **facts)

    monkeypatch.setattr("gossipd.attaching.JobFitter", fitter)
    trainer, _ = hugging_face(folder, **plan)
    beside(learner, lambda: (wait_for_learner(), trainer.train()))
    assert asked == founded
    assert ("the job decides when training ends" in capsys.readouterr().err) == (not founded)


def test_accelerate_accumulates_and_saves_the_peer_with_the_rest(learner, folder, wait_for_learner):
    accelerate = pytest.importorskip("accelerate")

    def train():
        wait_for_learner()
        accelerator = accelerate.Accelerator(cpu=True, gradient_accumulation_steps=4)
        model, calls = torch.nn.Linear(4, 1), 0
        model, optimizer = accelerator.prepare(model, torch.optim.SGD(model.parameters(), lr=0.1))
        peer = gossipd.attach(model, optimizer)
        accelerator.register_for_checkpointing(peer)
        while not peer.finished:
            with accelerator.accumulate(model):
                loss = model(torch.ones(2, 4)).square().mean()
                accelerator.backward(loss)
                optimizer.step()
                optimizer.zero_grad()
                peer.step(loss=loss)
            calls += 1
        assert calls == 4 * 6
        accelerator.save_state(str(folder / "state"))
        accelerator.load_state(str(folder / "state"))
        return trained(model)

    found, weights = beside(learner, train)
    assert torch.equal(found, weights)


@pytest.mark.parametrize(("kind", "round_s"), [("ddp", 0), ("fsdp", 0), ("ddp", 0.2)])
def test_several_processes_are_one_peer(learner, folder, wait_for_learner, kind, round_s):
    if kind == "fsdp" and torch.__version__ < "2.7":
        pytest.skip("FSDP2 of PyTorch 2.6 does not run on the CPU")
    script = Path(__file__).with_name("distributed_script.py")
    command = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node=2"]

    def train():
        wait_for_learner()
        done = subprocess.run(
            [*command, str(script), kind, str(folder / "weights")],
            capture_output=True, text=True, timeout=LIMIT_S, check=False,
            env={**os.environ, "OMP_NUM_THREADS": "1"},
        )  # fmt: skip
        assert done.returncode == 0, done.stderr[-3000:]
        return [literal_eval((folder / f"weights-{rank}").read_text()) for rank in (0, 1)]

    (first, second), weights = beside(
        learner, train, rounds=3 if round_s else 7, round_s=round_s, evaluates=True
    )
    assert first == second == weights.tolist()
    # The second process has accidents in rounds 2 and 4. An inquiry borrows two rounds.
    idle = [number for number, loss in enumerate(learner.losses, 1) if loss is None]
    assert idle == ([2] if round_s else [2, 4, 5, 6])
    assert weights.abs().max() < 1


@pytest.mark.parametrize("library", ["transformers", "lightning"])
@pytest.mark.posix("the script forks")
def test_a_trainer_with_two_processes_is_one_peer(learner, folder, wait_for_learner, library):
    pytest.importorskip(library)

    def train():
        wait_for_learner()
        return subprocess.run(
            [sys.executable, "-m", "tests.gossipd.trainer_processes", library, str(folder)],
            capture_output=True,
            text=True,
            timeout=2 * LIMIT_S,
            check=False,
            env={**os.environ, "OMP_NUM_THREADS": "1"},
        )

    done, weights = beside(learner, train)
    assert done.returncode == 0, done.stderr[-3000:]
    for rank in (0, 1):
        assert torch.equal(torch.load(folder / f"weights-{rank}"), weights)
    assert None not in learner.losses
    assert done.stderr.count("gossipd: finished") == 1
    assert done.stderr.count("gossipd: the run ends after 6") == 1
