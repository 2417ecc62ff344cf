"""A script whose Trainer has two processes, which are forked after the slow imports.

Its arguments are the library, and a folder for each process's final weights."""

import os
import sys
from pathlib import Path

import torch
from torch import distributed, nn

from learner.imports import torchvision

torchvision()
FOLDER = Path(sys.argv[2])
RECORDS = [{"x": x} for x in torch.randn(16, 4, generator=torch.Generator().manual_seed(0))]


class Model(nn.Module):
    def __init__(self):
        super().__init__()
        self.layer = nn.Linear(4, 1)

    def forward(self, x):
        return {"loss": (self.layer(x) - 1).square().mean()}


def hugging_face_training():
    from transformers import Trainer, TrainingArguments

    from gossipd.transformers import GossipCallback

    def train():
        arguments = TrainingArguments(
            output_dir=str(FOLDER / "out"),
            max_steps=20,
            per_device_train_batch_size=2,
            use_cpu=True,
            ddp_backend="gloo",
            report_to=[],
            save_strategy="no",
            disable_tqdm=True,
        )
        trainer = Trainer(Model(), arguments, train_dataset=RECORDS, callbacks=[GossipCallback()])
        trainer.train()
        assert isinstance(trainer.model_wrapped, nn.parallel.DistributedDataParallel)
        return trainer.model

    return train


def lightning_training():
    from lightning import LightningModule, Trainer

    from gossipd.lightning import GossipCallback

    class Module(Model, LightningModule):
        def training_step(self, batch):
            return self(**batch)

        def configure_optimizers(self):
            return torch.optim.AdamW(self.parameters())

    def train():
        trainer = Trainer(
            accelerator="cpu",
            devices=2,
            strategy="ddp",
            max_steps=20,
            logger=False,
            enable_checkpointing=False,
            enable_progress_bar=False,
            callbacks=[GossipCallback()],
        )
        trainer.fit(Module(), torch.utils.data.DataLoader(RECORDS, batch_size=2))
        assert trainer.world_size == 2
        return trainer.model

    return train


def run_process(rank, train):
    os.environ.update(RANK=str(rank), LOCAL_RANK=str(rank), WORLD_SIZE="2", LOCAL_WORLD_SIZE="2")
    os.environ["MASTER_ADDR"] = "127.0.0.1"
    distributed.init_process_group("gloo", (FOLDER / "group").as_uri(), rank=rank, world_size=2)
    weights = nn.utils.parameters_to_vector(train().parameters())
    torch.save(weights.detach(), FOLDER / f"weights-{rank}")
    distributed.barrier()


training = lightning_training() if sys.argv[1] == "lightning" else hugging_face_training()
torch.multiprocessing.start_processes(run_process, (training,), nprocs=2, start_method="fork")
