"""Training scripts: the examples of the releases, and scripts that follow their documentation."""

import re
import shutil
import textwrap

from tests.releases.programs import COMMITS, source_of

RELEASES = COMMITS[1:]  # the first one had no training scripts
# Later manuals show an experiment, which needs a daemon. test_scaffold.py runs those.
WITH_PLAIN_MANUAL = RELEASES[: RELEASES.index("e15a8e4d")]

START = """
import torch, gossipd
from torch import nn
from torch.utils.data import DataLoader, TensorDataset
data = TensorDataset(torch.randn(40, 4), torch.randn(40, 1))
model = nn.Sequential(nn.Linear(4, 3), nn.Tanh(), nn.Linear(3, 1))
def sgd(*models, **options):
    weights = [w for one in models for w in one.parameters() if w.requires_grad]
    return torch.optim.SGD(weights, lr=0.1, **options)
def learn(model, optimizer, batch=data[:8]):
    optimizer.zero_grad()
    loss = (model(batch[0]) - batch[1]).square().mean()
    loss.backward()
    optimizer.step()
    return loss
"""
BY_CALLS = """
optimizer = sgd(model, momentum=0.9)
peer = gossipd.attach(model, samples=40, evaluate=lambda: {"loss": 1.0})
while not peer.finished:
    loss = learn(model, optimizer)
    peer.report(double=2 * loss.item())
    peer.step(loss=loss)
"""
BY_OPTIMIZER = """
optimizer = sgd(model, momentum=0.9, nesterov=True)
peer = gossipd.attach(model, optimizer, agree={"classes": ["cat", "dog"]})
while not peer.finished:
    learn(model, optimizer)
"""
HUGGING_FACE = """
import peft, transformers
from gossipd.transformers import GossipCallback
sizes = {{"vocab_size": 16, "n_positions": 8, "n_embd": 8, "n_layer": 1, "n_head": 1}}
model = transformers.GPT2LMHeadModel(transformers.GPT2Config(**sizes))
model = peft.get_peft_model(model, peft.LoraConfig(r=2, fan_in_fan_out=True))
arguments = transformers.TrainingArguments(
    "out", max_steps=100, learning_rate=0.1, use_cpu=True, report_to=[], save_strategy="no",
    lr_scheduler_type="{schedule}",
)
texts = [{{"input_ids": torch.arange(8), "labels": torch.arange(8)}}] * 12
transformers.Trainer(
    model, arguments, train_dataset=texts, callbacks=[GossipCallback()]
).train()
"""
PRIVATELY = """
import gossipd.private
peer, model, optimizer, loader = gossipd.private.attach(model, sgd(model), DataLoader(data, 10))
steps = 0
while not peer.finished:
    for batch in loader:
        loss, steps = learn(model, optimizer, batch), steps + 1
        if steps % {every} == 0:
            peer.step(loss=loss)
        if peer.finished:
            break
"""
BASE = """
class Base(nn.Module):
    def __init__(self):
        super().__init__()
        self.weight = nn.Parameter(torch.randn(4, {width}).to(torch.{dtype}), requires_grad=False)
    def forward(self, x):
        return x @ self.weight[:, :4].float()
model.insert(0, Base())
"""
PRIVATE = {"privacy": {"mechanism": "records"}}

# What an example computes for its reader after the training, and a smaller amount of it.
SHORTER = {
    "language_model/sources.py": ("EXCERPTS = 64", "EXCERPTS = 1"),
    "language_model/train.py": ('write(b"def ", 300)', 'write(b"def ", 3)'),
    "segmentation/train.py": ("pictures(microscope, 50,", "pictures(microscope, 2,"),
}

# By name: the text after START, and the settings of the job.
WRITTEN = {
    "calls of step": (BY_CALLS, {}),
    "delay": (BY_CALLS, {"training": {"local_steps": 3, "delay": 1}}),
    "gossip-nesterov": (BY_CALLS, {"algorithm": "gossip-nesterov"}),
    "steps of the optimizer": (BY_OPTIMIZER, {}),
    "qg-dsgdm": (BY_OPTIMIZER, {"algorithm": "qg-dsgdm"}),
    "BatchNorm": ("model.insert(1, nn.BatchNorm1d(3))" + BY_CALLS, {}),
    "BatchNorm that is kept": (
        "model.insert(1, nn.BatchNorm1d(3))" + BY_CALLS,
        {"model": {"name": "script", "buffers": "keep"}},
    ),
    "tied weights": (
        "model = nn.Sequential(nn.Linear(4, 4), nn.Linear(4, 4), nn.Linear(4, 1))\n"
        "model[1].weight = model[0].weight" + BY_CALLS,
        {},
    ),
    "DataParallel": ("model = nn.DataParallel(model)" + BY_CALLS, {}),
    "weights in bfloat16": (
        "model = model.bfloat16()\n"
        "model.register_forward_pre_hook(lambda _, x: x[0].bfloat16())" + BY_CALLS,
        {},
    ),
    "frozen float32": (BASE.format(dtype="float32", width=5000) + BY_CALLS, {}),
    "frozen float16": (BASE.format(dtype="float16", width=5000) + BY_CALLS, {}),
    "frozen bfloat16, small": (BASE.format(dtype="bfloat16", width=4) + BY_CALLS, {}),
    "frozen bfloat16, large": (BASE.format(dtype="bfloat16", width=5000) + BY_CALLS, {}),
    "frozen int8": (BASE.format(dtype="int8", width=5000) + BY_CALLS, {}),
    "complex buffer": (
        "model.register_buffer('turns', torch.ones(2, dtype=torch.complex64))" + BY_CALLS,
        {},
    ),
    "moving average": (
        """
        swa = torch.optim.swa_utils
        average = swa.AveragedModel(model, multi_avg_fn=swa.get_ema_multi_avg_fn(0.9))
        average.update_parameters(model)
        optimizer = sgd(model)
        peer = gossipd.attach([model, average], optimizer)
        while not peer.finished:
            learn(model, optimizer)
            average.update_parameters(model)
        """,
        {},
    ),
    "numpy": (
        """
        weights = {"w": data.tensors[0].numpy(), "b": data.tensors[1].double().numpy()}
        peer = gossipd.attach(weights)
        while not peer.finished:
            weights |= {name: 0.5 * array + 1 for name, array in weights.items()}
            peer.step()
        """,
        {},
    ),
    "accelerate": (
        """
        from accelerate import Accelerator
        accelerator = Accelerator(cpu=True)
        model, optimizer = accelerator.prepare(model, sgd(model))
        peer = gossipd.attach(model)
        accelerator.register_for_checkpointing(peer)
        while not peer.finished:
            peer.step(loss=learn(model, optimizer))
        """,
        {},
    ),
    "Lightning": (
        """
        import lightning
        from gossipd.lightning import GossipCallback
        class Module(lightning.LightningModule):
            def __init__(self):
                super().__init__()
                self.net = model
            def training_step(self, batch):
                return (self.net(batch[0]) - batch[1]).square().mean()
            def configure_optimizers(self):
                return sgd(self)
        lightning.Trainer(
            max_epochs=-1, callbacks=[GossipCallback()], logger=False, enable_checkpointing=False,
        ).fit(Module(), DataLoader(data, 8))
        """,
        {},
    ),
    "Hugging Face with LoRA": (HUGGING_FACE.format(schedule="constant"), {}),
    "Hugging Face with a schedule": (HUGGING_FACE.format(schedule="linear"), {}),
    "private": (PRIVATELY.format(every=1), PRIVATE),
    "private, with one step a round": (
        PRIVATELY.format(every=1),
        {**PRIVATE, "training": {"local_steps": 1}},
    ),
    "private, calls step when it logs": (PRIVATELY.format(every=3), PRIVATE),
    "private, with a delay": (
        PRIVATELY.format(every=1),
        {**PRIVATE, "training": {"local_steps": 3, "delay": 1}},
    ),
    "private, with frozen BatchNorm": (
        "model.insert(0, nn.BatchNorm1d(4).requires_grad_(False))" + PRIVATELY.format(every=1),
        PRIVATE,
    ),
}


def script_of_manual(commit):
    docs = source_of(commit) / "docs"
    page = docs / "guide" / "one-machine.md" if (docs / "guide").exists() else docs / "scripts.md"
    return re.search(r"# train\.py\n.*?(?=```)", page.read_text(), re.S)[0]


def shortened_copy(examples, folder):
    """Copy a folder of examples into `folder`, with the edits of SHORTER. Returns the copy."""
    ignored = shutil.ignore_patterns("__pycache__", "node_modules")
    copy = shutil.copytree(examples, folder / "examples", ignore=ignored)
    for name, (long, short) in SHORTER.items():
        text = (copy / name).read_text()
        assert long in text
        (copy / name).write_text(text.replace(long, short))
    return copy


def write(folder):
    """The cases for the probe, by name; their files are written into `folder` if needed."""
    texts = {name: (START + textwrap.dedent(text), job) for name, (text, job) in WRITTEN.items()}
    for commit in WITH_PLAIN_MANUAL:
        texts[f"manual of {commit}"] = script_of_manual(commit), {}
    cases = {}
    for number, (name, (text, job)) in enumerate(texts.items()):
        file = folder / f"script_{number}.py"
        file.write_text(text)
        cases[name] = {"file": str(file), "job": job}
    # The last release has these examples of the one before it unchanged.
    examples = shortened_copy(source_of(RELEASES[-1]) / "examples", folder)
    for file in [*sorted(examples.glob("*/train.py")), *sorted(examples.glob("scripts/*.py"))]:
        text = file.read_text()
        # A config needs a daemon, which the probe lacks.
        if "gossipd.attach" in text and "gossipd.config" not in text:
            length = ["--epochs", "2"] if "epochs=" in text else ["--steps", "40"]
            cases[str(file.relative_to(examples))] = {"file": str(file), "arguments": length}
    return cases
