"""Ordinary ways to train on a GPU, as a script: `python ways.py WAY DEVICE OWNER OWNERS FILE`.

An owner has only some of the ten digits. Each way trains on them, and returns its final model. The
script writes that model's accuracy on all digits, and a hash of its weights, to FILE as JSON.
"""

import hashlib
import importlib
import itertools
import json
import os
import sys
import time
from functools import partial
from pathlib import Path

import numpy as np
import torch
from sklearn.datasets import load_digits
from torch import distributed, nn
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader, TensorDataset

import gossipd

STEPS = 300
BATCH = 32
TRAINING_RECORDS = 1400  # the other digits are held out


class Owner:
    """One owner's records, on its device."""

    def __init__(self, device, index, count):
        self.device = device
        self.index = index
        pixels, labels = map(torch.as_tensor, load_digits(return_X_y=True))
        pixels = (pixels / 16).float()
        is_own = labels[:TRAINING_RECORDS] % count == index
        self.records = TensorDataset(*(x[:TRAINING_RECORDS][is_own] for x in (pixels, labels)))
        self.held_out = [x[TRAINING_RECORDS:].to(device) for x in (pixels, labels)]

    def batches(self, dtype=torch.float32):
        pixels, labels = (x.to(self.device) for x in self.records.tensors)
        while True:
            rows = torch.randint(len(labels), (BATCH,), device=self.device)
            yield pixels[rows].to(dtype), labels[rows]

    def loader(self, **options):
        return DataLoader(self.records, BATCH, shuffle=True, **options)

    def accuracy(self, model, dtype=torch.float32):
        pixels, labels = self.held_out
        return (model(pixels.to(dtype)).argmax(1) == labels).float().mean()

    def perceptron(self, dtype=torch.float32):
        layers = nn.Linear(64, 512), nn.ReLU(), nn.Linear(512, 512), nn.ReLU(), nn.Linear(512, 10)
        return nn.Sequential(*layers).to(self.device, dtype)


def adamw(model, **options):
    return torch.optim.AdamW(model.parameters(), lr=0.001, **options)


def sgd(model):
    return torch.optim.SGD(model.parameters(), lr=0.01, momentum=0.9, weight_decay=5e-4)


def take_step(model, update, pixels, labels):
    model.zero_grad()
    loss = cross_entropy(model(pixels), labels)
    loss.backward()
    update()
    return loss.detach()


def train(owner, model, optimizer, step=None, batches=None, **options):
    """Attach, and call `step(pixels, labels)` until the run is finished."""
    step = step or partial(take_step, model, optimizer.step)
    batches = batches or owner.batches(next(model.parameters()).dtype)
    peer = gossipd.attach(model, optimizer, steps=STEPS, samples=len(owner.records), **options)
    while not peer.finished:
        peer.step(loss=step(*next(batches)))
    if "best" in options:
        assert peer.load_best() is not None
    return model


# Precisions and optimizers.


def plain(owner, dtype=torch.float32, optimizer_of=adamw):
    model = owner.perceptron(dtype)
    return train(owner, model, optimizer_of(model))


def convolutions(owner):
    model = nn.Sequential(
        nn.Unflatten(1, (1, 8, 8)),
        *(nn.Conv2d(1, 128, 3), nn.BatchNorm2d(128), nn.ReLU(), nn.Conv2d(128, 128, 3), nn.ReLU()),
        nn.Flatten(),
        nn.Linear(2048, 10),
    )
    model.to(owner.device, memory_format=torch.channels_last)
    return train(owner, model, sgd(model))


def mixed_precision(owner, dtype, *, fused=None):
    model = owner.perceptron()
    optimizer = adamw(model, fused=fused)
    # The scale is so high that the first steps are skipped.
    scaler = torch.amp.GradScaler(owner.device, 2.0**24, enabled=dtype == torch.float16)

    def step(pixels, labels):
        optimizer.zero_grad()
        with torch.autocast(owner.device, dtype):
            loss = cross_entropy(model(pixels), labels)
        scaler.scale(loss).backward()
        scaler.step(optimizer)
        scaler.update()
        return loss.detach()

    return train(owner, model, optimizer, step)


def muon(owner):
    model = owner.perceptron()
    hidden = model[2].weight
    others = [weight for weight in model.parameters() if weight is not hidden]
    optimizers = [torch.optim.Muon([hidden], lr=0.003), torch.optim.AdamW(others, lr=0.001)]

    def update():
        for optimizer in optimizers:
            optimizer.step()

    return train(owner, model, optimizers, partial(take_step, model, update))


def private(owner):
    import gossipd.private

    model = nn.Linear(64, 10).to(owner.device)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.5)
    peer, module, optimizer, loader = gossipd.private.attach(
        model, optimizer, owner.loader(), steps=STEPS
    )
    batches = (batch for _ in itertools.count() for batch in loader)
    while not peer.finished:
        pixels, labels = (x.to(owner.device) for x in next(batches))
        optimizer.zero_grad()  # also clears opacus' sums
        peer.step(loss=take_step(module, optimizer.step, pixels, labels))
    return model


# Compilers and CUDA graphs.


def compiled_model(owner, mode):
    """It is also evaluated between steps, which must not overwrite the loss of a graph."""
    model = owner.perceptron()
    optimizer = adamw(model)
    compiled = torch.compile(model, mode=mode)
    step = partial(take_step, compiled, optimizer.step)
    return train(owner, model, optimizer, step, **choosing_best(owner, compiled))


def compiled_step(owner):
    model = owner.perceptron()
    optimizer = adamw(model)
    return train(owner, model, optimizer, partial(take_step, model, torch.compile(optimizer.step)))


def captured(owner, model, optimizer, *, with_optimizer):
    """Record a CUDA graph as PyTorch's manual does, and return a step that replays it."""
    inputs = next(owner.batches())
    stream = torch.cuda.Stream()
    stream.wait_stream(torch.cuda.current_stream())
    with torch.cuda.stream(stream):
        for _ in range(3):
            take_step(model, optimizer.step, *inputs)
    torch.cuda.current_stream().wait_stream(stream)
    model.zero_grad()
    with torch.cuda.graph(graph := torch.cuda.CUDAGraph()):
        loss = take_step(model, optimizer.step if with_optimizer else lambda: None, *inputs)

    def step(*batch):
        for static, values in zip(inputs, batch, strict=True):
            static.copy_(values)
        graph.replay()
        if not with_optimizer:
            optimizer.step()
        return loss

    return step


def graphed(owner, *, with_optimizer, attaches_optimizer=True):
    model = owner.perceptron()
    optimizer = adamw(model, capturable=with_optimizer)
    step = captured(owner, model, optimizer, with_optimizer=with_optimizer)
    return train(owner, model, optimizer if attaches_optimizer else None, step)


# Devices, streams and time.


def side_stream(owner):
    model = owner.perceptron()
    optimizer = adamw(model)
    batches = owner.batches()
    peer = gossipd.attach(model, optimizer, steps=STEPS)
    stream = torch.cuda.Stream()
    stream.wait_stream(torch.cuda.current_stream())
    with torch.cuda.stream(stream):
        while not peer.finished:
            peer.step(loss=take_step(model, optimizer.step, *next(batches)))
    stream.synchronize()
    return model


def default_device(owner):
    torch.set_default_device(owner.device)
    return plain(owner)


def loader_with_workers(owner):
    model = owner.perceptron()
    loader = owner.loader(num_workers=2, pin_memory=owner.device != "cpu")
    batches = (
        [x.to(owner.device, non_blocking=True) for x in batch]
        for _ in itertools.count()
        for batch in loader
    )
    return train(owner, model, adamw(model), batches=batches)


def choosing_best(owner, model):
    def evaluate():
        return {"accuracy": owner.accuracy(model), "records": len(owner.held_out[0])}

    return {"evaluate": evaluate, "best": "accuracy"}


def best(owner):
    model = owner.perceptron()
    return train(owner, model, adamw(model), **choosing_best(owner, model))


def slow_steps(owner):
    model = owner.perceptron()
    optimizer = adamw(model)

    def step(pixels, labels):
        time.sleep(0.02)  # stands in for a larger model
        return take_step(model, optimizer.step, pixels, labels)

    return train(owner, model, optimizer, step)


# Several processes.


def start_processes(owner):
    """Under torchrun, all processes share one GPU, which NCCL refuses."""
    if "RANK" in os.environ:
        distributed.init_process_group("gloo")
        return
    backend = "gloo" if owner.device == "cpu" else "cuda:nccl,cpu:gloo"
    distributed.init_process_group(backend, store=distributed.HashStore(), rank=0, world_size=1)


def ddp(owner):
    start_processes(owner)
    model = nn.parallel.DistributedDataParallel(owner.perceptron())
    return train(owner, model, adamw(model))


def fsdp(owner, *, offloads=False):
    from torch.distributed.device_mesh import init_device_mesh
    from torch.distributed.fsdp import CPUOffloadPolicy, OffloadPolicy, fully_shard

    start_processes(owner)
    model = owner.perceptron()
    mesh = init_device_mesh(owner.device, (distributed.get_world_size(),))
    policy = CPUOffloadPolicy() if offloads else OffloadPolicy()
    fully_shard(model, mesh=mesh, offload_policy=policy)
    train(owner, model, adamw(model))
    whole = owner.perceptron()
    shards = model.state_dict().items()
    whole.load_state_dict({name: shard.to(owner.device).full_tensor() for name, shard in shards})
    return whole


# Trainers and other frameworks.


def hugging_face(owner):
    from transformers import Trainer, TrainingArguments

    from gossipd.transformers import GossipCallback

    class Classifier(nn.Module):
        def __init__(self):
            super().__init__()
            self.layers = owner.perceptron()

        def forward(self, pixels, labels):
            return {"loss": cross_entropy(self.layers(pixels), labels)}

    arguments = TrainingArguments(
        f"trainer{owner.index}",
        max_steps=STEPS,
        learning_rate=0.001,
        per_device_train_batch_size=BATCH,
        bf16=owner.device != "cpu",
        use_cpu=owner.device == "cpu",
        report_to=[],
        disable_tqdm=True,
    )
    model = Classifier()
    records = [{"pixels": pixels, "labels": label} for pixels, label in owner.records]
    Trainer(model, arguments, train_dataset=records, callbacks=[GossipCallback()]).train()
    return model.layers


def lightning(owner):
    from lightning import LightningModule, Trainer
    from lightning.pytorch.plugins.environments import LightningEnvironment

    from gossipd.lightning import GossipCallback

    class Classifier(LightningModule):
        def __init__(self):
            super().__init__()
            self.layers = owner.perceptron()

        def training_step(self, batch):
            return cross_entropy(self.layers(batch[0]), batch[1])

        def configure_optimizers(self):
            return adamw(self)

    trainer = Trainer(
        accelerator=owner.device,
        devices=1,
        max_steps=STEPS,
        precision="32-true" if owner.device == "cpu" else "16-mixed",
        gradient_clip_val=1,
        callbacks=[GossipCallback()],
        plugins=LightningEnvironment(),  # else it would start MPI, if that is installed
        logger=False,
        enable_checkpointing=False,
        enable_progress_bar=False,
    )
    model = Classifier()
    trainer.fit(model, owner.loader())
    return model.layers.to(owner.device)


def arrays(owner, library):
    """Softmax regression in a library that is like NumPy, which stands in for it on the CPU."""
    xp = np if owner.device == "cpu" else importlib.import_module(library)
    pixels, labels = (x.numpy() for x in owner.records.tensors)
    inputs = xp.asarray(pixels)
    targets = xp.asarray(np.eye(10, dtype="float32")[labels])
    weights = {"matrix": xp.zeros((64, 10), "float32")}
    peer = gossipd.attach(weights, steps=STEPS)
    while not peer.finished:
        odds = xp.exp(inputs @ weights["matrix"])
        errors = odds / odds.sum(1, keepdims=True) - targets
        weights["matrix"] = weights["matrix"] - 0.5 * inputs.T @ errors / len(inputs)
        peer.step()
    assert weights["matrix"].device == inputs.device
    model = nn.Linear(64, 10, bias=False)
    model.load_state_dict({"weight": torch.tensor(weights["matrix"].tolist()).T})
    return model.to(owner.device)


WAYS = {
    "plain": plain,
    "convolutions": convolutions,
    "bfloat16": partial(plain, dtype=torch.bfloat16),
    "float16": partial(plain, dtype=torch.float16, optimizer_of=sgd),
    "autocast": partial(mixed_precision, dtype=torch.bfloat16),
    "scaler": partial(mixed_precision, dtype=torch.float16),
    "fused-scaler": partial(mixed_precision, dtype=torch.float16, fused=True),
    "muon": muon,
    "private": private,
    "compiled": partial(compiled_model, mode="default"),
    "reduce-overhead": partial(compiled_model, mode="reduce-overhead"),
    "compiled-step": compiled_step,
    "graphed-passes": partial(graphed, with_optimizer=False),
    "graphed-step": partial(graphed, with_optimizer=True),
    "counted-replays": partial(graphed, with_optimizer=True, attaches_optimizer=False),
    "side-stream": side_stream,
    "default-device": default_device,
    "loader": loader_with_workers,
    "best": best,
    "slow-steps": slow_steps,
    "ddp": ddp,
    "fsdp": fsdp,
    "offload": partial(fsdp, offloads=True),
    "hugging-face": hugging_face,
    "lightning": lightning,
    "jax": partial(arrays, library="jax.numpy"),
    "cupy": partial(arrays, library="cupy"),
}


def main(way, device, index, count, file):
    torch.manual_seed(int(index))
    owner = Owner(device, int(index), int(count))
    model = WAYS[way](owner).eval()
    weights = nn.utils.parameters_to_vector(x.contiguous() for x in model.parameters()).detach()
    with torch.no_grad():
        accuracy = float(owner.accuracy(model, weights.dtype))
    digest = hashlib.sha256(weights.float().cpu().numpy()).hexdigest()
    if os.environ.get("RANK", "0") == "0":
        Path(file).write_text(json.dumps({"accuracy": accuracy, "digest": digest}))
    if distributed.is_initialized():
        distributed.destroy_process_group()


if __name__ == "__main__":
    main(*sys.argv[1:])
