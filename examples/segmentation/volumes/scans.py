"""Write made-up scans of three hospitals: python examples/segmentation/volumes/scans.py FOLDER

A scan has a lesion (an ellipsoid), which is to be found, and a vessel (a tube) of the same
brightness. The folders are those of the Medical Segmentation Decathlon: imagesTr, labelsTr, …
"""

from __future__ import annotations

import argparse
from pathlib import Path

import nibabel
import numpy as np

SIDE = 24
VOXEL_MM = 2.0
SCANS = {"Tr": 24, "Ts": 12}  # of each hospital, for training and testing
# Of each hospital's scans: contrast of lesions and vessels, strength of shading and of noise.
HOSPITALS = {"bright": (1.0, 0.1, 0.2), "dark": (-1.0, 0.1, 0.2), "noisy": (1.0, 0.5, 0.5)}


def write(folder: Path, *, seed: int = 0) -> None:
    """A folder of NIfTI files for each hospital."""
    random, affine = np.random.default_rng(seed), np.diag([VOXEL_MM] * 3 + [1])
    for hospital, look in HOSPITALS.items():
        for split, count in SCANS.items():
            for number in range(count):
                for kind, voxels in zip(("images", "labels"), scan(random, *look), strict=True):
                    file = folder / hospital / f"{kind}{split}" / f"{number:03}.nii.gz"
                    file.parent.mkdir(parents=True, exist_ok=True)
                    nibabel.save(nibabel.Nifti1Image(voxels, affine), file)


def scan(
    random: np.random.Generator, contrast: float, shading: float, noise: float
) -> tuple[np.ndarray, np.ndarray]:
    """An image (float32) and the mask of its lesion (uint8), both [SIDE, SIDE, SIDE]."""
    places = np.stack(np.meshgrid(*[np.linspace(-1, 1, SIDE)] * 3), axis=-1)

    def around_a_point() -> np.ndarray:
        turn, _ = np.linalg.qr(random.normal(size=(3, 3)))
        return (places - random.uniform(-0.5, 0.5, 3)) @ turn

    lesion = np.linalg.norm(around_a_point() / random.uniform(0.25, 0.55, 3), axis=-1) < 1
    vessel = np.linalg.norm(around_a_point()[..., :2], axis=-1) < 0.15
    image = contrast * (lesion | vessel) + shading * around_a_point()[..., 0]
    return random.normal(image, noise).astype(np.float32), lesion.astype(np.uint8)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    write(parser.parse_args().folder)
