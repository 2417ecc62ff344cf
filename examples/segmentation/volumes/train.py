"""Train MONAI's 3D U-Net on a folder of NIfTI files, and save it there as model.pt."""

from __future__ import annotations

import argparse
from pathlib import Path

import torch
from monai.data import CacheDataset, DataLoader
from monai.engines import SupervisedTrainer
from monai.handlers import CheckpointSaver
from monai.losses import DiceCELoss
from monai.networks.nets import UNet
from monai.transforms import Compose, EnsureTyped, LoadImaged, NormalizeIntensityd

from gossipd.ignite import GossipHandler  # added line 1

EPOCHS, BATCH = 20, 2
KEYS = ("image", "label")


def network() -> UNet:
    """Images [batch, 1, x, y, z] -> logits of the mask, the same shape."""
    return UNet(3, 1, 1, channels=(8, 16, 32), strides=(2, 2), num_res_units=1)


def volumes(folders: list[Path], split: str) -> CacheDataset:
    """The scans for training ("Tr") or testing ("Ts")."""
    files = [
        {"image": image, "label": folder / f"labels{split}" / image.name}
        for folder in folders
        for image in sorted((folder / f"images{split}").glob("*.nii*"))
    ]
    if not files:
        raise SystemExit(f"no NIfTI files in {folders[0]}/images{split}; scans.py writes some")
    steps = [
        LoadImaged(KEYS, ensure_channel_first=True),
        NormalizeIntensityd("image"),
        EnsureTyped(KEYS, track_meta=False),
    ]
    return CacheDataset(files, Compose(steps), progress=False)


def train(folders: list[Path], file: Path, *, epochs: int, seed: int) -> None:
    """Train on these folders, and save the final model as `file`."""
    torch.manual_seed(seed)
    device = torch.device("cuda" if torch.cuda.is_available() else "cpu")
    model = network().to(device)
    saver = CheckpointSaver(file.parent, {"net": model}, save_final=True, final_filename=file.name)
    trainer = SupervisedTrainer(
        device=device,
        max_epochs=epochs,
        train_data_loader=DataLoader(
            volumes(folders, "Tr"), batch_size=BATCH * len(folders), shuffle=True
        ),
        network=model,
        optimizer=torch.optim.Adam(model.parameters(), lr=0.01),
        loss_function=DiceCELoss(sigmoid=True),
        train_handlers=[saver],
    )
    GossipHandler().attach(trainer)  # added line 2
    trainer.run()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--epochs", type=int, default=EPOCHS)
    parser.add_argument("--seed", type=int, default=0)
    given = parser.parse_args()
    train([given.folder], given.folder / "model.pt", epochs=given.epochs, seed=given.seed)
