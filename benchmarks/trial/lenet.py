"""An ordinary training script: `lenet.py FOLDER`, with the files of MNIST or Fashion-MNIST.

The network, the batches and the optimizer are those of NIID-Bench (Li et al., ICDE 2022). With
`classes`, owner k has the class k and so many minus one random others, as there.
"""

import gzip
import sys
import time
from pathlib import Path

import numpy
import torch
from torch import Tensor, nn

import gossipd

BATCH = 64
CLASSES = 10
HEADER_BYTES = {"images-idx3": 16, "labels-idx1": 8}


def read(folder: Path, name: str, kind: str) -> Tensor:
    """Return the bytes of an IDX file, which may be compressed."""
    path = folder / f"{name}-{kind}-ubyte"
    data = path.read_bytes() if path.exists() else gzip.decompress(Path(f"{path}.gz").read_bytes())
    return torch.tensor(numpy.frombuffer(data, numpy.uint8, offset=HEADER_BYTES[kind]))


def own_indices(labels: Tensor, classes: int) -> Tensor:
    """Choose this owner's records."""
    if not classes:
        return torch.tensor(gossipd.split(labels, "dirichlet", alpha=0.5))
    owner, count = gossipd.part()
    random = numpy.random.default_rng(0)
    held = []
    for first in numpy.arange(count) % CLASSES:
        others = random.permutation(numpy.delete(numpy.arange(CLASSES), first))
        held.append([first, *others[: classes - 1]])
    pieces = []
    for label in held[owner]:
        sharers = [other for other in range(count) if label in held[other]]
        members = labels.eq(int(label)).nonzero().flatten()
        pieces.append(members.tensor_split(len(sharers))[sharers.index(owner)])
    return torch.cat(pieces)


def records(folder: Path, name: str, chosen: Tensor | slice) -> tuple[Tensor, Tensor]:
    """Return some pictures, float32 [n, 1, 28, 28], and their labels."""
    pictures = read(folder, name, "images-idx3").view(-1, 1, 28, 28)
    return pictures[chosen] / 255, read(folder, name, "labels-idx1")[chosen].long()


def main(folder: Path) -> None:
    """Train. The owners share the test set, so their mean accuracy is that on all of it."""
    config = gossipd.config(steps=200, classes=0)
    owner, count = gossipd.part()
    labels = read(folder, "train", "labels-idx1")
    x, y = records(folder, "train", own_indices(labels, config["classes"]))
    test_x, test_y = records(folder, "t10k", slice(owner, None, count))
    model = nn.Sequential(
        *(nn.Conv2d(1, 6, 5), nn.ReLU(), nn.MaxPool2d(2)),
        *(nn.Conv2d(6, 16, 5), nn.ReLU(), nn.MaxPool2d(2), nn.Flatten()),
        *(nn.Linear(256, 120), nn.ReLU(), nn.Linear(120, 84), nn.ReLU(), nn.Linear(84, CLASSES)),
    )
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01, momentum=0.9, weight_decay=1e-5)

    def evaluate() -> dict[str, Tensor]:
        return {"accuracy": (model(test_x).argmax(1) == test_y).float().mean()}

    peer = gossipd.attach(
        model, optimizer, steps=config["steps"], samples=len(y), evaluate=evaluate
    )
    began_s = time.process_time()
    for _ in range(config["steps"]):
        batch = torch.randint(len(y), (BATCH,))
        optimizer.zero_grad()
        loss = nn.functional.cross_entropy(model(x[batch]), y[batch])
        loss.backward()  # type: ignore[no-untyped-call]
        optimizer.step()
        peer.step(loss=loss)
    print(time.process_time() - began_s)  # only with GOSSIPD_ALONE does it get here


if __name__ == "__main__":
    main(Path(sys.argv[1]))
