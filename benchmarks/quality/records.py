"""The records of the tasks, and how they are divided among the owners. Each file is read once."""

from __future__ import annotations

import csv
import functools
import gzip
import math
import re
import sysconfig
import zlib
from dataclasses import dataclass, replace
from pathlib import Path

import numpy
import torch
from numpy.typing import NDArray
from torch import Tensor

Rows = NDArray[numpy.int64]

FASHION = Path("/usr/share/datasets/fashion-mnist")
TRAINING_DIGITS = 20_000
TEST_DIGITS = 4_000
BANK_OWNERS = 4
TOPICS = 77
WORD_BUCKETS = 2048
MAX_WORDS = 32
CONTEXT = 32  # characters from which the transformer predicts
CHARACTERS = 128
PACKAGE_BYTES = 200_000  # at most
PACKAGES = (
    "asyncio", "encodings", "pydoc_data", "idlelib", "email", "logging", "unittest", "html",
    "multiprocessing", "tkinter", "http", "urllib", "importlib", "json", "turtledemo", "re",
)  # fmt: skip
FEATURES = 10
LABEL_FEATURES = 32
LABEL_CLASSES = 5
UNLABELLED = -100  # `cross_entropy` ignores this target
MAX_SPLIT_TRIES = 10_000
# The contrast and the brightness of four scanners.
SCANNERS = ((1.0, 0.0), (0.5, 0.8), (1.5, -0.5), (0.8, -1.0))
EQUAL = 1000.0  # a Dirichlet parameter that gives all owners the same classes


@dataclass(frozen=True, slots=True)
class Records:
    """Inputs and targets. `parts` has each owner's rows of `x` and `y`."""

    x: Tensor
    y: Tensor
    test_x: Tensor
    test_y: Tensor
    parts: list[Rows]


@dataclass(frozen=True, slots=True)
class Questions:
    """Banking77: the texts and topics of all owners, followed by those of the test."""

    texts: list[str]
    topics: Tensor
    sizes: list[int]  # of the four owners

    def divided(self, inputs: Tensor, owners: int, seed: int) -> Records:
        """`inputs` has a row for each text. For 8 or 16 owners, each of the four is divided
        further by topics (Dirichlet 0.3)."""
        count = sum(self.sizes)
        parts = []
        for rows in _consecutive(self.sizes):
            pieces = by_dirichlet(self.topics[rows], owners // BANK_OWNERS, alpha=0.3, seed=seed)
            parts += [rows[piece] for piece in pieces]
        topics = self.topics
        return Records(inputs[:count], topics[:count], inputs[count:], topics[count:], parts)


def by_dirichlet(labels: Tensor, owners: int, *, alpha: float, seed: int) -> list[Rows]:
    """Divide each class by shares from a Dirichlet distribution. Each owner gets more than a
    hundredth of the rows. Raises ValueError if no such split is found."""
    random = numpy.random.default_rng(seed)
    classes = [numpy.flatnonzero(labels == label) for label in numpy.unique(labels.numpy())]
    owner_of = numpy.empty(len(labels), dtype=numpy.int64)
    for _ in range(MAX_SPLIT_TRIES):
        for rows in classes:
            owner_of[rows] = random.choice(owners, len(rows), p=random.dirichlet([alpha] * owners))
        parts = [numpy.flatnonzero(owner_of == owner) for owner in range(owners)]
        if min(map(len, parts)) > len(labels) // 100:
            return parts
    raise ValueError(f"{len(labels)} records are too few for {owners} owners; choose fewer owners")


def pictures(
    data: Path,
    owners: int,
    seed: int,
    *,
    alpha: float = 0.1,
    classes: int = 0,
    is_fashion: bool = False,
    side: int = 14,
) -> Records:
    """MNIST or Fashion-MNIST, float32 [n, 1, side, side]. With `classes`, each class is at so many
    owners, and else each owner has Dirichlet shares."""
    folder = FASHION if is_fashion else data / "MNIST" / "raw"
    x, y = _read_pictures(folder, "train", TRAINING_DIGITS, side)
    test_x, test_y = _read_pictures(folder, "t10k", TEST_DIGITS, side)
    if not classes:
        return Records(x, y, test_x, test_y, by_dirichlet(y, owners, alpha=alpha, seed=seed))
    owner_of = (y.numpy() + numpy.random.default_rng(seed).integers(classes, size=len(y))) % owners
    return Records(
        x, y, test_x, test_y, [numpy.flatnonzero(owner_of == owner) for owner in range(owners)]
    )


def scanned(records: Records) -> Records:
    """Give each owner's pictures a scanner of their own. The test has all scanners."""
    owner_of = torch.empty(len(records.y), dtype=torch.long)
    for owner, rows in enumerate(records.parts):
        owner_of[rows] = owner

    def by(scanner: Tensor, images: Tensor) -> Tensor:
        contrast, brightness = torch.tensor(SCANNERS)[scanner % len(SCANNERS)].T[
            ..., None, None, None
        ]
        return torch.addcmul(brightness, images, contrast)

    test_x = by(torch.arange(len(records.test_y)), records.test_x)
    return replace(records, x=by(owner_of, records.x), test_x=test_x)


def discs(_data: Path, owners: int, seed: int, *, side: int = 16) -> Records:
    """Noisy pictures of a disc and a square of the same brightness. The mask has only the disc."""
    random = torch.Generator().manual_seed(seed)
    count = 5000
    grid = torch.stack(torch.meshgrid([torch.arange(side)] * 2, indexing="ij"), -1)
    centres = 3 + (side - 7) * torch.rand(2, count, 1, 1, 2, generator=random)
    radii = 2 + 2 * torch.rand(2, count, 1, 1, generator=random)
    disc = (grid - centres[0]).norm(dim=-1) < radii[0]
    square = (grid - centres[1]).abs().amax(-1) < radii[1]
    x = (disc | square)[:, None] + 0.2 * torch.randn(count, 1, side, side, generator=random)
    parts = _consecutive([4000 // owners] * owners)
    return scanned(Records(x[:4000], disc[:4000].long(), x[4000:], disc[4000:].long(), parts))


def lab_values(_data: Path, owners: int, seed: int) -> Records:
    """A table whose classes follow one rule. Each owner's patients have other mean values."""
    random = torch.Generator().manual_seed(seed)
    count = 12_000
    means = torch.randn(owners, LABEL_FEATURES, generator=random)
    x = torch.randn(count, LABEL_FEATURES, generator=random) + means[torch.arange(count) % owners]
    hidden = (x @ torch.randn(LABEL_FEATURES, 16, generator=random) / LABEL_FEATURES**0.5).tanh()
    y = (hidden @ torch.randn(16, LABEL_CLASSES, generator=random)).argmax(1)
    parts = [numpy.arange(owner, 8000, owners) for owner in range(owners)]
    return Records(x[:8000], y[:8000], x[8000:], y[8000:], parts)


@functools.cache
def _read_pictures(folder: Path, part: str, count: int, side: int) -> tuple[Tensor, Tensor]:
    def read(name: str, header_bytes: int, entry_bytes: int) -> Tensor:
        file = folder / f"{part}-{name}-ubyte"
        with file.open("rb") if file.exists() else gzip.open(file.with_suffix(".gz")) as stream:
            content = stream.read(header_bytes + count * entry_bytes)
        return torch.frombuffer(bytearray(content[header_bytes:]), dtype=torch.uint8)

    pixels = read("images-idx3", 16, 784).view(-1, 1, 28, 28) / 255
    images = (torch.nn.functional.avg_pool2d(pixels, 28 // side) - 0.13) / 0.31
    return images, read("labels-idx1", 8, 1).long()


def question_files(data: Path) -> list[Path]:
    """The tables of the four owners, and that of the test."""
    names = [f"owner{owner}" for owner in range(BANK_OWNERS)]
    return [data / "banking-questions" / f"{name}.csv" for name in (*names, "test")]


def read_table(file: Path) -> list[dict[str, str]]:
    """The rows of a CSV file."""
    with file.open(newline="", encoding="utf-8") as text:
        return list(csv.DictReader(text))


@functools.cache
def read_questions(data: Path) -> Questions:
    """Read Banking77."""
    tables = [read_table(file) for file in question_files(data)]
    rows = [row for table in tables for row in table]
    names = sorted({row["category"] for row in rows})
    topics = torch.tensor([names.index(row["category"]) for row in rows])
    return Questions([row["text"] for row in rows], topics, [len(table) for table in tables[:-1]])


def bags_of_words(data: Path, owners: int, seed: int) -> Records:
    """Banking77 as hashed words, int64 [n, MAX_WORDS]; 0 is no word."""
    return read_questions(data).divided(_hashed_words(data), owners, seed)


@functools.cache
def _hashed_words(data: Path) -> Tensor:
    bags = []
    for text in read_questions(data).texts:
        words = re.findall(r"\w+", text.lower())[:MAX_WORDS]
        buckets = [1 + zlib.crc32(word.encode()) % (WORD_BUCKETS - 1) for word in words]
        bags.append(buckets + [0] * (MAX_WORDS - len(words)))
    return torch.tensor(bags)


def source_code(_data: Path, owners: int, _seed: int) -> Records:
    """Each owner has a package of Python's library: characters and the next ones, int64
    [n, CONTEXT]. A thirtieth of each package is for the test."""
    training = []
    test = []
    for package in PACKAGES[:owners]:
        windows = _windows_of(package)
        held_out = len(windows) // 30
        test.append(windows[:held_out])
        training.append(windows[held_out:])
    text = torch.cat(training)
    test_text = torch.cat(test)
    parts = _consecutive([len(windows) for windows in training])
    return Records(text[:, :-1], text[:, 1:], test_text[:, :-1], test_text[:, 1:], parts)


@functools.cache
def _windows_of(package: str) -> Tensor:
    folder = Path(sysconfig.get_path("stdlib")) / package
    words = [word for file in sorted(folder.glob("*.py")) for word in file.read_bytes().split()]
    if not words:
        raise FileNotFoundError(f"{folder} has no source files; use a complete Python installation")
    characters = torch.tensor(list(b" ".join(words)[:PACKAGE_BYTES])).clamp(max=CHARACTERS - 1)
    windows = characters.unfold(0, CONTEXT + 1, CONTEXT + 1)
    return windows[torch.randperm(len(windows), generator=torch.Generator().manual_seed(0))]


def measurements(_data: Path, owners: int, seed: int) -> Records:
    """The first regression problem of Friedman (1991), with standardised inputs and targets. The
    owners have unequal shares of the target's deciles (Dirichlet 0.3)."""
    count = 20_000
    random = torch.Generator().manual_seed(0)
    x = torch.rand(count + 4_000, FEATURES, generator=random)
    y = 10 * torch.sin(math.pi * x[:, 0] * x[:, 1]) + 20 * (x[:, 2] - 0.5) ** 2
    y += 10 * x[:, 3] + 5 * x[:, 4] + torch.randn(len(x), generator=random)
    x = (x - x.mean()) / x.std()
    y = (y - y.mean()) / y.std()
    deciles = y[:count].argsort().argsort() * 10 // count
    parts = by_dirichlet(deciles, owners, alpha=0.3, seed=seed)
    return Records(x[:count], y[:count], x[count:], y[count:], parts)


def partial_labels(_data: Path, owners: int, seed: int) -> Records:
    """Each record has a class in as many tasks as there are owners, int64 [n, owners], by a linear
    rule. An owner knows only the labels of its own task; the others are UNLABELLED."""
    count = 1000 * owners
    random = torch.Generator().manual_seed(seed)
    x = torch.randn(count + 2000, LABEL_FEATURES, generator=random)
    rules = torch.randn(owners, LABEL_FEATURES, LABEL_CLASSES, generator=random)
    y = (x @ rules).argmax(2).T
    parts = _consecutive([count // owners] * owners)
    known = torch.full((count, owners), UNLABELLED)
    for owner, rows in enumerate(parts):
        known[rows, owner] = y[rows, owner]
    return Records(x[:count], known, x[count:], y[count:], parts)


def _consecutive(sizes: list[int]) -> list[Rows]:
    return numpy.split(numpy.arange(sum(sizes)), numpy.cumsum(sizes)[:-1])
