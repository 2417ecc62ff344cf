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
from learner.imports import torchvision
from learner.protocol.messages import Snapshot

pytestmark = [
    pytest.mark.long,
    # What the libraries warn about is not ours to change.
    pytest.mark.filterwarnings("ignore"),
]
LIMIT_S = 60.0


@pytest.fixture(autouse=True)
def _libraries():
    """They import torchvision, which may not fit the installed torch."""
    torchvision()


def beside(learner, train, *, rounds=3):
    """The result of `train()` in a thread, while the learner runs its rounds with a neighbour whose
    weights are all zero; and the learner's final weights."""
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
    ready = learner.configure(rounds=rounds)
    for number in range(1, rounds + 1):
        done, _ = learner.round(number, theirs=torch.zeros(ready.dimension))
        learner.losses.append(done.loss)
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


@pytest.mark.parametrize("kind", ["ddp", "fsdp"])
def test_several_processes_are_one_peer(learner, folder, wait_for_learner, kind):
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

    (first, second), weights = beside(learner, train)
    assert first == second == weights.tolist()
